//! Subscriptions with the same carry space pay for it once, and stay in service while any pays.

use billing::customer::MAX_FREE_KEYS;
use billing::policy::Policy;
use billing::subscription::Subscription;
use minca_hosting::billing::Money;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use store::{SubscriptionChange, WriteOutcome};

use super::model::setting;
use super::money::monthly_customer;
use super::sign_ups::set_closed;
use super::user::User;
use super::world::{DAY, HOUR, MB, World, day, free_tier, now, priced};

#[tokio::test]
async fn balances_pay_in_turn_and_the_empty_one_neither_lapses_nor_is_warned() {
    let mut world = World::start(priced()).await;
    let first = User::customer(&mut world, 5).await;
    world.run_until(1).await;
    let second = first.with_new_key(1);
    second.pay(&world, 25).await;
    assert_eq!(second.attach(&world).await, 200);
    world.run_jobs().await;
    first.mails(&world);

    for until in [2, 31, 65, 130] {
        world.advance((until - day(now())).min(29) * DAY).await;
        world.run_jobs().await;
        world.advance((until - day(now())) * DAY).await;
        world.run_jobs().await;
        let total = first.balance_cents(&world).await + second.balance_cents(&world).await;
        assert!(total.abs_diff(3_000 - until.cast_signed() * 500 / 30) <= 2);
        for user in [&first, &second] {
            let status = user.status(&world).await;
            assert_eq!(status["state"], "active", "day {until}: {status}");
            assert!(status["carrying"] == true && status["notices"].is_null());
            let paid_until = day(status["paidUntil"].as_u64().unwrap());
            // The first balance overdraws until the next review, which is a day late here.
            assert!((179..=181).contains(&paid_until), "{paid_until}");
        }
    }
    assert!(first.mails(&world).is_empty());
    assert_eq!(world.list("active").await.len(), 2);
}

#[tokio::test]
async fn a_key_without_money_is_hosted_until_the_payer_leaves_and_again_when_it_returns() {
    let mut world = World::start(priced()).await;
    let first = User::customer(&mut world, 25).await;
    let second = first.with_new_key(1);
    assert_eq!(second.attach(&world).await, 200);
    let elsewhere = User {
        subscription: second.subscription.clone(),
        ..User::new(2)
    };
    assert_eq!(elsewhere.attach(&world).await, 402);

    first.leave(&world).await;
    world.run_jobs().await;
    let status = second.status(&world).await;
    assert!(status["state"] == "lapsed" && status["carrying"] == true);
    assert!(status["deleteAt"].is_u64() && !world.is_hosted(first.space).await);

    world.advance(1).await;
    assert_eq!(first.attach(&world).await, 200);
    world.run_jobs().await;
    let status = second.status(&world).await;
    assert!(status["state"] == "active" && status["deleteAt"].is_null());
    assert!(world.is_hosted(first.space).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn no_lapsed_member_is_deleted_while_a_payment_to_another_is_under_way() {
    let mut world = World::start(priced()).await;
    let first = User::customer(&mut world, 5).await;
    let second = first.with_new_key(1);
    assert_eq!(second.attach(&world).await, 200);
    world.run_until(88).await;
    let checkout = first.checkout(&world, 50, false).await.unwrap();
    let debit = world.stripe.start_debit(&checkout);
    world.deliver(&debit.events).await;

    world.run_until(97).await;
    let status = second.status(&world).await;
    assert!(status["state"] == "lapsed" && status["carrying"] == true);
    world.deliver(&world.stripe.settle(&debit).events).await;
    world.run_jobs().await;
    assert_eq!(second.status(&world).await["state"], "active");
}

#[tokio::test]
async fn a_further_key_is_no_sign_up_and_cannot_be_turned_into_one() {
    let mut world = World::start(free_tier()).await;
    let first = User::sign_up(&mut world, 1, 0, MB / 10).await;
    world
        .admin("PUT", "sign-ups", json!({ "per_day": 0 }))
        .await;
    set_closed(&world, true).await;
    for key in 1..MAX_FREE_KEYS as u64 {
        assert_eq!(first.with_new_key(key).attach(&world).await, 200);
    }
    assert_eq!(first.with_new_key(9).attach(&world).await, 403);

    let elsewhere = User {
        subscription: first.with_new_key(1).subscription,
        ..User::new(2)
    };
    assert_eq!(elsewhere.attach(&world).await, 403);
}

#[tokio::test]
async fn support_sees_both_subscriptions_and_their_size_once() {
    let mut world = World::start(Policy::free(None)).await;
    let first = User::sign_up(&mut world, 1, 0, MB).await;
    world.advance(1).await;
    let second = first.with_new_key(1);
    assert_eq!(second.attach(&world).await, 200);
    world.run_jobs().await;

    let search = format!("search?q={}", first.account.did());
    let found = world.admin("GET", &search, Value::Null).await;
    let found = found["subscriptions"].as_array().unwrap();
    let bytes: Vec<u64> = found
        .iter()
        .map(|view| view["bytes"].as_u64().unwrap())
        .collect();
    assert_eq!((bytes.len(), bytes.iter().sum()), (2, MB));
    for (user, other) in [(&first, &second), (&second, &first)] {
        assert_eq!(user.status(&world).await["bytes"], MB);
        let path = format!("subscriptions/{}", user.id());
        let details = world.admin("GET", &path, Value::Null).await.to_string();
        assert!(details.contains(&format!("also attached to {}", other.id())));
    }
}

#[tokio::test]
async fn a_pool_reports_one_balance_and_keeps_only_its_newest_monthly_payment() {
    let (mut world, first, mut older) = monthly_customer().await;
    let second = first.with_new_key(1);
    world.advance(1).await;
    assert_eq!(second.attach(&world).await, 200);

    let mut paid = 5;
    for (payer, dollars) in [(&second, 9), (&first, 7)] {
        let own = first.status(&world).await;
        for user in [&first, &second] {
            let status = user.status(&world).await;
            let balance = status["balance"].as_u64().unwrap();
            assert!(balance.abs_diff(paid * 1_000_000) < 10_000, "{status}");
            assert!(status["renews"] == true && status["daily"] == own["daily"]);
        }

        world.advance(1).await;
        let newer = payer.pay_monthly(&world, dollars).await;
        world.run_jobs().await;
        assert!(world.stripe.is_renewing(&newer) && !world.stripe.is_renewing(&older));
        for user in [&first, &second] {
            assert_eq!(user.checkout(&world, dollars, true).await, Err(409));
        }
        (older, paid) = (newer, paid + dollars);
    }
}

/// Records that the app has closed its carry space, as the worker does.
async fn close_carry_space(world: &mut World, user: &User) {
    let store = world.store();
    let mut subscription = store.subscription(&user.id()).await.unwrap().unwrap();
    let replaces = Some(subscription.revision);
    assert!(subscription.close(&world.policy, now()));
    let change = SubscriptionChange::new(&subscription, replaces);
    assert!(store.write_subscription(&change).await.unwrap() == WriteOutcome::Written);
    world.run_jobs().await;
}

#[tokio::test]
async fn a_closed_carry_space_cancels_the_monthly_payment_only_if_the_account_stays_away() {
    for (closed_on, returns) in [(0, true), (0, false), (29, true), (29, false)] {
        let (mut world, user, checkout) = monthly_customer().await;
        world.advance(closed_on * DAY + HOUR).await;
        close_carry_space(&mut world, &user).await;
        assert!(world.stripe.is_renewing(&checkout));
        // The next charge is due on day 30.
        assert_eq!(world.stripe.is_paused(&checkout), closed_on == 29);

        world.advance(HOUR).await;
        if returns {
            let reopened = User {
                subscription: user.subscription.clone(),
                ..User::with_subscription(1, 2)
            };
            assert_eq!(reopened.attach(&world).await, 200);
        }
        for _ in 0..2 {
            world.run_jobs().await;
            assert!(world.stripe.is_renewing(&checkout));
            world.advance(13 * HOUR).await;
        }
        world.run_jobs().await;
        assert_eq!(world.stripe.is_renewing(&checkout), returns);
        assert_eq!(user.status(&world).await["renews"], returns);
        assert!(!returns || !world.stripe.is_paused(&checkout));
    }
}

#[tokio::test]
async fn a_detach_after_a_close_cancels_the_monthly_payment_at_once() {
    let (mut world, user, checkout) = monthly_customer().await;
    close_carry_space(&mut world, &user).await;
    assert!(world.stripe.is_renewing(&checkout));
    user.leave(&world).await;
    world.run_jobs().await;
    assert!(!world.stripe.is_renewing(&checkout));
}

/// Checks the rule on the stored subscriptions of one carry space, which has a megabyte.
async fn check_pool(world: &World, user: &User, context: &str) {
    let store = world.store();
    let members = store.subscriptions_for(&user.carry_space).await.unwrap();
    let has_money = |member: &Subscription| member.ledger.balance().amount(now()) > Money::ZERO;
    let charged: Vec<&Subscription> = members
        .iter()
        .filter(|member| member.ledger.balance().lapses_at() > now())
        .filter(|member| member.ledger.terms().monthly_rate > Money::ZERO)
        .collect();
    assert!(charged.len() <= 1, "charged twice: {context}");

    if !members
        .iter()
        .any(|member| member.is_served() && has_money(member))
    {
        return;
    }
    assert!(world.is_hosted(user.space).await, "offline: {context}");
    assert!(
        charged.first().is_some_and(|payer| has_money(payer)),
        "not charged to a member with money: {context}"
    );
    for member in &members {
        let is_kept = member.is_served() && member.unpaid_from() > now();
        let has_left = member.lifecycle.left_at.is_some();
        assert!(is_kept || has_left, "a member has ended: {context}");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn random_members_pay_once_and_stay_in_service_while_any_has_money() {
    let seeds = testkit::sample_or_all(4, 200);
    for seed in (setting("FIRST_SEED").unwrap_or(0)..).take(seeds as usize) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World::start(if seed % 2 == 0 { priced() } else { free_tier() }).await;
        let first = User::customer(&mut world, 5).await;
        let users = [first.with_new_key(1), first.with_new_key(2), first.clone()];
        let mut payments = Vec::new();
        let mut history = Vec::new();

        while !world.deleted.contains_key(&first.space) && history.len() < 60 {
            let user = users.choose(&mut rng).unwrap();
            let action = rng.random_range(0..16);
            match action {
                0..=3 => drop(user.attach(&world).await),
                4..=6 => {
                    if let Ok(checkout) = user.checkout(&world, 5, false).await {
                        let payment = world.stripe.complete(&checkout);
                        world.deliver(&payment.events).await;
                        payments.push(payment);
                    }
                }
                7 => drop(user.leave(&world).await),
                8 if let Some(payment) = payments.pop() => {
                    let refund = world.stripe.refund(&payment, payment.cents);
                    world.deliver(&[refund]).await;
                }
                10 => world.restore().await,
                _ => world.advance(rng.random_range(HOUR..15 * DAY)).await,
            }
            world.advance(1).await;
            world.run_jobs().await;
            history.push((day(now()), user.address.clone(), action));
            check_pool(&world, &first, &format!("seed {seed}, {history:?}")).await;
        }
        world.store().close().await;
    }
}
