//! What one subscriber's requests can and cannot do to another, or to the provider's costs.

use serde_json::{Value, json};

use super::user::User;
use super::world::{MB, World, free_tier, priced};
use crate::settings;

/// An abuser, a victim, and the abuser's second subscription. That has the abuser's account key,
/// and has attached a space that the victim founded and shared.
async fn attach_in_a_victims_name(world: &mut World) -> [User; 3] {
    let abuser = User::sign_up(world, 1, 0, MB / 10).await;
    let victim = User::sign_up(world, 2, 0, MB / 10).await;
    let decoy = User {
        subscription: abuser.account.clone(),
        ..User::with_subscription(2, 3)
    };
    assert_eq!(decoy.attach(world).await, 200);
    [abuser, victim, decoy]
}

#[tokio::test]
async fn suspending_an_account_never_reaches_another_one() {
    let mut world = World::start(free_tier()).await;
    let [abuser, victim, _] = attach_in_a_victims_name(&mut world).await;
    world
        .admin(
            "PUT",
            &format!("suspensions/{}", abuser.account.did()),
            Value::Null,
        )
        .await;
    assert!(!world.is_hosted(abuser.space).await);
    assert!(world.is_hosted(victim.space).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn suspending_a_subscription_affects_only_that_one_even_after_a_restore() {
    let mut world = World::start(free_tier()).await;
    let [abuser, victim, decoy] = attach_in_a_victims_name(&mut world).await;
    let path = format!("suspensions/subscription:{}", decoy.subscription.did());
    world.admin("PUT", &path, Value::Null).await;
    for _ in 0..2 {
        assert!(!world.is_hosted(decoy.carry_space).await);
        assert!(world.is_hosted(victim.space).await && world.is_hosted(abuser.space).await);
        // Otherwise the request would be a replay.
        world.advance(1).await;
        assert_eq!(decoy.attach(&world).await, 403);
        let listed = world.admin("GET", "suspensions", Value::Null).await;
        assert_eq!(listed.as_array().unwrap().len(), 1);
        let target = (&listed[0]["kind"], &listed[0]["id"]);
        assert_eq!(
            target,
            (&json!("subscription"), &json!(path["suspensions/".len()..]))
        );
        world.restore().await;
    }
    world.admin("DELETE", &path, Value::Null).await;
    assert!(world.is_hosted(decoy.carry_space).await);
}

#[tokio::test]
async fn attaching_a_large_space_does_not_start_its_founders_quota_notice() {
    let mut world = World::start(free_tier()).await;
    let [_, victim, decoy] = attach_in_a_victims_name(&mut world).await;
    world.resize(decoy.carry_space, 10 * MB).await;
    world.run_jobs().await;
    assert_eq!(
        world
            .store()
            .usage(&victim.carry_space)
            .await
            .unwrap()
            .notice,
        None
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_status_of_unknown_keys_costs_a_bounded_number_of_bucket_requests() {
    let world = World::start(priced()).await;
    for number in 0..130 {
        User::new(number).status(&world).await;
    }
    world.objects.hang_after(0, false);
    for number in 130..200 {
        assert_eq!(User::new(number).status(&world).await["state"], "none");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn sign_ups_are_limited_per_ipv6_site() {
    let mut world = World::start(free_tier()).await;
    let limit = u64::from(settings().new_subscriptions_per_day);
    for number in 0..=limit {
        world.client = Some(format!("2001:db8:0:{number:x}::1").parse().unwrap());
        assert_eq!(
            User::new(number).attach(&world).await,
            if number < limit { 200 } else { 429 }
        );
    }
    // A checkout page is no way around the limit, but a payment is.
    let unpaid = User::new(100);
    unpaid.checkout(&world, 5, false).await.unwrap();
    assert_eq!(unpaid.attach(&world).await, 429);
    User::sign_up(&mut world, 101, 5, 0).await;
}

#[tokio::test]
async fn the_operator_caps_and_pauses_free_sign_ups_only() {
    let mut world = World::start(free_tier()).await;
    world
        .admin("PUT", "sign-ups", json!({ "per_day": 1 }))
        .await;
    let existing = User::sign_up(&mut world, 1, 0, 0).await;
    assert_eq!(User::new(2).attach(&world).await, 429);
    world
        .admin("PUT", "sign-ups", json!({ "per_day": 0 }))
        .await;
    let unpaid = User::new(3);
    unpaid.checkout(&world, 5, false).await.unwrap();
    assert_eq!(
        (unpaid.attach(&world).await, existing.attach(&world).await),
        (403, 200)
    );
    User::sign_up(&mut world, 4, 5, 0).await;
    world
        .admin("PUT", "sign-ups", json!({ "per_day": null }))
        .await;
    assert_eq!(unpaid.attach(&world).await, 200);
}
