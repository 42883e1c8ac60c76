//! Deletions while the host cannot take a payment.
//!
//! The lapsed customer's data is due for deletion on day 92. A pending payment keeps it until
//! day 140.

use serde_json::json;
use testkit::stripe_server::SECRET_KEY;

use super::deletion::lapsed_customer;
use super::user::User;
use super::world::{MB, World, priced};

const STATED_DAY: Option<u64> = Some(92);
const LAST_DAY: Option<u64> = Some(140);
const BROKEN_ACCOUNT: Option<&str> = Some("account_invalid");

async fn deletion_day(world: &mut World, user: &User) -> Option<u64> {
    world.run_until(141).await;
    world.deleted_on(user.space)
}

/// Submits the payment page at `link`, and returns the status.
async fn submit(world: &World, link: &str, dollars: u64) -> u16 {
    let form = [("content-type", "application/x-www-form-urlencoded")];
    let body = format!("amount={dollars}");
    world.request(("POST", link), &form, body).await.0
}

/// Asks to pay into the own balance of the user's space, as anyone can. Returns the status.
async fn pay_for_space(world: &World, user: &User) -> u16 {
    let path = format!("/host/spaces/{}/pay", user.space);
    let body = json!({ "amount": "50", "method": "checkout" }).to_string();
    world.request(("POST", &path), &[], body).await.0
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_subscriber_whose_checkout_failed_can_pay_after_the_date_and_a_restore() {
    let (mut world, user) = lapsed_customer().await;
    world.stripe.refuse_checkouts(BROKEN_ACCOUNT);
    assert_eq!(user.checkout(&world, 50, false).await, Err(502));
    world.run_until(70).await;
    world.restore().await;
    world.run_until(120).await;
    world.stripe.refuse_checkouts(None);
    user.pay(&world, 50).await;
    assert!(world.deleted.is_empty() && world.is_hosted(user.space).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_outage_that_ends_before_the_date_postpones_the_deletion() {
    let (mut world, user) = lapsed_customer().await;
    world.run_until(91).await;
    world.stripe.fail_with(Some(500));
    let link = format!("/host/pay?space={}", user.space);
    assert_eq!(submit(&world, &link, 50).await, 503);
    world.stripe.fail_with(None);
    assert_eq!(deletion_day(&mut world, &user).await, LAST_DAY);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_strangers_failed_payments_for_a_space_keep_it_for_a_bounded_time() {
    let (mut world, user) = lapsed_customer().await;
    world.stripe.refuse_checkouts(BROKEN_ACCOUNT);
    for day in 90..=141 {
        world.run_until(day).await;
        assert_eq!(pay_for_space(&world, &user).await, 502);
    }
    assert_eq!(world.deleted_on(user.space), LAST_DAY);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_failed_checkout_keeps_only_the_data_that_it_was_for() {
    let mut world = World::start(priced()).await;
    let user = User::sign_up(&mut world, 1, 5, MB).await;
    let other = User::sign_up(&mut world, 2, 5, MB).await;
    world.run_until(89).await;
    world.stripe.refuse_checkouts(BROKEN_ACCOUNT);
    assert_eq!(user.checkout(&world, 50, true).await, Err(502));
    world.run_until(93).await;
    assert_eq!(world.deleted_on(user.space), None);
    assert_eq!(world.deleted_on(other.space), STATED_DAY);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_failure_before_the_lapse_counts_although_the_lapse_moves() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    world.run_until(45).await;
    world.stripe.refuse_checkouts(BROKEN_ACCOUNT);
    assert_eq!(user.checkout(&world, 50, false).await, Err(502));
    world.resize(user.space, 2 * MB).await;
    world.store().request_review(&user.id()).await.unwrap();
    world.run_until(55).await;
    assert!(!world.is_hosted(user.space).await);
    world.run_until(100).await;
    assert_eq!(world.deleted_on(user.space), None);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_mistake_in_the_request_postpones_nothing() {
    let (mut world, user) = lapsed_customer().await;
    world.run_until(89).await;
    world.stripe.refuse_checkouts(Some("amount_too_large"));
    let link = format!("/host/pay?space={}", user.space);
    // The amounts are below the minimum, below the debt, and above Stripe's maximum.
    for dollars in [1, 5, 99_999] {
        assert_eq!(user.checkout(&world, dollars, false).await, Err(400));
        assert_eq!(submit(&world, &link, dollars).await, 400);
    }
    world.run_until(93).await;
    assert_eq!(world.deleted_on(user.space), STATED_DAY);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_failure_no_longer_counts_once_the_subscriber_gets_a_checkout_page() {
    let (mut world, user) = lapsed_customer().await;
    world.stripe.refuse_checkouts(BROKEN_ACCOUNT);
    assert_eq!(user.checkout(&world, 50, false).await, Err(502));
    world.stripe.refuse_checkouts(None);
    user.checkout(&world, 50, false).await.unwrap();
    world.run_until(93).await;
    assert_eq!(world.deleted_on(user.space), STATED_DAY);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_host_that_has_lost_its_stripe_key_waits_only_for_the_notices_of_that_time() {
    for (removed_on, deleted_on) in [(10, STATED_DAY), (80, LAST_DAY)] {
        let mut world = World::start(priced()).await;
        let user = User::customer(&mut world, 5).await;
        world.run_until(removed_on).await;
        world.reconcile().await;
        world.remove_stripe_key().await;
        assert_eq!(deletion_day(&mut world, &user).await, deleted_on);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_request_that_found_no_stripe_key_counts_after_the_key_is_back() {
    let (mut world, user) = lapsed_customer().await;
    world.reconcile().await;
    world.remove_stripe_key().await;
    assert_eq!(user.checkout(&world, 50, false).await, Err(404));
    world.use_stripe_key(SECRET_KEY).await;
    world.run_until(93).await;
    assert_eq!(world.deleted_on(user.space), None);
}

#[tokio::test]
async fn a_host_without_a_payment_method_says_how_to_pay() {
    let mut world = World::start(priced()).await;
    world.remove_stripe_key().await;
    let user = User::new(1);
    // This is what the app sends if the host lists no method.
    let body = json!({ "amount": "10", "method": "checkout" });
    let paying = user.call(&world, "POST", "/pay", body).await;
    let attaching = user.try_attach(&world).await;
    assert_eq!([paying.0, attaching.0], [404, 402]);
    for (_, error) in [paying, attaching] {
        assert!(
            error.contains("To pay, ") && error.contains(&user.id().to_string()),
            "{error}"
        );
    }
}
