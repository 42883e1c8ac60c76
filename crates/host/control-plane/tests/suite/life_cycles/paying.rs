//! Payments that are under way, monthly payments that pause, and the mails that end each story.
//!
//! A customer who pays five dollars on day 0 lapses on day 60, and is told that the data is kept
//! until day 91. That day has ended everywhere at noon on day 92.

use serde_json::json;

use super::deletion::lapsed_customer;
use super::money::monthly_customer;
use super::user::User;
use super::world::{DAY, HOUR, MB, World, day, free_tier, priced};

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_bank_debit_of_the_quoted_amount_keeps_the_data_although_it_settles_after_the_date() {
    let (mut world, user) = lapsed_customer().await;
    world.run_until(89).await;
    let amount = user.last_mail(&world).amount().unwrap();
    let debit = world
        .stripe
        .start_debit(&user.checkout(&world, amount, false).await.unwrap());
    world.deliver(&debit.events).await;
    world.run_until(104).await;
    world.deliver(&world.stripe.settle(&debit).events).await;
    assert!(world.deleted.is_empty() && world.is_hosted(user.space).await);
    assert_eq!(user.offline_cents(&world).await, 32 * 500 / 30);
    world.run_jobs().await;
    assert_eq!(
        user.last_mail(&world).subject,
        "Your hosting at Example has resumed"
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_bank_debit_that_began_before_the_lapse_ends_it_without_a_charge() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    world.run_until(59).await;
    let debit = world
        .stripe
        .start_debit(&user.checkout(&world, 6, false).await.unwrap());
    world.run_until(70).await;
    world.deliver(&world.stripe.settle(&debit).events).await;
    assert!(world.is_hosted(user.space).await && user.offline_cents(&world).await == 0);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn attempts_to_pay_postpone_a_deletion_for_a_bounded_time() {
    for (is_debit, deleted_on) in [(false, 95), (true, 140)] {
        let (mut world, user) = lapsed_customer().await;
        for until in 91..150 {
            world.run_until(until).await;
            if let (Ok(page), true) = (user.checkout(&world, 50, false).await, is_debit) {
                world.stripe.start_debit(&page);
            }
        }
        assert_eq!(world.deleted_on(user.space), Some(deleted_on));
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_working_monthly_payment_revives_the_balance_and_its_time_offline_is_free() {
    let mut world = World::start(priced()).await;
    let user = User::new(1);
    let checkout = user.pay_monthly(&world, 5).await;
    user.start(&mut world, MB).await;
    for until in [31, 62] {
        world.run_until(until).await;
        world.deliver(&[world.stripe.fail_renewal(&checkout)]).await;
    }
    world.run_until(63).await;
    world.deliver(&world.stripe.renew(&checkout).events).await;
    world.run_jobs().await;
    let mail = user.last_mail(&world);
    assert!(
        mail.text.contains("has not brought the data back"),
        "{mail:?}"
    );
    assert_eq!(mail.amount(), Some(5));
    world.run_until(93).await;
    world.deliver(&world.stripe.renew(&checkout).events).await;
    assert!(world.deleted.is_empty() && world.is_hosted(user.space).await);
    assert_eq!(user.balance_cents(&world).await, 500);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_small_monthly_payment_does_not_keep_any_amount_of_data() {
    let (mut world, user, checkout) = monthly_customer().await;
    world.resize(user.space, 100 * MB).await;
    for month in 1..=3 {
        world.run_until(30 * month).await;
        if world.stripe.is_renewing(&checkout) {
            world.deliver(&world.stripe.renew(&checkout).events).await;
        }
        assert!(!world.is_hosted(user.space).await);
    }
    world.run_until(115).await;
    assert!(world.deleted_on(user.space).is_some() && !world.stripe.is_renewing(&checkout));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_stated_day_lasts_until_it_has_ended_everywhere_and_the_deletion_is_reported() {
    let (mut world, user) = lapsed_customer().await;
    world.run_until(91).await;
    let warning = user.last_mail(&world);
    let page = async |world: &World| {
        let target = ("GET", warning.link("/host/pay"));
        world.request(target, &[], String::new()).await
    };
    world.advance(DAY - 1).await;
    world.run_jobs().await;
    assert!(world.deleted.is_empty() && page(&world).await.0 == 200);
    world.advance(HOUR).await;
    world.run_jobs().await;
    world.run_jobs().await;
    assert_eq!(
        user.last_mail(&world).subject,
        "Example has deleted data that it kept for you"
    );
    for status in [
        user.status(&world).await,
        world.space_status(user.space).await,
    ] {
        assert_eq!(status["deletedAt"].as_u64().map(day), Some(92));
    }
    assert!(page(&world).await.1.contains("was deleted on"));
    world.run_until(120).await;
    assert!(user.mails(&world).is_empty());
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_allowlist_pauses_the_monthly_payment_and_only_the_deletion_cancels_it() {
    let (mut world, user, checkout) = monthly_customer().await;
    let allow = async |world: &mut World, is_allowed: bool| {
        if is_allowed {
            world.policy.allowlist = None;
            world.restart().await;
        } else {
            world.exclude(user.account.did()).await;
        }
        world.run_jobs().await;
        assert!(world.stripe.is_renewing(&checkout));
        assert_eq!(world.stripe.is_paused(&checkout), !is_allowed);
    };
    allow(&mut world, false).await;
    assert!(
        user.last_mail(&world)
            .text
            .contains("monthly payment is paused")
    );
    world.run_until(10).await;
    allow(&mut world, true).await;
    assert_eq!(
        user.last_mail(&world).subject,
        "Your hosting at Example has resumed"
    );
    assert_eq!(user.status(&world).await["renews"], true);
    assert_eq!(user.balance_cents(&world).await, 500);
    allow(&mut world, false).await;
    world.run_until(45).await;
    assert!(world.deleted_on(user.space).is_some() && !world.stripe.is_renewing(&checkout));
}

#[tokio::test]
async fn a_late_event_neither_ends_nor_revives_a_monthly_payment() {
    let (mut world, user, first) = monthly_customer().await;
    let failure = world.stripe.fail_renewal(&first);
    let renewal = world.stripe.renew(&first).events;
    world.deliver(&renewal).await;
    world.deliver(&[failure]).await;
    assert_eq!(user.status(&world).await["renews"], true);
    let late = world.stripe.renew(&first).events;
    world.advance(HOUR).await;
    let second = user.pay_monthly(&world, 9).await;
    world.run_jobs().await;
    world.deliver(&late).await;
    world.run_jobs().await;
    assert!(world.stripe.is_renewing(&second));
}

#[tokio::test]
async fn a_payment_that_the_operator_has_paused_does_not_renew_and_stays_paused() {
    let (mut world, user, checkout) = monthly_customer().await;
    world.deliver(&[world.stripe.pause(&checkout)]).await;
    assert_eq!(user.status(&world).await["renews"], false);
    world.run_until(21).await;
    assert!(
        user.last_mail(&world)
            .text
            .contains("is expected to run out")
    );
    assert!(world.stripe.is_paused(&checkout));
}

#[tokio::test]
async fn a_chargeback_is_named_and_pauses_the_monthly_payment_unless_the_host_wins() {
    let mut world = World::start(priced()).await;
    let user = User::new(1);
    let checkout = user.checkout(&world, 5, true).await.unwrap();
    let payment = world.stripe.complete(&checkout);
    world.deliver(&payment.events).await;
    user.start(&mut world, MB / 10).await;
    world.run_until(10).await;
    let dispute = [world.stripe.dispute(&payment)];
    world.deliver(&dispute).await;
    world.run_jobs().await;
    let mail = user.last_mail(&world);
    assert!(
        mail.text.contains("because a payment was disputed"),
        "{mail:?}"
    );
    assert!(mail.amount() == Some(5) && world.stripe.is_paused(&checkout));
    world.deliver(&[world.stripe.reinstate(&dispute[0])]).await;
    world.run_jobs().await;
    assert!(world.is_hosted(user.space).await && !world.stripe.is_paused(&checkout));
}

#[tokio::test]
async fn a_mail_that_bounces_is_sent_again_the_next_day() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    world.inbox.set_bouncing(&user.address, true);
    world.run_until(16).await;
    world.run_jobs().await;
    assert_eq!(world.inbox.set_bouncing(&user.address, false), 1);
    world.run_until(17).await;
    assert_eq!(user.mails(&world).len(), 1);
    assert_eq!(user.status(&world).await["reminders"], true);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_address_that_bounces_for_days_gets_only_the_final_warning() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    world.inbox.set_bouncing(&user.address, true);
    world.run_until(70).await;
    assert_eq!(world.inbox.set_bouncing(&user.address, false), 6);
    assert_eq!(user.status(&world).await["reminders"], false);
    world.run_until(85).await;
    let mails = user.mails(&world);
    assert!(
        mails.len() == 1 && mails[0].subject.starts_with("Last reminder"),
        "{mails:?}"
    );
    assert_eq!(user.status(&world).await["reminders"], true);
}

#[tokio::test]
async fn the_refund_of_a_debit_that_never_settled_credits_nothing() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    let debit = world
        .stripe
        .start_debit(&user.checkout(&world, 40, false).await.unwrap());
    let refund = world.stripe.refund(&debit, 4_000);
    let cancellation = world.stripe.reinstate(&refund);
    world.deliver(&[refund, cancellation]).await;
    world.reconcile().await;
    assert_eq!(user.paid_cents(&world).await, 500);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_payment_that_was_started_before_leaving_does_not_undo_it() {
    for is_monthly in [true, false] {
        let (mut world, user, mut checkout) = monthly_customer().await;
        if !is_monthly {
            checkout = user.checkout(&world, 5, false).await.unwrap();
        }
        let debit = world.stripe.start_debit(&checkout);
        world.advance(HOUR).await;
        user.leave(&world).await;
        world.run_until(4).await;
        world.deliver(&world.stripe.settle(&debit).events).await;
        world.run_jobs().await;
        assert!(!world.is_hosted(user.space).await);
        assert!(
            user.last_mail(&world)
                .text
                .contains("added your payment to the balance")
        );
        let again = user.pay_monthly(&world, 5).await;
        world.run_jobs().await;
        assert!(world.is_hosted(user.space).await && world.stripe.is_renewing(&again));
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_monthly_payment_that_is_due_keeps_the_paid_plan_for_ten_days() {
    let mut world = World::start(free_tier()).await;
    let user = User::new(1);
    let checkout = user.pay_monthly(&world, 25).await;
    user.start(&mut world, 5_168_000).await;
    world.run_until(31).await;
    world.stripe.start_debit(&checkout);
    world.reconcile().await;
    world.run_until(36).await;
    assert_eq!(user.status(&world).await["plan"], "paid");
    assert_eq!(user.mails(&world).len(), 0);
    world.run_until(41).await;
    assert_eq!(user.status(&world).await["plan"], json!("free"));
}

#[tokio::test]
async fn the_first_mail_about_the_quota_names_the_sizes() {
    let mut world = World::start(free_tier()).await;
    let user = User::sign_up(&mut world, 1, 0, MB / 4).await;
    let text = user.last_mail(&world).text;
    let space = &user.space.to_string()[..8];
    assert!(
        text.contains("free quota is 200") && text.contains(&format!("{space}... (250")),
        "{text}"
    );
}
