//! Stripe Tax with inclusive prices.

use control_plane::providers::payments::TaxSetup;
use store::Milestone;

use super::money::monthly_customer;
use super::self_service::own_page;
use super::user::User;
use super::world::{DAY, MB, World, priced};

const INCLUDED: &str = "Prices include any tax";

#[tokio::test]
async fn a_tax_code_changes_the_checkout_and_the_pages_but_not_the_ledger() {
    for is_taxed in [false, true] {
        let mut world = World::start(priced()).await;
        if is_taxed {
            world.use_stripe_tax().await;
        }
        let user = User::sign_up(&mut world, 1, 5, MB).await;
        user.pay_monthly(&world, 7).await;
        assert_eq!(user.paid_cents(&world).await, 1_200);

        let mut checkouts = world.stripe.take_requests();
        checkouts.retain(|request| request.params.contains_key("mode"));
        assert_eq!(checkouts.len(), 2);
        for request in checkouts {
            let value = |name: &str| request.params.get(name).map(String::as_str);
            for (name, expected) in [
                ("automatic_tax[enabled]", "true"),
                ("tax_id_collection[enabled]", "true"),
                (
                    "line_items[0][price_data][product_data][tax_code]",
                    "txcd_10701100",
                ),
            ] {
                assert_eq!(value(name), is_taxed.then_some(expected), "{name}");
            }
            let behavior = value("line_items[0][price_data][tax_behavior]");
            assert_eq!(behavior, Some("inclusive"));
            assert_eq!(value("managed_payments[enabled]"), Some("false"));
        }

        let own = world.page(&own_page(&world, &user.address).await).await;
        let payment = world
            .page(&super::self_service::href(&own, "/host/pay").unwrap())
            .await;
        for page in [world.home_page().await, own, payment] {
            assert_eq!(page.contains(INCLUDED), is_taxed, "{page}");
        }
    }
}

#[tokio::test]
async fn the_host_finds_what_keeps_stripe_from_collecting_tax() {
    let (mut world, _, _) = monthly_customer().await;
    world.use_stripe_tax().await;
    for (has_head_office, has_registration, expected) in [
        (false, true, TaxSetup::LacksHeadOffice),
        (true, false, TaxSetup::LacksRegistration),
        (true, true, TaxSetup::Complete),
    ] {
        world.stripe.set_up_tax(has_head_office, has_registration);
        let setup = world.service.provider().unwrap().tax_setup().await;
        assert_eq!(setup, Ok(expected));
    }

    let untaxed = async || {
        world.reconcile().await;
        world
            .store()
            .milestone(Milestone::UntaxedRenewals)
            .await
            .unwrap()
    };
    let taxed = User::new(2).pay_monthly(&world, 5).await;
    let foreign = world
        .stripe
        .create_session(900, true, ("another", "product"));
    world.stripe.complete(&foreign);
    assert_eq!(untaxed().await, Some(1));
    world.stripe.lose_tax_location(&taxed);
    assert_eq!(untaxed().await, Some(2));
}

#[tokio::test]
async fn an_invoice_that_cannot_be_finalized_is_a_failed_payment() {
    for has_webhook in [true, false] {
        let (mut world, user, checkout) = monthly_customer().await;
        world.advance(30 * DAY).await;
        let event = world.stripe.fail_finalization(&checkout);
        if has_webhook {
            world.deliver(&[event]).await;
        } else {
            world.reconcile().await;
        }
        world.run_jobs().await;
        assert_eq!(user.status(&world).await["renews"], false);
        let mail = user.last_mail(&world);
        assert!(
            mail.text.contains("Your monthly payment has failed"),
            "{mail:?}"
        );

        world.deliver(&world.stripe.renew(&checkout).events).await;
        assert_eq!(user.status(&world).await["renews"], true);
    }
}
