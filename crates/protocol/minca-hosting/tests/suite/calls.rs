//! Routing, authentication and replay protection of API calls (08 §5, §6).

use minca_hosting::call::{Call, RouteError};
use minca_hosting::replay::{REPLAY_KEY_TTL_SECONDS, ReplayAction, ReplayLookup};
use minca_hosting::request::{Request, RequestAuthError};
use proptest::prelude::*;

use testkit::accounts::{NOW, did, key};

const CALLS: [(&str, &str, Call); 5] = [
    ("GET", "", Call::Status),
    ("PUT", "/carry", Call::Attach),
    ("DELETE", "/carry", Call::Detach),
    ("POST", "/pay", Call::Pay),
    ("POST", "/remind", Call::Remind),
];

#[test]
fn routing_accepts_encoded_and_literal_dids() {
    let subscription = did("subscription");
    let plain = subscription.to_string();
    for id in [plain.replace(':', "%3A"), plain.clone()] {
        for (method, suffix, call) in CALLS {
            let path = format!("/host/subscriptions/{id}{suffix}");
            assert_eq!(Call::parse(method, &path), Ok((subscription, call)));
            assert_eq!(
                Call::parse("PATCH", &path),
                Err(RouteError::MethodNotAllowed)
            );
        }
    }
    let half = plain.replacen(':', "%3A", 1);
    let lower = plain.replace(':', "%3a");
    let invalid_key = format!("{}1", &plain[..plain.len() - 1]);
    for id in ["", "did:key:z6Mk", &half, &lower, &invalid_key] {
        let path = format!("/host/subscriptions/{id}");
        assert_eq!(Call::parse("GET", &path), Err(RouteError::NotFound), "{id}");
    }
    assert_eq!(Call::parse("POST", "/host/bots"), Err(RouteError::NoBots));
    for path in ["/", "/host/other", "/host/subscriptions"] {
        assert_eq!(Call::parse("GET", path), Err(RouteError::NotFound));
    }
    for suffix in ["/", "/carry/", "/carry/x", "/carry?x=1", "/Carry"] {
        let path = format!("/host/subscriptions/{plain}{suffix}");
        assert_eq!(
            Call::parse("PUT", &path),
            Err(RouteError::NotFound),
            "{suffix}"
        );
    }
    assert_eq!(RouteError::NotFound.http_status(), 404);
    assert_eq!(RouteError::MethodNotAllowed.http_status(), 405);
}

#[test]
fn replayed_request_is_not_executed_again() {
    let request = Request {
        method: "PUT",
        target: "/",
        body: b"",
    };
    let authorization = request.authorize(&key("subscription"), NOW);
    let signed = request.verify(Some(&authorization), &did("subscription"), NOW + 5);
    let signed = signed.unwrap();
    let execute = ReplayAction::Execute {
        expires_at: NOW + REPLAY_KEY_TTL_SECONDS,
    };
    for (_, _, call) in CALLS {
        let decide = |lookup| ReplayAction::decide(call, &signed, lookup);
        let actions = [ReplayLookup::New, ReplayLookup::Seen, ReplayLookup::Unknown].map(decide);
        let expected = match call {
            Call::Status | Call::Pay | Call::Remind => [ReplayAction::Respond; 3],
            Call::Attach | Call::Detach => [
                execute,
                ReplayAction::RespondWithStatus,
                ReplayAction::Unavailable,
            ],
        };
        assert_eq!(actions, expected, "{call:?}");
    }
}

#[test]
fn request_without_authorization_is_rejected() {
    let request = Request {
        method: "GET",
        target: "/",
        body: b"",
    };
    let checked = request.verify(None, &did("subscription"), NOW);
    assert_eq!(checked, Err(RequestAuthError::Malformed));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn signature_covers_method_target_and_body(
        method in "GET|PUT|DELETE",
        target in "/[a-z%:/?=]{0,20}",
        body in proptest::collection::vec(any::<u8>(), 0..20),
        other_method in "GET|PUT|DELETE",
        other_target in "/[a-z%:/?=]{0,20}",
        other_body in proptest::collection::vec(any::<u8>(), 0..20),
        altered_part in 0..4u8,
    ) {
        let signed = Request { method: &method, target: &target, body: &body };
        let mut received = signed;
        match altered_part {
            0 => received.method = &other_method,
            1 => received.target = &other_target,
            2 => received.body = &other_body,
            _ => {}
        }
        let is_same = (received.method, received.target, received.body) == (signed.method, signed.target, signed.body);
        let authorization = signed.authorize(&key("subscription"), NOW);
        let checked = received.verify(Some(&authorization), &did("subscription"), NOW);
        prop_assert_eq!(checked.is_ok(), is_same);
        let keys = [signed, received].map(|request| request.replay_key(&did("subscription"), NOW));
        prop_assert_eq!(keys[0] == keys[1], is_same);
    }
}
