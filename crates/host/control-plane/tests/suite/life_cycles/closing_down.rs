//! Follows the manual's procedure for closing a host down.

use serde_json::{Value, json};

use super::prices::skip_to;
use super::sign_ups::set_closed;
use super::user::User;
use super::world::{DAY, MB, START, World, free_tier, priced};

const BEGINS: u64 = 76;
const ENDS: u64 = BEGINS + 120;

async fn subscriptions(world: &World) -> Vec<(String, Vec<Value>)> {
    let all = world.list("").await.into_iter();
    all.map(|view| {
        let payments = view["monthly_payments"].as_array().unwrap().clone();
        (view["id"].as_str().unwrap().to_owned(), payments)
    })
    .collect()
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn after_closing_down_nobody_is_charged_and_no_data_is_lost_before_the_date() {
    for policy in [priced(), free_tier()] {
        let mut world = World::start(policy).await;
        let mut users = Vec::new();
        // They lapse before the procedure, during it, and never. The fifth shares a space.
        for (number, dollars) in [(1, 5), (2, 15), (3, 100), (4, 100), (5, 100)] {
            users.push(User::sign_up(&mut world, number, dollars, MB).await);
        }
        skip_to(&mut world, 40).await;
        world.share(users[4].space).await;
        for day in (45..BEGINS).step_by(5) {
            world.share(users[4].space).await;
            skip_to(&mut world, day).await;
        }
        let offline = if world.policy.free_tier.is_some() {
            4
        } else {
            0
        };
        assert!(!world.is_hosted(users[offline].space).await);
        users.push(User::new(6));
        let refunded = users[5].pay(&world, 5).await;
        users[5].start(&mut world, MB).await;
        let running = users[2].pay_monthly(&world, 5).await;
        let still_open = users[3].checkout(&world, 5, true).await.unwrap();

        set_closed(&world, true).await;
        world
            .stripe
            .refuse_checkouts(Some("more_permissions_required"));
        if let Some(tier) = &mut world.policy.free_tier {
            tier.space_bytes *= 1_000;
            tier.space_writers *= 1_000;
        }
        world.restart().await;
        for (id, _) in subscriptions(&world).await {
            let until = json!({ "paid_until": START + ENDS * DAY });
            world
                .admin("PUT", &format!("subscriptions/{id}/paid-until"), until)
                .await;
        }
        assert!(users[1].checkout(&world, 5, true).await.is_err());
        // The webhook of this payment is lost.
        world.stripe.complete(&still_open);

        skip_to(&mut world, BEGINS).await;
        world.share(users[4].space).await;
        world.admin("POST", "reconcile", Value::Null).await;
        for (id, payments) in subscriptions(&world).await {
            for payment in payments {
                let payment = payment["id"].as_str().unwrap();
                let path = format!("subscriptions/{id}/monthly-payments/{payment}");
                world.admin("DELETE", &path, Value::Null).await;
            }
        }

        skip_to(&mut world, BEGINS + 21).await;
        world.deliver(&[world.stripe.refund(&refunded, 500)]).await;
        world.remove_stripe_key().await;
        for day in (BEGINS + 21..ENDS).step_by(7).chain([ENDS - 1]) {
            skip_to(&mut world, day).await;
            world.share(users[4].space).await;
            assert!(world.deleted.is_empty(), "day {day}");
            for user in &users {
                assert!(
                    world.is_hosted(user.space).await,
                    "user {}, day {day}",
                    user.number
                );
                assert!(user.checkout(&world, 5, true).await.is_err());
            }
        }
        assert!(!world.stripe.is_renewing(&running) && !world.stripe.is_renewing(&still_open));
        assert!(
            subscriptions(&world)
                .await
                .iter()
                .all(|(_, payments)| payments.is_empty())
        );
    }
}
