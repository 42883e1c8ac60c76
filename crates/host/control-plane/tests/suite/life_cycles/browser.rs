//! Runs `payments.js` and `subscription.js` from `tests/browser`, in which subscribers pay and cancel.

use tokio::process::Command;

use super::deletion::lapsed_customer;
use super::self_service::{own_page, with_address};
use super::user::User;
use super::world::ADMIN_TOKEN;

#[tokio::test]
#[ignore = "needs Chromium"]
async fn a_subscriber_pays_in_chromium_with_and_without_the_back_forward_cache() {
    testkit::services::require("chromium");
    for cache in ["off", "on"] {
        let (mut world, user) = lapsed_customer().await;
        let link = user.last_mail(&world).link("/host/pay").to_owned();
        let other = User::new(2);
        let monthly = other.pay_monthly(&world, 5).await;
        other.start(&mut world, 0).await;
        world.stripe.serve_pages();

        let script = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../tests/browser/payments.js"
        );
        let status = Command::new("node")
            .arg(script)
            .env("BACK_FORWARD_CACHE", cache)
            .args([&world.listen().await, &link, ADMIN_TOKEN])
            .args([
                user.space.to_string(),
                user.id().to_string(),
                other.id().to_string(),
            ])
            .status();
        assert!(status.await.unwrap().success(), "the cache is {cache}");

        // No webhook has arrived.
        assert_eq!(user.paid_cents(&world).await, 500 + 1_250);
        assert!(world.is_hosted(user.space).await);
        assert!(!world.stripe.is_renewing(&monthly));
    }
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn a_subscriber_cancels_a_payment_on_a_phone() {
    testkit::services::require("chromium");
    let (mut world, user) = lapsed_customer().await;
    world.use_stripe_tax().await;
    let address = "maximiliane.schwarzenberger-oppenheim@research.department.example.com";
    with_address(&user, address).confirm_address(&world).await;
    let monthly = user.checkout(&world, 20, true).await.unwrap();
    world
        .deliver(&world.stripe.start_debit(&monthly).events)
        .await;
    let link = own_page(&world, &user.address).await;

    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/browser/subscription.js"
    );
    let status = Command::new("node")
        .arg(script)
        .args([&world.listen().await, &link, ADMIN_TOKEN, address])
        .arg(user.id().to_string())
        .status();
    assert!(status.await.unwrap().success());

    assert!(world.inbox.has_mail_with(address, "/host/subscription?t="));
    assert!(!world.stripe.is_renewing(&monthly));
    let addresses = world.service.addresses_of(&user.id()).await.unwrap();
    assert_eq!(addresses, [user.address]);
}
