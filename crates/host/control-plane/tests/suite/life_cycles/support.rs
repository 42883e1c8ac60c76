//! Support requests that involve payments and mail: the search, and the erasure of an account.

use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use serde_json::{Value, json};
use testkit::accounts::private_space;

use super::user::User;
use super::world::{MB, World, free_tier, priced};

async fn erase(world: &World, id: &str, preview: &Value) -> (u16, String) {
    let body = json!({ "confirmation": preview["confirmation"] });
    world
        .try_admin("POST", &format!("subscriptions/{id}/erasure"), body)
        .await
}

async fn preview(world: &World, id: &str) -> Value {
    world
        .admin("GET", &format!("subscriptions/{id}/erasure"), Value::Null)
        .await
}

#[tokio::test]
async fn any_identifier_finds_its_subscription() {
    let mut world = World::start(priced()).await;
    let user = User::sign_up(&mut world, 1, 5, MB / 10).await;
    User::sign_up(&mut world, 2, 5, MB / 10).await;
    user.pay(&world, 7).await;

    let id = user.id().to_string();
    let ledger = world
        .admin("GET", &format!("subscriptions/{id}/ledger"), Value::Null)
        .await;
    let mut keys = ledger["entries"].as_array().unwrap().iter();
    let session = keys
        .find_map(|entry| entry["key"].as_str()?.strip_prefix("card:"))
        .unwrap();
    let payment = user.pay(&world, 6).await;
    let intent = payment.events[0]["data"]["object"]["payment_intent"]
        .as_str()
        .unwrap();

    let whole = [
        id.clone(),
        user.account.did().to_string(),
        user.address.to_uppercase(),
        session.to_owned(),
        intent.to_owned(),
    ];

    for text in whole
        .iter()
        .chain([&user.space.to_string(), &id[..24].to_owned()])
    {
        let found = world
            .admin("GET", &format!("search?q={text}"), Value::Null)
            .await;
        let found: Vec<_> = found["subscriptions"]
            .as_array()
            .unwrap()
            .iter()
            .map(|found| &found["id"])
            .collect();
        assert_eq!(found, [&id], "{text}");
    }

    for text in &whole {
        let details = world
            .admin("GET", &format!("subscriptions/{text}"), Value::Null)
            .await;
        assert_eq!(details["subscription"]["id"], id, "{text}");
    }
}

#[tokio::test]
async fn an_unknown_or_ambiguous_identifier_changes_nothing() {
    let mut world = World::start(free_tier()).await;
    let first = User::sign_up(&mut world, 1, 0, MB / 10).await;
    let second = User {
        address: first.address.clone(),
        ..User::new(2)
    };
    second.start(&mut world, MB / 10).await;
    let audit = world.admin("GET", "audit", Value::Null).await;
    let stranger = User::new(3);
    for (text, status) in [
        (first.address.clone(), 409),
        (stranger.address.clone(), 404),
        (stranger.account.did().to_string(), 404),
        (first.id().to_string()[..24].to_owned(), 404),
        // The space has no subscription of its own.
        (first.space.to_string(), 404),
    ] {
        assert_eq!(
            erase(&world, &text, &json!({ "confirmation": "" })).await.0,
            status,
            "{text}"
        );
    }
    let path = format!("spaces/{}/takedown", stranger.space);
    let request = json!({ "reason": "a report", "erase": true });
    assert_eq!(world.try_admin("POST", &path, request).await.0, 404);
    assert_eq!(world.admin("GET", "audit", Value::Null).await, audit);
    assert!(world.is_hosted(first.space).await && world.is_hosted(second.space).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_erasure_ends_payments_charges_and_mail_and_keeps_the_ledger() {
    let mut world = World::start(priced()).await;
    let user = User::new(1);
    user.pay_monthly(&world, 5).await;
    user.start(&mut world, 900_000).await;
    world.run_until(3).await;
    let shown = preview(&world, &user.address).await;
    assert_eq!(
        (&shown["monthly_payments"], &shown["addresses"]),
        (&json!(1), &json!([user.address]))
    );
    assert!(
        shown["warnings"]
            .to_string()
            .contains("upload their data again")
    );

    // Nothing is erased while the payment cannot be cancelled.
    world.stripe.fail_with(Some(503));
    assert_eq!(erase(&world, &user.address, &shown).await.0, 503);
    assert!(world.is_hosted(user.space).await);
    world.stripe.fail_with(None);
    assert_eq!(erase(&world, &user.address, &shown).await.0, 200);

    let balance = user.balance_cents(&world).await;
    assert!((1..500).contains(&balance));
    user.mails(&world);
    world.restore().await;
    world.run_until(100).await;
    let report = world.admin("POST", "reconcile", Value::Null).await;
    assert_eq!(report["charged_without_hosting"], json!([]));
    assert!(
        world
            .store()
            .subscription(&user.id())
            .await
            .unwrap()
            .is_none()
    );
    assert!(!world.is_hosted(user.space).await && user.mails(&world).is_empty());
    assert_eq!(
        (
            user.paid_cents(&world).await,
            user.balance_cents(&world).await
        ),
        (500, balance)
    );
    let found = world
        .admin("GET", &format!("search?q={}", user.address), Value::Null)
        .await;
    assert_eq!(
        (&found["subscriptions"], &found["former_subscriptions"]),
        (&json!([]), &json!([]))
    );

    // The account may return, and its balance is still there.
    assert_eq!(user.attach(&world).await, 200);
    world.run_jobs().await;
    world.restore().await;
    assert_eq!(user.status(&world).await["state"], "active");
    assert_eq!(user.balance_cents(&world).await, balance);
}

#[tokio::test]
async fn an_erasure_deletes_only_what_its_preview_named() {
    let mut world = World::start(free_tier()).await;
    let user = User::sign_up(&mut world, 1, 0, MB / 10).await;
    let friend = User::sign_up(&mut world, 2, 0, MB / 10).await;
    let id = user.id().to_string();
    let [later, evidence] = [3, 4].map(|seed| User::new(seed).space);
    for space in [friend.space, evidence] {
        world.set_pass(user.carry_space, space, true).await;
    }
    let takedown = json!({ "reason": "a report" });
    world
        .admin("POST", &format!("spaces/{evidence}/takedown"), takedown)
        .await;
    assert_eq!(
        user.status(&world).await["takenDown"],
        json!([evidence.to_string()])
    );
    let outdated = preview(&world, &id).await;
    world.set_pass(user.carry_space, later, true).await;
    assert_eq!(erase(&world, &id, &outdated).await.0, 409);
    assert!(world.is_hosted(user.space).await);

    assert_eq!(erase(&world, &id, &preview(&world, &id).await).await.0, 200);
    for (space, state) in [
        (user.space, "being deleted"),
        (user.carry_space, "being deleted"),
        (later, "being deleted"),
        (friend.space, "hosted"),
        (evidence, "taken down"),
    ] {
        let view = world
            .admin("GET", &format!("spaces/{space}"), Value::Null)
            .await;
        assert_eq!(view["state"], state);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn denying_an_admitted_account_keeps_its_data_until_the_stated_date() {
    let mut policy = billing::policy::Policy::free(Some([].into()));
    policy.retention_days = 30;
    let mut world = World::start(policy).await;
    let user = User::new(1);
    let path = format!("accounts/{}", user.account.did());
    // A request whose invite is another account's proves nothing.
    let forger = User {
        invite: User::new(2).invite,
        ..User::new(1)
    };
    assert_eq!(forger.attach(&world).await, 403);
    assert_eq!(world.admin("GET", "accounts", Value::Null).await, json!([]));
    assert_eq!(user.attach(&world).await, 403);
    let listed = world.admin("GET", "accounts", Value::Null).await;
    assert_eq!(listed[0]["account"], user.account.did().to_string());

    world.admin("PUT", &path, Value::Null).await;
    user.start(&mut world, MB / 10).await;
    world.restore().await;
    world.run_until(40).await;
    assert!(world.is_hosted(user.space).await);
    assert_eq!(world.try_admin("DELETE", &path, Value::Null).await.0, 204);
    world.restore().await;
    assert!(!world.is_hosted(user.space).await);
    assert_eq!(user.deletion_day(&world).await, Some(71));
    world.run_until(69).await;
    world.admin("PUT", &path, Value::Null).await;
    world.run_until(100).await;
    assert!(world.deleted.is_empty() && world.is_hosted(user.space).await);
}

/// Subscribes in the name of the account 1, with a view-only invite to one of its spaces.
async fn impostor(world: &World) -> User {
    let impostor = User::with_subscription(1, 9);
    assert_eq!(impostor.attach(world).await, 200);
    impostor.confirm_address(world).await;
    impostor
}

#[tokio::test]
async fn an_account_with_several_subscriptions_identifies_none_of_them() {
    let mut world = World::start(free_tier()).await;
    let ann = User::sign_up(&mut world, 1, 0, MB / 10).await;
    impostor(&world).await;
    let audit = world.admin("GET", "audit", Value::Null).await;
    for (method, resource, body) in [
        ("GET", "", Value::Null),
        ("GET", "/ledger", Value::Null),
        ("GET", "/erasure", Value::Null),
        ("POST", "/erasure", json!({ "confirmation": "" })),
        ("POST", "/export", Value::Null),
        ("POST", "/credits", json!({ "amount": "5", "key": "a" })),
        ("PUT", "/quota", json!({ "bytes": 1 })),
        ("PUT", "/allowances", json!({ "bytes": 1 })),
        ("PUT", "/paid-until", json!({ "paid_until": 1 })),
    ] {
        let path = format!("subscriptions/{}{resource}", ann.account.did());
        let (status, text) = world.try_admin(method, &path, body).await;
        assert!(
            status == 409 && text.contains("2 subscriptions"),
            "{path}: {text}"
        );
    }
    assert_eq!(world.admin("GET", "audit", Value::Null).await, audit);
}

#[tokio::test]
async fn an_impostors_export_and_erasure_concern_nothing_of_the_account() {
    let mut world = World::start(free_tier()).await;
    let ann = User::sign_up(&mut world, 1, 0, MB).await;
    let impostor = impostor(&world).await;
    let shared = impostor.carry_space;
    let notice = world.store().usage(&ann.carry_space).await.unwrap().notice;
    assert!(notice.is_some());

    let path = format!("subscriptions/{}/export", impostor.address);
    let (status, archive) = world.try_admin("POST", &path, Value::Null).await;
    assert_eq!(status, 200);
    assert!(
        !archive.contains(&format!("\"space\": \"{shared}")) && !archive.contains(&ann.address)
    );

    let shown = preview(&world, &impostor.address).await;
    assert_eq!(shown["subscriptions"], json!([impostor.id().to_string()]));
    assert!(!shown["warnings"].to_string().contains("did:key"));
    assert_eq!(erase(&world, &impostor.address, &shown).await.0, 200);
    assert!(world.is_hosted(ann.space).await);
    let usage = world.store().usage(&ann.carry_space).await.unwrap();
    assert_eq!(usage.notice, notice);
}

#[tokio::test]
async fn only_the_erasure_of_the_accounts_own_subscription_ends_its_admission() {
    let policy = billing::policy::Policy::free(Some([].into()));
    let mut world = World::start(policy).await;
    let ann = User::new(1);
    let path = format!("accounts/{}", ann.account.did());
    world.admin("PUT", &path, Value::Null).await;
    let id = impostor(&world).await.id().to_string();
    assert_eq!(erase(&world, &id, &preview(&world, &id).await).await.0, 200);

    ann.start(&mut world, MB / 10).await;
    let id = ann.id().to_string();
    assert_eq!(erase(&world, &id, &preview(&world, &id).await).await.0, 200);
    assert_eq!(world.admin("GET", "accounts", Value::Null).await, json!([]));
}

const KEY: [u8; 32] = [7; 32];

/// A private space of `members` with [`KEY`], which the first of them hosts.
async fn host_private_space(world: &mut World, members: &[&User]) -> ContentId {
    let founders: Vec<_> = members.iter().map(|user| user.account.did()).collect();
    let space = world.found(&private_space(&founders, &SpaceKey::new(KEY)));
    world.set_pass(members[0].carry_space, space, true).await;
    world.run_jobs().await;
    space
}

async fn is_exported(world: &World, user: &User, space: ContentId) -> bool {
    let path = format!("subscriptions/{}/export", user.id());
    let (status, archive) = world.try_admin("POST", &path, Value::Null).await;
    assert_eq!(status, 200, "{archive}");
    archive.contains(&format!("{space}/"))
}

#[tokio::test]
async fn an_export_has_a_private_space_only_for_a_member_or_the_holder_of_its_key() {
    let mut world = World::start(free_tier()).await;
    let ann = User::sign_up(&mut world, 1, 0, 0).await;
    let space = host_private_space(&mut world, &[&ann]).await;
    assert!(is_exported(&world, &ann, space).await);
    for (number, key, is_expected) in [
        (2, None, false),
        (3, Some([8; 32]), false),
        (4, Some(KEY), true),
    ] {
        let user = User::sign_up(&mut world, number, 0, 0).await;
        world.reader_key = key.map(|key| SpaceKey::new(key).read_key().did());
        world.set_pass(user.carry_space, space, true).await;
        world.reader_key = None;
        world.run_jobs().await;
        assert_eq!(
            is_exported(&world, &user, space).await,
            is_expected,
            "{number}"
        );
    }
}

#[tokio::test]
async fn an_export_has_the_spaces_whose_passes_the_app_deleted_when_it_left() {
    let mut world = World::start(free_tier()).await;
    let ann = User::sign_up(&mut world, 1, 0, 0).await;
    let space = host_private_space(&mut world, &[&ann]).await;
    for hosted in [ann.space, space] {
        world.set_pass(ann.carry_space, hosted, false).await;
    }
    ann.leave(&world).await;
    world.run_jobs().await;
    assert!(is_exported(&world, &ann, space).await);
    assert!(is_exported(&world, &ann, ann.carry_space).await);

    let id = ann.id().to_string();
    assert_eq!(erase(&world, &id, &preview(&world, &id).await).await.0, 200);
    assert_eq!(state(&world, space).await, "being deleted");
}

async fn state(world: &World, space: ContentId) -> Value {
    let path = format!("spaces/{space}");
    world.admin("GET", &path, Value::Null).await["state"].take()
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_erasure_does_not_shorten_the_retention_that_another_subscriber_is_owed() {
    for way in ["a stranger's pass", "a member's pass", "an invite"] {
        let mut world = World::start(priced()).await;
        let ann = User::sign_up(&mut world, 1, 5, 0).await;
        let mut other = User::sign_up(&mut world, 2, 5, 0).await;
        let space = match way {
            "a member's pass" => host_private_space(&mut world, &[&ann, &other]).await,
            "a stranger's pass" => host_private_space(&mut world, &[&ann]).await,
            _ => {
                other = User::with_subscription(1, 9);
                other.pay(&world, 5).await;
                assert_eq!(other.attach(&world).await, 200);
                world
                    .set_pass(ann.carry_space, other.carry_space, true)
                    .await;
                other.carry_space
            }
        };
        if way == "an invite" {
            // Ann's new carry space has yet to list the space.
            let replaced = User {
                subscription: ann.subscription.clone(),
                ..User::with_subscription(1, 8)
            };
            assert_eq!(replaced.attach(&world).await, 200);
        } else {
            world.set_pass(other.carry_space, space, true).await;
            world.set_pass(ann.carry_space, space, false).await;
        }
        world.run_jobs().await;

        let id = other.id().to_string();
        assert_eq!(erase(&world, &id, &preview(&world, &id).await).await.0, 200);
        assert_eq!(state(&world, space).await, "not hosted", "{way}");
        world.run_until(40).await;
        let day = world.deleted_on(space);
        assert!(day.is_some_and(|day| day > 30), "{way}: {day:?}");
    }
}

#[tokio::test]
async fn an_erasure_deletes_a_members_space_unless_another_member_may_be_owed_its_retention() {
    let mut world = World::start(free_tier()).await;
    let ann = User::sign_up(&mut world, 1, 0, 0).await;
    let own = host_private_space(&mut world, &[&ann]).await;
    // This starts a retention period, which is owed only to Ann.
    let replaced = User {
        subscription: ann.subscription.clone(),
        ..User::with_subscription(1, 8)
    };
    assert_eq!(replaced.attach(&world).await, 200);
    world.set_pass(replaced.carry_space, own, true).await;
    let shared = host_private_space(&mut world, &[&replaced, &User::new(2)]).await;

    let id = ann.id().to_string();
    assert_eq!(erase(&world, &id, &preview(&world, &id).await).await.0, 200);
    for space in [own, shared, ann.carry_space, replaced.carry_space] {
        assert_eq!(state(&world, space).await, "being deleted");
    }
}
