//! Which call a request is, who may make it, and what becomes of one that comes twice (08 §5, §6).

use hosting::call::{Call, NoCall};
use hosting::replay::{REMEMBERED_SECONDS, Remembered, Repeat};
use hosting::request::{NotSigned, Request};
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
fn a_call_is_read_off_either_spelling_of_its_path() {
    let subscription = did("subscription");
    let plain = subscription.to_string();
    for id in [plain.replace(':', "%3A"), plain.clone()] {
        for (method, about, call) in CALLS {
            let path = format!("/host/subscriptions/{id}{about}");
            assert_eq!(Call::read(method, &path), Ok((subscription, call)));
            assert_eq!(Call::read("PATCH", &path), Err(NoCall::Method));
        }
    }
    let half = plain.replacen(':', "%3A", 1);
    let lower = plain.replace(':', "%3a");
    let no_key = format!("{}1", &plain[..plain.len() - 1]);
    for id in ["", "did:key:z6Mk", &half, &lower, &no_key] {
        let path = format!("/host/subscriptions/{id}");
        assert_eq!(Call::read("GET", &path), Err(NoCall::Path), "{id}");
    }
    for path in ["/", "/host/bots", "/host/subscriptions"] {
        assert_eq!(Call::read("GET", path), Err(NoCall::Path));
    }
    for about in ["/", "/carry/", "/carry/x", "/carry?x=1", "/Carry"] {
        let path = format!("/host/subscriptions/{plain}{about}");
        assert_eq!(Call::read("PUT", &path), Err(NoCall::Path), "{about}");
    }
    assert_eq!(NoCall::Path.http_status(), 404);
    assert_eq!(NoCall::Method.http_status(), 405);
}

#[test]
fn a_repeated_request_changes_nothing() {
    let request = Request {
        method: "PUT",
        target: "/",
        body: b"",
    };
    let authorization = request.authorize(&key("subscription"), NOW);
    let signed = request.check(Some(&authorization), &did("subscription"), NOW + 5);
    let signed = signed.unwrap();
    let go = Repeat::Do {
        remember_until: NOW + REMEMBERED_SECONDS,
    };
    for (_, _, call) in CALLS {
        let of = |remembered| Repeat::of(call, &signed, remembered);
        let answers = [Remembered::New, Remembered::Before, Remembered::Unknown].map(of);
        let expected = match call {
            Call::Status => [Repeat::Answer; 3],
            Call::Attach | Call::Detach => [go, Repeat::AnswerStatus, Repeat::Refuse(503)],
            Call::Pay | Call::Remind => [go, Repeat::Refuse(409), Repeat::Refuse(503)],
        };
        assert_eq!(answers, expected, "{call:?}");
    }
}

#[test]
fn a_request_without_a_header_is_nobodys() {
    let request = Request {
        method: "GET",
        target: "/",
        body: b"",
    };
    let checked = request.check(None, &did("subscription"), NOW);
    assert_eq!(checked, Err(NotSigned::Malformed));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_signature_is_for_one_request(
        method in "GET|PUT|DELETE",
        target in "/[a-z%:/?=]{0,20}",
        body in proptest::collection::vec(any::<u8>(), 0..20),
        other_method in "GET|PUT|DELETE",
        other_target in "/[a-z%:/?=]{0,20}",
        other_body in proptest::collection::vec(any::<u8>(), 0..20),
        which in 0..4u8,
    ) {
        let signed = Request { method: &method, target: &target, body: &body };
        let mut came = signed;
        match which {
            0 => came.method = &other_method,
            1 => came.target = &other_target,
            2 => came.body = &other_body,
            _ => {}
        }
        let is_same = (came.method, came.target, came.body) == (signed.method, signed.target, signed.body);
        let authorization = signed.authorize(&key("subscription"), NOW);
        let checked = came.check(Some(&authorization), &did("subscription"), NOW);
        prop_assert_eq!(checked.is_ok(), is_same);
        let keys = [signed, came].map(|request| request.replay_key(&did("subscription"), NOW));
        prop_assert_eq!(keys[0] == keys[1], is_same);
    }
}
