//! Agreement with Stripe, monthly payments, and who is charged for what.

use serde_json::{Value, json};

use super::user::User;
use super::world::{MB, World, priced};

/// A customer whose five dollars a month pay for 900 kB, and the checkout page.
pub(super) async fn monthly_customer() -> (World, User, String) {
    let mut world = World::start(priced()).await;
    let user = User::new(1);
    let checkout = user.pay_monthly(&world, 5).await;
    user.start(&mut world, 900_000).await;
    (world, user, checkout)
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_payer_whose_webhooks_are_all_lost_is_not_deleted() {
    let (mut world, user, checkout) = monthly_customer().await;
    let mut late = Vec::new();
    for month in 1..=4 {
        world.run_until(30 * month).await;
        late.extend(world.stripe.renew(&checkout).events);
    }
    // Only the sweep has asked Stripe so far.
    assert!(world.deleted.is_empty() && world.is_hosted(user.space).await);
    let report = world.admin("POST", "reconcile", Value::Null).await;
    assert_eq!(
        (&report["compared"], &report["added_entries"]),
        (&json!(5), &json!(1))
    );
    world.deliver(&late).await;
    assert_eq!(user.paid_cents(&world).await, 2_500);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn nothing_is_deleted_while_stripe_cannot_be_asked() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    world.stripe.fail_with(Some(503));
    world.run_until(95).await;
    assert!(world.deleted.is_empty());
    world.stripe.fail_with(None);
    world.run_jobs().await;
    assert_eq!(world.deleted_on(user.space), Some(95));
}

#[tokio::test]
async fn reconciliation_pages_through_all_records_and_counts_only_settled_money() {
    let world = World::start(priced()).await;
    let user = User::new(1);
    let stripe = &world.stripe;
    let id = user.id().to_string();
    let session = || stripe.create_session(500, false, ("minca_fund", &id));
    let payments: Vec<_> = (0..105).map(|_| stripe.complete(&session())).collect();
    stripe.fail_delayed(&session());
    stripe.complete(&stripe.create_session(900, false, ("another", "product")));
    stripe.refund(&payments[0], 100);
    stripe.reinstate(&stripe.refund(&payments[1], 100));
    stripe.lose(&stripe.dispute(&payments[2]));
    stripe.reinstate(&stripe.dispute(&payments[3]));
    for _repeat in 0..2 {
        world.reconcile().await;
        assert_eq!(user.paid_cents(&world).await, 105 * 500 - 100 - 500);
    }
}

#[tokio::test]
async fn a_test_mode_event_is_not_credited_with_a_live_key() {
    let mut world = World::start(priced()).await;
    let user = User::new(1);
    let mut events = world
        .stripe
        .complete(&user.checkout(&world, 500, false).await.unwrap())
        .events;
    world.use_stripe_key("rk_live_a").await;
    world.deliver(&events).await;
    assert_eq!(user.paid_cents(&world).await, 0);
    events[0]["livemode"] = json!(true);
    world.deliver(&events).await;
    assert_eq!(user.paid_cents(&world).await, 50_000);
}

#[tokio::test]
async fn a_single_payment_gets_an_invoice_that_is_not_credited_again() {
    let world = World::start(priced()).await;
    let user = User::new(1);
    user.pay(&world, 5).await;
    let requests = world.stripe.take_requests();
    assert_eq!(requests[0].params["invoice_creation[enabled]"], "true");
    let invoice = json!({ "id": "in_1", "status": "paid", "amount_paid": 500, "metadata": {}, "parent": null });
    world
        .deliver(&[json!({ "type": "invoice.paid", "data": { "object": invoice } })])
        .await;
    assert_eq!(user.paid_cents(&world).await, 500);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_monthly_payer_is_mailed_only_when_the_payment_fails_or_no_longer_suffices() {
    let (mut world, user, checkout) = monthly_customer().await;
    for month in 1..=2 {
        world.run_until(30 * month).await;
        world.deliver(&world.stripe.renew(&checkout).events).await;
    }
    assert_eq!(
        (
            user.status(&world).await["renews"].clone(),
            user.mails(&world).len()
        ),
        (json!(true), 0)
    );
    world.resize(user.space, 3 * MB).await;
    world.run_until(61).await;
    let mail = user.mails(&world).remove(0);
    assert!(
        mail.text.contains("no longer covers") && mail.text.contains("billing.stripe.test"),
        "{mail:?}"
    );
    world.deliver(&[world.stripe.fail_renewal(&checkout)]).await;
    world.run_jobs().await;
    assert_eq!(
        user.mails(&world)[0].subject,
        "Your monthly payment to Example has failed"
    );
    assert_eq!(user.status(&world).await["renews"], false);
}

#[tokio::test]
async fn a_cancellation_is_noticed_with_or_without_its_webhook() {
    for is_delivered in [true, false] {
        let (world, user, checkout) = monthly_customer().await;
        let events = [world.stripe.cancel(&checkout)];
        if is_delivered {
            world.deliver(&events).await;
        } else {
            world.reconcile().await;
        }
        assert_eq!(user.status(&world).await["renews"], false);
    }
}

#[tokio::test]
async fn leaving_cancels_the_monthly_payment_even_after_an_outage_of_stripe() {
    let (mut world, user, checkout) = monthly_customer().await;
    world.stripe.fail_with(Some(503));
    user.leave(&world).await;
    world.run_jobs().await;
    world.stripe.fail_with(None);
    let report = world.admin("POST", "reconcile", Value::Null).await;
    assert_eq!(
        report["charged_without_hosting"],
        json!([user.id().to_string()])
    );
    world.run_until(1).await;
    assert!(!world.stripe.is_renewing(&checkout));
    assert_eq!(user.balance_cents(&world).await, 500);
}

#[tokio::test]
async fn a_second_monthly_payment_is_refused_or_replaces_the_first() {
    let (mut world, user, first) = monthly_customer().await;
    assert_eq!(user.checkout(&world, 5, true).await, Err(409));
    world.stripe.take_requests();
    let second = user.pay_monthly(&world, 9).await;
    let note = &world.stripe.take_requests()[0].params["custom_text[submit][message]"];
    assert!(
        note.contains("replaces your monthly payment of $5"),
        "{note}"
    );
    world.run_jobs().await;
    assert_eq!(
        [&first, &second].map(|each| world.stripe.is_renewing(each)),
        [false, true]
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn one_account_pays_once_for_a_space_and_two_accounts_pay_twice() {
    let mut world = World::start(priced()).await;
    let first = User::customer(&mut world, 5).await;
    world.run_until(1).await;
    let second = User::with_subscription(1, 2);
    let other = User {
        space: first.space,
        ..User::new(3)
    };
    for user in [&second, &other] {
        user.pay(&world, 50).await;
        user.start(&mut world, MB).await;
    }
    world.run_until(61).await;
    // The second subscription took over when the first ran out, which therefore has no debt.
    let balances = [&first, &second, &other].map(|user| user.balance_cents(&world));
    assert_eq!(futures::future::join_all(balances).await, [0, 4_483, 4_000]);
}

#[tokio::test]
async fn a_suspended_space_and_a_space_without_a_pass_cost_nothing() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    let unused = User::new(2).space;
    let credits = format!("subscriptions/{unused}/credits");
    world
        .admin("POST", &credits, json!({ "amount": "5", "key": "a" }))
        .await;
    world
        .admin("PUT", &format!("suspensions/{}", user.space), Value::Null)
        .await;
    world.run_until(10).await;
    assert_eq!(user.balance_cents(&world).await, 500);
    assert_eq!(world.space_status(unused).await["balance"], 5_000_000);
}

#[tokio::test]
async fn the_part_of_an_invoice_that_stripe_did_not_collect_is_left_to_staff() {
    let (world, user, checkout) = monthly_customer().await;
    let cookie = world.log_in().await;
    let is_shown = async || {
        let headers = [("cookie", cookie.as_str())];
        let overview = world.request(("GET", "/console"), &headers, String::new());
        overview
            .await
            .1
            .contains("could not credit 1 Stripe payment")
    };

    for (members, cents) in [
        (json!({ "amount_paid_off_stripe": 0, "total": 500 }), 500),
        (json!({ "amount_paid_off_stripe": 200 }), 300),
        (json!({ "amount_paid_off_stripe": 500 }), 0),
        (json!({ "paid_out_of_band": true }), 0),
        // A credit balance pays all of it, or some.
        (json!({ "total": 500, "amount_paid": 0 }), 0),
        (json!({ "total": 500, "amount_paid": 150 }), 150),
    ] {
        let before = user.balance_cents(&world).await;
        let payment = world.stripe.renew_with(&checkout, &members);
        world.deliver(&payment.events).await;
        assert_eq!(user.balance_cents(&world).await, before + cents);

        let report = world.admin("POST", "reconcile", Value::Null).await;
        assert_eq!(is_shown().await, cents < 500, "{members}");
        for listed in report["uncollected_invoices"].as_array().unwrap() {
            assert_eq!(listed["payment"], format!("card:{}", payment.id));
            let path = format!("subscriptions/{}/credits", user.id());
            let credit = json!({ "amount": listed["amount"], "key": listed["credit_key"] });
            world.admin("POST", &path, credit).await;
        }
        world.reconcile().await;
        assert!(!is_shown().await, "{members}");
        assert_eq!(user.balance_cents(&world).await, before + 500, "{members}");
    }
}

#[tokio::test]
async fn nobody_erases_without_knowing_that_stripe_was_not_asked() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    let path = format!("subscriptions/{}/erasure", user.id());
    let confirm = async |preview: &Value| {
        let body = json!({ "confirmation": preview["confirmation"] });
        world.try_admin("POST", &path, body).await
    };

    let asked = world.admin("GET", &path, Value::Null).await;
    assert!(!asked.to_string().contains("could not ask Stripe"));
    world.stripe.fail_with(Some(401));
    let (status, text) = confirm(&asked).await;
    assert!(
        status == 503 && text.contains("could not ask Stripe"),
        "{text}"
    );

    let unasked = world.admin("GET", &path, Value::Null).await;
    assert!(unasked.to_string().contains("could not ask Stripe"));
    world.stripe.fail_with(None);
    assert_eq!(confirm(&unasked).await.0, 200);
}

#[tokio::test]
async fn a_credit_cannot_have_the_id_of_a_stripe_object_as_its_key() {
    let world = World::start(priced()).await;
    let user = User::new(1);
    let checkout = user.checkout(&world, 20, false).await.unwrap();
    let payment = world.stripe.complete(&checkout);
    let path = format!("subscriptions/{}/credits", user.id());
    let event = payment.events[0]["id"].as_str().unwrap();
    for key in [event, &payment.id, &payment.intent] {
        let credit = json!({ "amount": "20", "key": key });
        let (status, text) = world.try_admin("POST", &path, credit).await;
        assert!(status == 422 && text.contains("admin reconcile"), "{text}");
    }
    world.deliver(&payment.events).await;
    assert_eq!(user.balance_cents(&world).await, 2_000);
}
