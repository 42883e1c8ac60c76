//! A paid host becomes private only once its paying accounts are admitted.

use std::collections::BTreeSet;

use minca_hosting::pass::pass_body;
use minca_hosting::subscription::SubscriptionId;
use minca_record::json;
use serde_json::{Value, json};

use super::prices::{overview, skip_to};
use super::user::{User, own_space};
use super::world::{MB, World, free_tier};

pub(super) async fn turn_on_approval(world: &mut World) {
    world.policy.allowlist = Some(BTreeSet::new());
    world.restart().await;
    world.review().await;
}

/// Does what `admin allow --paying` does, and returns the number of accounts.
pub(super) async fn allow_paying(world: &World) -> usize {
    let page = world.admin("GET", "paying-accounts", Value::Null).await;
    let accounts = page["accounts"].as_array().unwrap();
    for account in accounts {
        let path = format!("accounts/{}", account.as_str().unwrap());
        world.admin("PUT", &path, Value::Null).await;
    }
    accounts.len()
}

#[tokio::test]
async fn approval_waits_for_every_paying_account_and_excludes_only_the_others() {
    let mut world = World::start(free_tier()).await;
    let early = User::sign_up(&mut world, 1, 50, MB).await;
    let free = User::sign_up(&mut world, 2, 0, MB / 10).await;
    assert_eq!(allow_paying(&world).await, 1);
    let late = User::sign_up(&mut world, 3, 50, MB).await;

    turn_on_approval(&mut world).await;
    world.restore().await;
    world.run_until(3).await;
    assert!(overview(&world).await.contains("admin allow --paying"));
    assert!(!world.home_page().await.contains("This host is private"));
    for user in [&early, &free, &late] {
        assert!(world.is_hosted(user.space).await && user.mails(&world).is_empty());
        assert_eq!(user.attach(&world).await, 200);
    }

    let preview = world.admin("GET", "paying-accounts", Value::Null).await;
    assert_eq!(preview["excluded"], 1);
    assert_eq!(allow_paying(&world).await, 1);
    world.run_until(4).await;
    assert!(!overview(&world).await.contains("admin allow --paying"));
    assert!(world.home_page().await.contains("This host is private"));
    for user in [&early, &late] {
        assert!(world.is_hosted(user.space).await && user.mails(&world).is_empty());
    }
    assert!(free.last_mail(&world).text.contains("no longer admits"));

    // A denial does not open the host again.
    let path = format!("accounts/{}", late.account.did());
    assert_eq!(world.try_admin("DELETE", &path, Value::Null).await.0, 204);
    assert!(!world.is_hosted(late.space).await);
    world.restore().await;
    for user in [&late, &User::new(4)] {
        assert_eq!(user.attach(&world).await, 403);
    }

    for (day, is_served) in [(32, true), (34, false)] {
        skip_to(&mut world, day).await;
        assert_eq!(world.is_hosted(free.space).await, is_served);
    }
}

#[tokio::test]
async fn a_space_that_pays_for_itself_continues_on_a_private_host() {
    let mut world = World::start(free_tier()).await;
    let call = async |world: &World, number: u64, method: &str, resource: &str, body: String| {
        let path = format!("/host/spaces/{}/{resource}", own_space(number).id());
        world.request((method, &path), &[], body).await
    };
    let pay = async |world: &World, number| {
        let body = json!({ "amount": "50000", "method": "checkout" }).to_string();
        let (status, body) = call(world, number, "POST", "pay", body).await;
        if let Some(checkout) = serde_json::from_str::<Value>(&body).unwrap()["checkout"].as_str() {
            world.deliver(&world.stripe.complete(checkout).events).await;
        }
        status
    };
    let submit = async |world: &World, number| {
        let pass = json::Value::from(pass_body(&own_space(number), None)).canonical();
        let body = format!(r#"{{"pass":{}}}"#, String::from_utf8(pass).unwrap());
        call(world, number, "PUT", "pass", body).await.0
    };

    assert_eq!(
        [
            pay(&world, 1).await,
            submit(&world, 1).await,
            pay(&world, 2).await
        ],
        [200; 3]
    );
    world.run_jobs().await;
    turn_on_approval(&mut world).await;
    world.run_until(2).await;

    assert_eq!([pay(&world, 1).await, submit(&world, 2).await], [200; 2]);
    assert_eq!([pay(&world, 3).await, submit(&world, 3).await], [403; 2]);
    for space in [1, 2].map(|number| own_space(number).id()) {
        assert!(world.is_hosted(space).await);
        let stored = world
            .store()
            .subscription(&SubscriptionId::Space(space))
            .await;
        assert!(stored.unwrap().unwrap().is_served());
    }
}
