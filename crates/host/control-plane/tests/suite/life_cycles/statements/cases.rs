//! What people are told in situations that the random life cycles reach rarely or never.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use testkit::stripe_server::{OTHER_SECRET_KEY, SECRET_KEY};

use super::super::deletion::lapsed_customer;
use super::super::inbox::quoted_dollars;
use super::super::money::monthly_customer;
use super::super::user::User;
use super::super::world::{DAY, HOUR, MB, World, free_tier, now, priced};

#[tokio::test]
async fn an_erasure_ends_a_monthly_debit_that_the_host_has_not_heard_of() {
    for (is_stripe_down, has_webhook) in [(false, false), (true, true), (true, false)] {
        let mut world = World::start(priced()).await;
        let user = User::customer(&mut world, 5).await;
        let checkout = user.checkout(&world, 9, true).await.unwrap();
        let debit = world.stripe.start_debit(&checkout);
        world.advance(HOUR).await;

        world.stripe.fail_with(is_stripe_down.then_some(403));
        assert_eq!(world.erase(&user.id()).await.0, 200);
        world.stripe.fail_with(None);
        assert_eq!(world.stripe.is_renewing(&checkout), is_stripe_down);

        world.advance(HOUR).await;
        let payment = world.stripe.settle(&debit);
        if has_webhook {
            world.deliver(&payment.events).await;
        } else {
            world.reconcile().await;
        }
        world.run_jobs().await;
        assert!(!world.stripe.is_renewing(&checkout));
        assert_eq!(user.paid_cents(&world).await, 1_400);
        assert_eq!(world.list("unused-balance").await[0]["state"], "deleted");

        // The payer may start again.
        let again = user.pay_monthly(&world, 5).await;
        world.reconcile().await;
        world.run_jobs().await;
        assert!(world.stripe.is_renewing(&again));
    }
}

#[tokio::test]
async fn a_checkout_that_was_open_at_an_erasure_or_a_leave_does_not_repeat() {
    for is_erased in [true, false] {
        let mut world = World::start(priced()).await;
        let user = User::customer(&mut world, 5).await;
        let checkout = user.checkout(&world, 8, true).await.unwrap();
        world.advance(HOUR).await;
        let (status, _) = if is_erased {
            world.erase(&user.id()).await
        } else {
            user.leave(&world).await
        };
        assert_eq!(status, 200);

        world.advance(HOUR).await;
        world.stripe.complete(&checkout);
        let page = world.return_page(&checkout).await;
        assert!(
            page.contains("Payment received") && !page.contains("repeats"),
            "{page}"
        );
        world.run_jobs().await;
        assert!(!world.stripe.is_renewing(&checkout));
        assert_eq!(user.paid_cents(&world).await, 1_300);
        assert!(!world.is_hosted(user.space).await);
    }
}

#[tokio::test]
async fn the_start_of_a_monthly_debit_is_listed_at_once() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    let debit = world
        .stripe
        .start_debit(&user.checkout(&world, 9, true).await.unwrap());
    world.deliver(&debit.events).await;
    assert_eq!(
        user.view(&world).await["monthly_payments"][0]["state"],
        "pending"
    );
}

#[tokio::test]
async fn an_invoice_that_a_pause_skips_is_no_failure() {
    let (mut world, user, checkout) = monthly_customer().await;
    world
        .deliver(&[world.stripe.pause_as_uncollectible(&checkout)])
        .await;
    world.run_jobs().await;

    let subscription = world
        .store()
        .subscription(&user.id())
        .await
        .unwrap()
        .unwrap();
    let renewal = &subscription.lifecycle.renewals[0];
    assert!(renewal.is_paused && !renewal.is_failing && !renewal.is_unpaid);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn without_stripe_a_monthly_payment_is_neither_called_cancelled_nor_forgotten() {
    let (mut world, user, checkout) = monthly_customer().await;
    world.remove_stripe_key().await;
    world.advance(HOUR).await;
    user.leave(&world).await;
    world.run_jobs().await;
    let text = user.last_mail(&world).text;
    assert!(
        text.contains("has not cancelled your monthly payment") && !text.contains("is cancelled"),
        "{text}"
    );

    world.run_until(90).await;
    let view = user.view(&world).await;
    assert_eq!(view["state"], "deleted");
    assert!(
        view["remarks"].to_string().contains("not cancelled yet"),
        "{view}"
    );

    world.use_stripe_key(SECRET_KEY).await;
    world.reconcile().await;
    world.run_jobs().await;
    assert!(!world.stripe.is_renewing(&checkout));
}

#[tokio::test]
async fn the_key_of_another_account_loses_no_monthly_payment() {
    let (mut world, user, checkout) = monthly_customer().await;
    world.use_stripe_key(OTHER_SECRET_KEY).await;
    let report = world.admin("POST", "reconcile", Value::Null).await;
    assert_eq!(
        report["unknown_monthly_payments"],
        json!([user.id().to_string()])
    );

    let payment = user.view(&world).await["monthly_payments"][0]["id"].take();
    let path = format!(
        "subscriptions/{}/monthly-payments/{}",
        user.id(),
        payment.as_str().unwrap()
    );
    assert_eq!(world.try_admin("DELETE", &path, Value::Null).await.0, 503);
    let view = world
        .admin("DELETE", &format!("{path}?forget=true"), Value::Null)
        .await;
    assert!(view["monthly_payments"] == json!([]) && world.stripe.is_renewing(&checkout));

    // Forgetting it by mistake does no lasting harm.
    world.use_stripe_key(SECRET_KEY).await;
    let report = world.admin("POST", "reconcile", Value::Null).await;
    assert_eq!(report["unknown_monthly_payments"], json!([]));
    assert_eq!(user.status(&world).await["renews"], true);

    let forget = format!("{path}?forget=true");
    assert_eq!(world.try_admin("DELETE", &forget, Value::Null).await.0, 409);
    assert_eq!(user.status(&world).await["renews"], true);
}

#[tokio::test]
async fn the_key_of_another_account_is_noticed_while_a_single_payment_is_recent() {
    let mut world = World::start(priced()).await;
    User::new(1).pay(&world, 5).await;
    for (key, days, is_noticed) in [
        (SECRET_KEY, 0, false),
        (OTHER_SECRET_KEY, 1, true),
        (SECRET_KEY, 0, false),
        (OTHER_SECRET_KEY, 88, true),
        (OTHER_SECRET_KEY, 1, false),
    ] {
        world.use_stripe_key(key).await;
        world.advance(days * DAY).await;
        let report = world.admin("POST", "reconcile", Value::Null).await;
        assert_eq!(
            report["lacks_payments"], is_noticed,
            "{key} after {days} days"
        );
    }
}

#[tokio::test]
async fn a_guests_sync_error_leads_support_to_the_cause() {
    let mut world = World::start(priced()).await;
    let owner = User::customer(&mut world, 5).await;
    let subscriber = User::sign_up(&mut world, 2, 5, MB).await;
    let suspension = format!("suspensions/{}", owner.account.did());
    let takedown = format!("spaces/{}/takedown", owner.space);

    for (method, path, cause) in [
        ("PUT", suspension, "its account is suspended"),
        ("POST", takedown, "is taken down"),
    ] {
        world
            .admin(method, &path, json!({ "reason": "spam" }))
            .await;
        for guest in [&subscriber, &User::new(3)] {
            let text = format!("failed (space {}) as {}", owner.space, guest.account.did());
            let path = format!("search?q={}", text.replace(' ', "+"));
            let found = world.admin("GET", &path, Value::Null).await;
            assert!(found["remarks"].to_string().contains(cause), "{found}");
        }
    }
}

#[tokio::test]
async fn the_return_page_follows_a_partial_refund_and_a_dispute() {
    for is_monthly in [false, true] {
        let world = World::start(priced()).await;
        let user = User::new(1);
        let checkout = user.checkout(&world, 10, is_monthly).await.unwrap();
        let payment = world.stripe.complete(&checkout);

        let dispute = world.stripe.dispute(&payment);
        assert!(
            world
                .return_page(&checkout)
                .await
                .contains("<h1>Payment returned")
        );
        world.stripe.reinstate(&dispute);
        world.stripe.refund(&payment, 300);
        let page = world.return_page(&checkout).await;
        assert!(page.contains("$3.00 of your payment of $10.00"), "{page}");
        assert_eq!(user.paid_cents(&world).await, 700);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_page_says_that_a_space_over_the_quota_is_deleted() {
    let mut world = World::start(free_tier()).await;
    let user = User::sign_up(&mut world, 1, 0, MB / 4).await;
    world.run_until(61).await;
    let warning = user.last_mail(&world);
    world.run_until(65).await;
    assert!(world.deleted_on(user.space).is_some());

    let page = world.page(warning.link("/host/pay")).await;
    assert!(
        page.contains("has deleted its copy of one space") && !page.contains("250"),
        "{page}"
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_member_without_a_device_pays_for_a_space_over_the_limit() {
    for (until, is_online) in [(5, true), (50, false)] {
        let mut world = World::start(free_tier()).await;
        let user = User::sign_up(&mut world, 1, 100, 6 * MB).await;
        for day in 1..=until {
            world.share(user.space).await;
            world.run_until(day).await;
        }
        assert_eq!(world.is_hosted(user.space).await, is_online);

        let by_id = world.page(&format!("/host/pay?space={}", user.space)).await;
        assert!(by_id.contains("the link in a reminder email"), "{by_id}");
        assert_eq!(
            by_id,
            world
                .page(&format!("/host/pay?space={}", User::new(2).space))
                .await
        );

        let mail = user.last_mail(&world);
        let link = mail.space_link().unwrap();
        let (_, checkout) = world.submit_payment(link, 5).await;
        world.stripe.complete(&checkout);
        let page = world.return_page(&checkout).await;
        assert_eq!(page.contains("still offline"), !is_online, "{page}");

        if let Some(rest) = quoted_dollars(&page) {
            assert!(rest + 5 <= mail.amount().unwrap() && !world.is_hosted(user.space).await);
            let (_, checkout) = world.submit_payment(link, rest).await;
            world
                .deliver(&world.stripe.complete(&checkout).events)
                .await;
        }
        world.run_jobs().await;
        assert_eq!(world.space_status(user.space).await["carrying"], true);
        assert!(world.is_hosted(user.space).await);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_page_explains_an_amount_below_the_one_that_it_asks_for() {
    let (world, user) = lapsed_customer().await;
    let (page, _) = world
        .submit_payment(user.last_mail(&world).link("/host/pay"), 7)
        .await;
    assert!(
        quoted_dollars(&page) > Some(7) && page.contains("$7 is less than"),
        "{page}"
    );
}

#[tokio::test]
async fn a_spaces_lapsed_subscription_has_no_deletion_date_while_an_account_hosts_it() {
    let mut world = World::start(free_tier()).await;
    let user = User::sign_up(&mut world, 1, 100, MB).await;
    world.share(user.space).await;
    world.run_jobs().await;
    let mail = user.last_mail(&world);
    let (_, checkout) = world.submit_payment(mail.space_link().unwrap(), 5).await;
    world
        .deliver(&world.stripe.complete(&checkout).events)
        .await;

    world.advance(DAY).await;
    world.run_jobs().await;
    let lapsed = world.list("lapsed").await;
    assert!(world.is_hosted(user.space).await);
    assert!(
        lapsed[0]["delete_at"].is_null() && lapsed[0]["notices"][0]["kept_by_others"] == true,
        "{lapsed:?}"
    );
}

#[tokio::test]
async fn earlier_downtime_does_not_change_the_price_of_time_offline() {
    let mut results = Vec::new();
    for downtime in [0, HOUR / 2, 2 * HOUR, 6 * DAY] {
        let mut world = World::start(priced()).await;
        let user = User::new(1);
        let payment = user.pay(&world, 20).await;
        user.start(&mut world, 3 * MB).await;
        world.run_jobs().await;
        world.stop_for(downtime).await;
        world.run_jobs().await;
        // The refund comes at the same time of day, on which the deletion date depends.
        world.advance(DAY + HOUR * 3 - downtime % DAY).await;

        world.deliver(&[world.stripe.refund(&payment, 2_000)]).await;
        world.run_jobs().await;
        assert!(!world.is_hosted(user.space).await, "{downtime}");
        let debt = -user.balance_cents(&world).await;
        let owed = user.view(&world).await["owed"].as_i64().unwrap() / 10_000;

        world.advance(2 * DAY).await;
        user.pay(&world, 100).await;
        world.run_jobs().await;
        assert!(world.is_hosted(user.space).await, "{downtime}");
        let charge = 10_000 - debt - user.balance_cents(&world).await;
        results.push((owed - debt, charge));
    }

    // The quote is in whole dollars, and the charge is read in whole cents.
    let (quote, charge) = results[0];
    let is_alike = |each: &(i64, i64)| (each.0 - quote).abs() < 100 && (each.1 - charge).abs() <= 1;
    assert!(charge > 10 && results.iter().all(is_alike), "{results:?}");
}

#[tokio::test]
async fn a_removal_from_a_space_that_its_owner_hosts_deletes_nothing() {
    let mut world = World::start(priced()).await;
    let owner = User::sign_up(&mut world, 1, 100, MB / 10).await;
    let member = User::sign_up(&mut world, 2, 100, MB / 10).await;
    world.set_pass(member.carry_space, owner.space, true).await;
    world.run_jobs().await;
    let readers = BTreeSet::from([(owner.account.did(), false), (member.account.did(), true)]);
    world
        .store()
        .set_readers(&owner.space, &readers)
        .await
        .unwrap();
    world.run_jobs().await;

    let view = member.view(&world).await;
    assert!(
        view["state"] == "active" && view["delete_at"].is_null(),
        "{view}"
    );
    assert_eq!(view["notices"][0]["kept_by_others"], true);
    assert!(world.list("deletion-date").await.is_empty());

    owner.leave(&world).await;
    world.run_jobs().await;
    let view = member.view(&world).await;
    assert!(
        view["state"] == "partly-offline" && view["delete_at"].is_u64(),
        "{view}"
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_account_that_left_with_a_balance_is_no_customer_and_loses_its_address() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 50).await;
    user.leave(&world).await;
    world.run_until(40).await;
    let totals = world.store().totals(&world.policy, now()).await.unwrap();
    assert!(totals.paying_accounts == 0 && user.view(&world).await["state"] == "deleted");

    for (until, addresses) in [(115, 1), (125, 0)] {
        world.run_until(until).await;
        assert_eq!(
            world.service.addresses_of(&user.id()).await.unwrap().len(),
            addresses
        );
    }
    assert_eq!(user.attach(&world).await, 200);
    assert_eq!(user.view(&world).await["state"], "active");
}
