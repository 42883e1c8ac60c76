//! An operator's request reports success only if it reached its target and the bucket has it.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use testkit::flaky_bucket::PutFault;

use super::user::User;
use super::world::{DAY, World, now, priced};

const NOT_BACKED_UP: &str = "in force, not yet backed up";

#[tokio::test]
async fn a_decision_fails_until_it_is_backed_up_and_has_its_effects_meanwhile() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    let applicant = User::new(2).account.did();
    world.policy.allowlist = Some(BTreeSet::from([user.account.did()]));
    world.restart().await;
    world.review().await;

    let suspension = format!("suspensions/{}", user.account.did());
    let admission = format!("accounts/{applicant}");
    let takedown = format!("spaces/{}/takedown", user.space);
    let operator = json!({ "name": "ann", "role": "viewer", "days": 1 });
    for (method, path, body, is_hosted) in [
        ("PUT", &*suspension, Value::Null, false),
        ("DELETE", &suspension, Value::Null, true),
        ("PUT", &admission, Value::Null, true),
        ("DELETE", &admission, Value::Null, true),
        ("PUT", "sign-ups", json!({ "per_day": 0 }), true),
        ("PUT", "sign-ups", json!({ "closed": true }), true),
        ("PUT", "sign-ups", json!({ "closed": false }), true),
        ("PUT", "sign-ups", json!({ "per_day": null }), true),
        (
            "PUT",
            "closing",
            json!({ "date": now() + 40 * 86_400 }),
            true,
        ),
        ("DELETE", "closing", Value::Null, true),
        ("POST", "operators", operator, true),
        ("DELETE", "operators/ann", Value::Null, true),
        (
            "POST",
            &takedown,
            json!({ "reason": "spam", "erase": true }),
            false,
        ),
    ] {
        world.objects.break_puts("host/decisions", PutFault::Error);
        for attempt in 0..2 {
            let (status, text) = world.try_admin(method, path, body.clone()).await;
            assert!(
                status == 503 && text.contains(NOT_BACKED_UP),
                "{method} {path}: {text}"
            );
            assert_eq!(
                text.contains("The token is ann."),
                path == "operators" && attempt == 0
            );
            assert_eq!(
                world.is_hosted(user.space).await,
                is_hosted,
                "{method} {path}"
            );
        }

        world.objects.release();
        let (status, text) = world.try_admin(method, path, body).await;
        assert!(matches!(status, 200 | 204), "{method} {path}: {text}");
    }

    let audit = world.admin("GET", "audit", Value::Null).await;
    assert!(!audit.to_string().contains("ann."), "{audit}");
}

#[tokio::test]
async fn an_erasure_that_reports_success_survives_the_loss_of_the_database() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;

    world.objects.break_puts("host/decisions", PutFault::Error);
    for _ in 0..2 {
        let (status, text) = world.erase(&user.id()).await;
        assert!(status == 503 && text.contains(NOT_BACKED_UP), "{text}");
        assert!(!world.is_hosted(user.space).await);
    }
    world.objects.release();
    assert_eq!(world.erase(&user.id()).await.0, 200);
    assert_eq!(world.erase(&user.id()).await.0, 404);

    world.restore().await;
    assert!(!world.is_hosted(user.space).await);
}

#[tokio::test]
async fn money_for_an_accounts_did_is_refused_and_an_unknown_id_is_announced() {
    let mut world = World::start(priced()).await;
    let owner = User::customer(&mut world, 5).await;
    let [listed, admitted, waiting, guest] =
        [2, 3, 4, 5].map(|number| User::new(number).account.did());
    world.policy.allowlist = Some(BTreeSet::from([owner.account.did(), listed]));
    world.restart().await;
    world.review().await;
    world
        .admin("PUT", &format!("accounts/{admitted}"), Value::Null)
        .await;
    world
        .store()
        .add_pending_account(&waiting, "a network", now())
        .await
        .unwrap();
    world
        .store()
        .set_readers(&owner.space, &BTreeSet::from([(guest, false)]))
        .await
        .unwrap();

    let date = json!({ "paid_until": now() + 30 * DAY });
    let requests = [
        ("POST", "credits", json!({ "amount": "5", "key": "one" })),
        ("PUT", "paid-until", date.clone()),
    ];
    for (number, (method, resource, body)) in (6..).zip(requests) {
        for did in [listed, admitted, waiting, guest] {
            let path = format!("subscriptions/{did}/{resource}");
            let (status, text) = world.try_admin(method, &path, body.clone()).await;
            assert!(status == 422 && text.contains("an account's DID"), "{text}");
        }

        let path = format!("subscriptions/{}/{resource}", User::new(number).id());
        for is_new in [true, false] {
            let view = world.admin(method, &path, body.clone()).await;
            assert_eq!(
                view["remarks"].to_string().contains("created a new"),
                is_new
            );
        }
    }

    let view = world
        .admin(
            "PUT",
            &format!("subscriptions/{}/paid-until", owner.id()),
            date,
        )
        .await;
    assert!(
        view["remarks"].to_string().contains("still charged"),
        "{view}"
    );
}
