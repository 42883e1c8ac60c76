//! While sign-ups are closed, only those who have paid before or have data on the host can pay.

use minca_record::content_id::ContentId;
use serde_json::{Value, json};

use super::user::User;
use super::world::{MB, World, free_tier, priced};

const REFUSAL: &str = "its staff can still credit a subscription: write to help@host.example";

pub(super) async fn set_closed(world: &World, is_closed: bool) {
    let body = json!({ "closed": is_closed });
    assert_eq!(
        world.admin("PUT", "sign-ups", body).await["closed"],
        is_closed
    );
}

/// Asserts that the home page, a sign-up and a payment of `newcomer` agree on `is_closed`.
pub(super) async fn assert_closed(world: &World, newcomer: &User, is_closed: bool) {
    let home = world.home_page().await;
    assert_eq!(home.contains("takes no new customers"), is_closed);
    let checkout = newcomer.checkout(world, 5, false).await;
    assert_eq!(checkout.err(), is_closed.then_some(403));

    if is_closed {
        let (status, text) = newcomer.try_attach(world).await;
        let is_private = world.service.policy().allowlist.is_some();
        assert!(
            status == 403 && (is_private || text.contains(REFUSAL)),
            "{text}"
        );
    }
}

async fn pay_for_space(world: &World, space: ContentId) -> (u16, String) {
    let body = json!({ "amount": "5", "method": "checkout" }).to_string();
    let path = format!("/host/spaces/{space}/pay");
    world.request(("POST", &path), &[], body).await
}

#[tokio::test]
async fn a_closed_host_sells_only_to_its_customers_and_to_stored_spaces() {
    let mut world = World::start(free_tier()).await;
    let free = User::sign_up(&mut world, 1, 0, MB / 10).await;
    let erased = User::sign_up(&mut world, 2, 5, MB).await;
    assert_eq!(world.erase(&erased.id()).await.0, 200);
    let [undecided, late, newcomer] = [3, 4, 5].map(User::new);
    undecided.checkout(&world, 5, false).await.unwrap();
    let open_checkout = late.checkout(&world, 5, false).await.unwrap();

    set_closed(&world, true).await;
    for user in [&undecided, &newcomer] {
        assert_closed(&world, user, true).await;
    }
    let (status, text) = pay_for_space(&world, newcomer.space).await;
    assert!(status == 403 && text.contains(REFUSAL), "{text}");
    let stored = world.store().subscription(&newcomer.id()).await;
    assert!(stored.unwrap().is_none());

    let events = world.stripe.complete(&open_checkout).events;
    world.deliver(&events).await;
    let credits = format!("subscriptions/{}/credits", newcomer.id());
    let credit = json!({ "amount": "1", "key": "one" });
    world.admin("POST", &credits, credit).await;
    for user in [&free, &erased, &late, &newcomer] {
        user.pay(&world, 5).await;
        assert_eq!(user.attach(&world).await, 200);
    }
    assert_eq!(pay_for_space(&world, free.space).await.0, 200);
}

#[tokio::test]
async fn only_opening_reopens_sign_ups() {
    let mut world = World::start(priced()).await;
    let newcomer = User::new(1);
    set_closed(&world, true).await;
    for cap in [Value::Null, json!(0), json!(7)] {
        let view = world
            .admin("PUT", "sign-ups", json!({ "per_day": cap }))
            .await;
        assert_eq!(view, json!({ "per_day": cap, "closed": true }));
        assert_closed(&world, &newcomer, true).await;
    }
    assert_eq!(world.try_admin("PUT", "sign-ups", json!({})).await.0, 422);

    world.restore().await;
    assert_closed(&world, &newcomer, true).await;
    set_closed(&world, false).await;
    assert_closed(&world, &newcomer, false).await;
    assert_eq!(
        world.admin("GET", "sign-ups", Value::Null).await["per_day"],
        7
    );
}
