//! Hosting a self-funded space from a submitted pass (08 §19).

use std::assert_matches;

use billing::policy::Policy;
use billing::self_funded::{AcceptedPass, SubmitPassContext, SubmitPassError, accept_pass};
use billing::subscription::Subscription;
use minca_hosting::call::{RouteError, SpaceCall};
use minca_hosting::pass::pass_body;
use minca_hosting::subscription::SubscriptionId;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::json::{Object, Value};

use testkit::accounts::{DAY, NOW, did, list, space, space_key, text, to_protocol_json, vectors};

/// The body of a request that submits `pass`.
fn request_body(pass: Value) -> Vec<u8> {
    Object::from([("pass", pass)]).canonical()
}

fn pass_for(space: &Constitution, key: Option<&SpaceKey>) -> Vec<u8> {
    request_body(pass_body(space, key).into())
}

fn context<'a>(
    space: ContentId,
    existing: Option<&'a Subscription>,
    policy: &'a Policy,
) -> SubmitPassContext<'a> {
    SubmitPassContext {
        space,
        subscription: existing,
        policy,
        now: NOW,
    }
}

fn paid(space: ContentId, until: u64) -> Subscription {
    Subscription {
        paid_until: until,
        ..Subscription::new(SubscriptionId::Space(space), NOW - DAY)
    }
}

#[test]
fn space_calls_are_routed_by_method_and_path() {
    let space = space("public").id();
    for (method, suffix, call) in [
        ("GET", "", SpaceCall::Status),
        ("PUT", "/pass", SpaceCall::SubmitPass),
        ("POST", "/pay", SpaceCall::Pay),
        ("POST", "/remind", SpaceCall::Remind),
    ] {
        let path = format!("/host/spaces/{space}{suffix}");
        assert_eq!(SpaceCall::parse(method, &path), Ok((space, call)));
        assert_eq!(
            SpaceCall::parse("DELETE", &path),
            Err(RouteError::MethodNotAllowed)
        );
    }
    let upper = space.to_string().to_uppercase();
    for suffix in [
        &upper,
        "",
        "any",
        &format!("{space}/carry"),
        &format!("{space}/"),
    ] {
        let path = format!("/host/spaces/{suffix}");
        assert_eq!(
            SpaceCall::parse("GET", &path),
            Err(RouteError::NotFound),
            "{suffix}"
        );
    }
}

#[test]
fn valid_vector_passes_are_accepted() {
    let policy = Policy::free(None);
    for case in list(&vectors()["passes"]) {
        let body = to_protocol_json(&case["body"]);
        let id = text(&case["body"]["space"]["id"]).parse().unwrap();
        let context = context(id, None, &policy);
        let accepted = accept_pass(&request_body(body), &context);
        let name = &case["name"];
        assert_eq!(accepted.is_ok(), case["opens"], "{name}: {accepted:?}");
        let Ok(accepted) = accepted else {
            assert_eq!(accepted.unwrap_err().http_status(), 400, "{name}");
            continue;
        };
        // The stored pass parses to the same space.
        let AcceptedPass { subscription, pass } = accepted.unwrap();
        assert_eq!(subscription.id, SubscriptionId::Space(id));
        let stored = subscription.self_funded_pass().unwrap();
        assert_eq!(stored.space().id(), pass.space().id(), "{name}");
        assert!(!subscription.pass.unwrap().as_str().contains("\"read\""));
    }
}

#[test]
fn checks_run_in_protocol_order() {
    let club = space("public");
    let id = club.id();
    let good = pass_for(&club, None);
    let other = pass_for(&space("private"), Some(&space_key("private", "key")));
    let charging = Policy::paid();
    let free = Policy::free(None);
    let restricted = Policy::free(Some([did("account")].into()));
    let lapsed = paid(id, NOW - 31 * DAY);
    let in_grace = paid(id, NOW - 30 * DAY);
    let error_for = |body: &[u8], context| accept_pass(body, &context).unwrap_err();

    for body in [&good, &b"not JSON".to_vec()] {
        let error = error_for(body, context(id, Some(&in_grace), &restricted));
        assert_eq!(
            (error, error.http_status()),
            (SubmitPassError::AllowlistOnly, 403)
        );
        for existing in [None, Some(&lapsed)] {
            let unpaid = error_for(body, context(id, existing, &charging));
            assert_eq!(
                (unpaid, unpaid.http_status()),
                (SubmitPassError::NotPaid, 402)
            );
        }
    }

    for existing in [None, Some(&in_grace)] {
        let policy = if existing.is_some() { &charging } else { &free };
        for bad in [
            b"not JSON".to_vec(),
            b"[]".to_vec(),
            request_body(Value::Null),
        ] {
            let error = error_for(&bad, context(id, existing, policy));
            assert_matches!(error, SubmitPassError::Pass(_), "{error}");
        }
        assert_eq!(
            error_for(&other, context(id, existing, policy)),
            SubmitPassError::WrongSpace
        );

        let accepted = accept_pass(&good, &context(id, existing, policy))
            .unwrap()
            .unwrap();
        let revision = existing.map_or(NOW, |existing| existing.revision);
        assert_eq!(accepted.subscription.revision, revision + 1);
        // Submitting the same pass again changes nothing.
        let again = accept_pass(&good, &context(id, Some(&accepted.subscription), policy));
        assert!(again.unwrap().is_none());
    }
}

#[test]
fn self_funded_space_has_a_synthetic_referrer_id_while_it_has_a_pass() {
    let club = space("public");
    let policy = Policy::free(None);
    let accepted = accept_pass(&pass_for(&club, None), &context(club.id(), None, &policy));
    let mut subscription = accepted.unwrap().unwrap().subscription;
    let referrer_id = subscription.referrer_id().unwrap();
    assert_ne!(referrer_id, club.id());
    let other = Subscription {
        id: SubscriptionId::Space(space("private").id()),
        ..subscription.clone()
    };
    assert_ne!(other.referrer_id(), Some(referrer_id));
    let account_subscription = Subscription {
        id: SubscriptionId::Account(did("subscription")),
        ..subscription.clone()
    };
    assert_eq!(account_subscription.referrer_id(), None);
    assert!(subscription.detach());
    assert_eq!(
        (subscription.referrer_id(), subscription.detach()),
        (None, false)
    );
}
