//! Runs `tests/browser/payments.js`, in which a lapsed subscriber pays and staff cancel a payment.

use tokio::process::Command;

use super::deletion::lapsed_customer;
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
