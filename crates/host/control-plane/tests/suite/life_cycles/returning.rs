//! The charge for the time offline, by each way in which a retained space comes back.
//!
//! Six megabytes cost a dollar a day.

use std::collections::BTreeSet;

use minca_hosting::pass::pass_body;
use minca_record::derive::SpaceKey;
use serde_json::{Value, json};
use store::{UserAction, UserEvent};
use testkit::accounts::private_space;

use super::inbox::quoted_dollars;
use super::user::User;
use super::world::{DAY, MB, World, free_tier, now, priced};

async fn customer(dollars: u64) -> (World, User) {
    let mut world = World::start(priced()).await;
    let user = User::sign_up(&mut world, 1, dollars, 6 * MB).await;
    (world, user)
}

fn dollars(micros: &Value) -> u64 {
    micros.as_u64().unwrap() / 1_000_000
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn leaving_or_deleting_the_pass_for_a_while_costs_as_much_as_staying() {
    for way in [
        "leave",
        "delete the pass",
        "replace the carry space",
        "leave and replace",
    ] {
        let (mut world, mut user) = customer(100).await;
        for round in 1..=3 {
            let other = User::with_subscription(1, 10 + round);
            let replaced = User {
                subscription: user.subscription.clone(),
                address: user.address.clone(),
                ..other
            };
            match way {
                "delete the pass" => world.set_pass(user.carry_space, user.space, false).await,
                "replace the carry space" => assert_eq!(replaced.attach(&world).await, 200),
                _ => drop(user.leave(&world).await),
            }
            world.run_until(28 * round).await;
            if way.contains("replace") {
                user = replaced;
            }
            assert_eq!(user.attach(&world).await, 200);
            world.set_pass(user.carry_space, user.space, true).await;
            world.run_jobs().await;
            assert!(world.is_hosted(user.space).await, "{way}");
        }
        assert_eq!(user.balance_cents(&world).await, 1_600, "{way}");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_return_that_the_balance_does_not_cover_changes_no_date_and_quotes_enough() {
    for is_pass in [false, true] {
        let (mut world, user) = customer(10).await;
        let mut amounts = Vec::new();
        for until in [20, 25] {
            if is_pass {
                world.set_pass(user.carry_space, user.space, false).await;
                world.run_until(until).await;
                world.set_pass(user.carry_space, user.space, true).await;
            } else {
                user.leave(&world).await;
                world.run_until(until).await;
                let (status, text) = user.try_attach(&world).await;
                assert_eq!(status, 402);
                amounts.push(quoted_dollars(&text).unwrap());
            }
            world.run_jobs().await;
            assert!(!world.is_hosted(user.space).await);
            assert_eq!(user.balance_cents(&world).await, 1_000);
            amounts.push(dollars(&user.status(&world).await["amountDue"]));
        }
        assert_eq!(user.deletion_day(&world).await, Some(51));
        world.run_until(31).await;
        assert!(
            amounts.iter().all(|amount| *amount == amounts[0]),
            "{amounts:?}"
        );
        user.pay(&world, amounts[0]).await;
        assert!(world.is_hosted(user.space).await);
        assert_eq!(user.offline_cents(&world).await, 3_100);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_credit_that_covers_only_the_debt_leaves_the_subscription_lapsed() {
    let (mut world, user) = customer(5).await;
    world.run_until(30).await;
    let path = format!("subscriptions/{}/credits", user.id());
    world
        .admin("POST", &path, json!({ "amount": "10", "key": "a" }))
        .await;
    world.run_jobs().await;
    assert_eq!(user.status(&world).await["state"], "lapsed");
    assert_eq!(user.attach(&world).await, 402);
    let amount = user.last_mail(&world).amount().unwrap();
    world.run_until(41).await;
    user.pay(&world, amount).await;
    assert!(world.is_hosted(user.space).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_second_subscription_pays_for_the_carry_space_that_it_attaches() {
    let (mut world, user) = customer(5).await;
    user.leave(&world).await;
    world.run_until(20).await;
    let second = User {
        subscription: User::new(2).subscription,
        ..user.clone()
    };
    second.pay(&world, 5).await;
    assert_eq!(second.attach(&world).await, 402);
    second.pay(&world, 20).await;
    assert_eq!(second.attach(&world).await, 200);
    assert_eq!(user.attach(&world).await, 200);
    assert_eq!(
        [
            user.offline_cents(&world).await,
            second.offline_cents(&world).await
        ],
        [0, 2_000]
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_new_subscriber_is_charged_only_after_choosing_to_pay() {
    let (mut world, ada) = customer(100).await;
    ada.leave(&world).await;
    let bob = User::sign_up(&mut world, 2, 100, 0).await;
    world.run_until(20).await;
    let earlier = bob.checkout(&world, 50, false).await.unwrap();
    world.set_pass(bob.carry_space, ada.space, true).await;
    world.deliver(&world.stripe.complete(&earlier).events).await;
    bob.pay(&world, 5).await;
    bob.pay_monthly(&world, 50).await;
    world.run_until(30).await;
    assert!(!world.is_hosted(ada.space).await);
    assert_eq!(bob.balance_cents(&world).await, 20_500);

    let offer = &bob.status(&world).await["offer"];
    assert_eq!(offer["spaces"], json!([ada.space.to_string()]));
    let page = bob.checkout(&world, dollars(&offer["amount"]), false).await;
    let debit = world.stripe.start_debit(&page.unwrap());
    world.run_until(36).await;
    world.deliver(&world.stripe.settle(&debit).events).await;
    assert!(world.is_hosted(ada.space).await);
    assert_eq!(bob.offline_cents(&world).await, 3_200);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_accepted_offer_does_not_extend_to_a_space_that_is_joined_later() {
    let (mut world, ada) = customer(100).await;
    let small = User::sign_up(&mut world, 3, 100, 2 * MB).await;
    let bob = User::sign_up(&mut world, 2, 5, 0).await;
    for user in [&ada, &small] {
        user.leave(&world).await;
    }
    world.run_until(24).await;
    world.set_pass(bob.carry_space, small.space, true).await;
    let page = bob.checkout(&world, 50, false).await.unwrap();
    world.set_pass(bob.carry_space, ada.space, true).await;
    world.deliver(&world.stripe.complete(&page).events).await;
    world.run_jobs().await;
    assert!(world.is_hosted(small.space).await && !world.is_hosted(ada.space).await);
    assert_eq!(bob.offline_cents(&world).await, 800);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_balance_brings_back_a_new_space_whose_charge_is_at_most_the_minimum_payment() {
    for (days, is_returned) in [(5, true), (6, false)] {
        let (mut world, ada) = customer(100).await;
        ada.leave(&world).await;
        world.run_until(days).await;
        let bob = User::sign_up(&mut world, 2, 50, 0).await;
        world.set_pass(bob.carry_space, ada.space, true).await;
        world.run_jobs().await;
        assert_eq!(world.is_hosted(ada.space).await, is_returned);
        assert_eq!(bob.status(&world).await["offer"].is_null(), is_returned);
        let cents = if is_returned { 500 } else { 0 };
        assert_eq!(bob.offline_cents(&world).await, cents);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn many_small_invites_take_at_most_the_minimum_payment_in_thirty_days() {
    let mut world = World::start(priced()).await;
    let bob = User::sign_up(&mut world, 1, 100, 0).await;
    let mut strangers = Vec::new();
    for number in 2..=6 {
        strangers.push(User::sign_up(&mut world, number, 100, 3 * MB).await);
    }
    let late = strangers.pop().unwrap();
    for stranger in &strangers {
        stranger.leave(&world).await;
    }
    world.run_until(4).await;
    // Each costs two dollars. The invites arrive one by one, and payments do not renew the limit.
    for stranger in &strangers {
        world.set_pass(bob.carry_space, stranger.space, true).await;
        world.run_jobs().await;
        bob.pay(&world, 5).await;
    }
    assert_eq!(bob.offline_cents(&world).await, 400);
    let offer = bob.status(&world).await["offer"].take();
    assert_eq!(offer["spaces"].as_array().unwrap().len(), 2);

    world.run_until(29).await;
    late.leave(&world).await;
    world.run_until(33).await;
    world.set_pass(bob.carry_space, late.space, true).await;
    world.run_jobs().await;
    assert!(!world.is_hosted(late.space).await);
    world.run_until(35).await;
    assert!(world.is_hosted(late.space).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_charge_for_a_subscribers_own_spaces_does_not_count_against_new_ones() {
    let (mut world, bob) = customer(100).await;
    let ada = User::sign_up(&mut world, 2, 100, MB).await;
    ada.leave(&world).await;
    world.set_pass(bob.carry_space, bob.space, false).await;
    world.run_until(24).await;
    for space in [bob.space, ada.space] {
        world.set_pass(bob.carry_space, space, true).await;
    }
    world.run_jobs().await;
    assert!(world.is_hosted(bob.space).await && world.is_hosted(ada.space).await);
    assert_eq!(bob.offline_cents(&world).await, 2_800);
}

/// The same account and subscription, with the carry space `number` attached.
async fn replace_carry_space(world: &World, user: &User, account: u64, number: u64) -> User {
    let replaced = User {
        subscription: user.subscription.clone(),
        ..User::with_subscription(account, number)
    };
    assert_eq!(replaced.attach(world).await, 200);
    replaced
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_space_that_was_hosted_through_a_replaced_carry_space_is_not_new() {
    for way in [
        "another member replaces hers later",
        "another member still hosts it",
        "a restore follows",
        "a second subscription asks for it",
    ] {
        let (mut world, ada) = customer(100).await;
        let bob = User::sign_up(&mut world, 2, 100, 0).await;
        world.set_pass(bob.carry_space, ada.space, true).await;
        if way != "another member still hosts it" {
            ada.leave(&world).await;
        }
        let mut bob = replace_carry_space(&world, &bob, 2, 8).await;
        match way {
            "another member replaces hers later" => {
                replace_carry_space(&world, &ada, 1, 9).await;
            }
            "another member still hosts it" => drop(ada.leave(&world).await),
            "a restore follows" => world.restore().await,
            _ => {
                bob = User::with_subscription(2, 7);
                bob.pay(&world, 100).await;
                assert_eq!(bob.attach(&world).await, 200);
            }
        }
        world.run_until(20).await;
        world.set_pass(bob.carry_space, ada.space, true).await;
        world.run_jobs().await;
        assert!(world.is_hosted(ada.space).await, "{way}");
        assert_eq!(bob.offline_cents(&world).await, 2_000, "{way}");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_shared_space_is_not_new_to_a_subscriber_who_left_the_host_while_another_hosted_it() {
    for (deletes_pass, other_leaves_on, is_restored) in [
        (true, 1, false),
        (true, 1, true),
        // By then the host has detached Bob's carry space.
        (true, 40, false),
        (false, 40, false),
    ] {
        let case = format!("{deletes_pass} {other_leaves_on} {is_restored}");
        let (mut world, ada) = customer(100).await;
        let bob = User::sign_up(&mut world, 2, 100, 0).await;
        world.set_pass(bob.carry_space, ada.space, true).await;
        world.run_jobs().await;
        if deletes_pass {
            world.set_pass(bob.carry_space, ada.space, false).await;
            world.run_jobs().await;
        }
        bob.leave(&world).await;
        world.run_until(other_leaves_on).await;
        ada.leave(&world).await;
        world.run_jobs().await;
        if is_restored {
            world.restore().await;
        }
        world.run_until(other_leaves_on + 20).await;
        let bob = replace_carry_space(&world, &bob, 2, 8).await;
        world.set_pass(bob.carry_space, ada.space, true).await;
        world.run_jobs().await;
        assert!(world.is_hosted(ada.space).await, "{case}");
        assert_eq!(bob.offline_cents(&world).await, 2_000, "{case}");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_strangers_second_invite_does_not_drain_a_subscriber_who_left_the_space() {
    for leaves_host_later in [false, true] {
        let mut world = World::start(priced()).await;
        let stranger = User::sign_up(&mut world, 1, 100, 0).await;
        let mut bob = User::sign_up(&mut world, 2, 100, 0).await;
        for is_present in [true, false] {
            world
                .set_pass(bob.carry_space, stranger.space, is_present)
                .await;
            world.run_jobs().await;
        }
        world.resize(stranger.space, 6 * MB).await;
        stranger.leave(&world).await;
        world.run_until(20).await;
        if leaves_host_later {
            bob.leave(&world).await;
            bob = replace_carry_space(&world, &bob, 2, 8).await;
        }
        world.set_pass(bob.carry_space, stranger.space, true).await;
        world.run_jobs().await;
        assert!(bob.status(&world).await["offer"].is_object());
        assert_eq!(bob.offline_cents(&world).await, 0);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn deleting_a_pass_that_only_waited_does_not_make_its_space_the_subscribers_own() {
    let (mut world, stranger) = customer(100).await;
    let bob = User::sign_up(&mut world, 2, 100, 0).await;
    stranger.leave(&world).await;
    world.run_until(20).await;
    for is_present in [true, false] {
        world
            .set_pass(bob.carry_space, stranger.space, is_present)
            .await;
        world.run_jobs().await;
    }
    bob.leave(&world).await;
    let bob = replace_carry_space(&world, &bob, 2, 8).await;
    world.set_pass(bob.carry_space, stranger.space, true).await;
    world.run_jobs().await;
    assert!(bob.status(&world).await["offer"].is_object());
    assert_eq!(bob.offline_cents(&world).await, 0);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_space_that_the_quota_withheld_is_not_new_after_its_notice_has_come_due() {
    let mut world = World::start(free_tier()).await;
    let ada = User::sign_up(&mut world, 1, 500, 6 * MB + MB / 5).await;
    let bob = User::sign_up(&mut world, 2, 0, 0).await;
    world.set_pass(bob.carry_space, ada.space, true).await;
    world.run_until(70).await;
    ada.leave(&world).await;
    world.run_until(80).await;
    assert!(bob.status(&world).await["offer"].is_null());
    bob.pay_monthly(&world, 50).await;
    assert!(world.is_hosted(ada.space).await);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_strangers_space_stays_new_whoever_replaces_a_carry_space() {
    for is_by_stranger in [false, true] {
        let (mut world, stranger) = customer(100).await;
        let mut bob = User::sign_up(&mut world, 2, 100, 0).await;
        if is_by_stranger {
            // The stranger's subscription then names Bob's account, by an invite that Bob has
            // shared.
            let stranger = replace_carry_space(&world, &stranger, 1, 8).await;
            replace_carry_space(&world, &stranger, 2, 9).await;
            world.run_until(20).await;
        } else {
            stranger.leave(&world).await;
            world.run_until(20).await;
            world.set_pass(bob.carry_space, stranger.space, true).await;
            bob = replace_carry_space(&world, &bob, 2, 9).await;
        }
        world.set_pass(bob.carry_space, stranger.space, true).await;
        world.run_jobs().await;
        assert!(bob.status(&world).await["offer"].is_object());
        assert_eq!(bob.offline_cents(&world).await, 0, "{is_by_stranger}");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_shared_space_that_others_have_left_does_not_keep_an_account_from_returning() {
    for (policy, is_replaced) in [(priced(), false), (priced(), true), (free_tier(), true)] {
        let mut world = World::start(policy.clone()).await;
        let ada = User::sign_up(&mut world, 1, 100, 1).await;
        let dollars = if policy.free_tier.is_some() { 0 } else { 5 };
        let mut bob = User::sign_up(&mut world, 2, dollars, MB / 10).await;
        world.set_pass(bob.carry_space, ada.space, true).await;
        bob.leave(&world).await;
        world.run_until(1).await;
        world.resize(ada.space, 6 * MB).await;
        ada.leave(&world).await;
        world.run_until(20).await;
        if is_replaced {
            bob = User {
                subscription: bob.subscription,
                ..User::with_subscription(2, 9)
            };
        }
        assert_eq!(bob.attach(&world).await, 200);
        for space in [bob.space, ada.space] {
            world.set_pass(bob.carry_space, space, true).await;
        }
        world.run_jobs().await;
        assert!(world.is_hosted(bob.space).await && !world.is_hosted(ada.space).await);
        assert!(bob.status(&world).await["amountDue"].is_u64());
        world.run_until(36).await;
        assert_eq!(
            (world.deleted_on(bob.space), world.deleted_on(ada.space)),
            (None, Some(33))
        );
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_new_carry_space_gives_unpaid_data_no_new_date_and_pays_only_for_its_own_passes() {
    for dollars in [0, 100] {
        let mut world = World::start(free_tier()).await;
        let user = User::sign_up(&mut world, 1, dollars, 6 * MB).await;
        user.leave(&world).await;
        let date = user.deletion_day(&world).await;
        world.run_until(if dollars == 0 { 40 } else { 20 }).await;
        let user = User {
            subscription: user.subscription,
            ..User::with_subscription(1, 9)
        };
        assert_eq!(user.attach(&world).await, 200);
        if dollars == 0 {
            world.set_pass(user.carry_space, user.space, true).await;
            world.run_jobs().await;
            assert_eq!(user.deletion_day(&world).await, date);
        }
        assert!(!world.is_hosted(user.space).await && user.offline_cents(&world).await == 0);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_new_subscriber_who_does_not_pay_hosts_the_space_once_it_is_deleted() {
    let (mut world, ada) = customer(100).await;
    ada.leave(&world).await;
    let bob = User::sign_up(&mut world, 2, 100, 0).await;
    world.run_until(20).await;
    world.set_pass(bob.carry_space, ada.space, true).await;
    world.run_until(34).await;
    assert_eq!(world.deleted_on(ada.space), Some(32));
    assert!(world.is_hosted(ada.space).await && bob.offline_cents(&world).await == 0);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_free_account_pays_nothing_within_its_quota_and_only_the_excess_beyond_it() {
    let mut world = World::start(free_tier()).await;
    let small = User::sign_up(&mut world, 1, 0, MB / 5).await;
    let large = User::sign_up(&mut world, 2, 0, 6 * MB + MB / 5).await;
    small.leave(&world).await;
    world.run_until(20).await;
    assert_eq!(small.attach(&world).await, 200);
    world.set_pass(small.carry_space, small.space, false).await;
    world.run_until(45).await;
    world.set_pass(small.carry_space, small.space, true).await;
    large.pay(&world, 5).await;
    world.run_until(50).await;
    assert!(world.is_hosted(small.space).await && !world.is_hosted(large.space).await);
    assert_eq!(small.balance_cents(&world).await, 0);
    assert_eq!(
        large.balance_cents(&world).await,
        500,
        "offline data is not metered"
    );
    large
        .pay(&world, large.last_mail(&world).amount().unwrap())
        .await;
    assert!(world.is_hosted(large.space).await);
    assert_eq!(large.offline_cents(&world).await, 2_000);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_quote_during_a_quota_notice_suffices_during_the_notice_and_after_it() {
    for (bytes, pays_on) in [(5 * MB, 20), (5 * MB, 55), (3 * MB, 55)] {
        let mut world = World::start(free_tier()).await;
        let user = User::sign_up(&mut world, 1, 0, bytes).await;
        world.run_until(1).await;
        user.leave(&world).await;
        world.run_until(10).await;
        let quoted = dollars(&user.status(&world).await["amountDue"]);
        world.run_until(pays_on).await;
        user.pay(&world, quoted).await;
        assert!(world.is_hosted(user.space).await, "{bytes}, {pays_on}");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_payment_does_not_make_a_free_return_cost_money() {
    for has_raised_quota in [false, true] {
        let mut world = World::start(free_tier()).await;
        let user = User::sign_up(&mut world, 1, 0, MB / 10).await;
        if has_raised_quota {
            let path = format!("subscriptions/{}/quota", user.id());
            world.admin("PUT", &path, json!({ "bytes": 3 * MB })).await;
        }
        world.resize(user.space, 3 * MB).await;
        world.run_until(1).await;
        user.leave(&world).await;
        world.run_until(20).await;
        user.pay(&world, 5).await;
        assert!(world.is_hosted(user.space).await, "{has_raised_quota}");
        assert_eq!(user.offline_cents(&world).await, 0);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn time_offline_that_the_operator_caused_is_not_charged() {
    for cause in ["suspension", "allowlist", "outage", "two outages"] {
        let (mut world, user) = customer(50).await;
        user.leave(&world).await;
        let path = format!("suspensions/{}", user.account.did());
        match cause {
            "suspension" => drop(world.admin("PUT", &path, Value::Null).await),
            "allowlist" => world.exclude(user.account.did()).await,
            "outage" => world.stop_for(20 * DAY).await,
            _ => {
                world.stop_for(10 * DAY).await;
                world.run_jobs().await;
                world.stop_for(10 * DAY).await;
            }
        }
        world.restart().await;
        world.run_until(20).await;
        if cause == "suspension" {
            world.admin("DELETE", &path, Value::Null).await;
        }
        world.policy.allowlist = None;
        world.restart().await;
        world.run_until(23).await;
        assert_eq!(user.attach(&world).await, 200);
        assert_eq!(user.offline_cents(&world).await, 300, "{cause}");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_shared_space_that_starts_paying_for_itself_pays_for_its_time_offline() {
    let mut world = World::start(free_tier()).await;
    let mut user = User::new(1);
    let constitution = private_space(&[user.account.did()], &SpaceKey::new([1; 32]));
    user.space = constitution.id();
    user.pay(&world, 100).await;
    user.start(&mut world, 6 * MB).await;

    let writers = [1, 2].map(|number| UserEvent {
        space: user.space,
        hash: [number; 16],
        action: UserAction::Write,
    });
    for until in 1..=50 {
        world
            .store()
            .record_users(&writers, 99, now())
            .await
            .unwrap();
        world.service.review_shared_spaces().await.unwrap();
        world.run_until(until).await;
    }

    let call = async |method, resource, body: String| {
        let path = format!("/host/spaces/{}/{resource}", user.space);
        world.request((method, &path), &[], body).await
    };
    let pay = async |amount: u64| {
        let body = json!({ "amount": amount.to_string(), "method": "checkout" });
        let page: Value =
            serde_json::from_str(&call("POST", "pay", body.to_string()).await.1).unwrap();
        let payment = world.stripe.complete(page["checkout"].as_str().unwrap());
        world.deliver(&payment.events).await;
    };
    let pass = format!(
        r#"{{"pass":{}}}"#,
        billing::subscription::JsonText::from(&minca_record::json::Value::from(pass_body(
            &constitution,
            None
        )))
        .as_str()
    );

    let quoted = user.last_mail(&world).amount().unwrap();
    pay(5).await;
    let (status, text) = call("PUT", "pass", pass.clone()).await;
    assert_eq!((status, quoted_dollars(&text)), (402, Some(quoted - 5)));

    pay(quoted - 5).await;
    assert_eq!(call("PUT", "pass", pass).await.0, 200);
    assert!(world.is_hosted(user.space).await);
    assert_eq!(
        dollars(&world.space_status(user.space).await["balance"]),
        quoted - 20
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_viewer_whom_a_key_change_locks_out_stops_paying_until_it_has_the_new_key() {
    let mut world = World::start(priced()).await;
    let [old, new] = [1, 2].map(|seed| SpaceKey::new([seed; 32]).read_key().did());
    world.reader_key = Some(old);
    let ada = User::sign_up(&mut world, 1, 500, 1).await;
    let bob = User::sign_up(&mut world, 2, 5, 0).await;
    world.set_pass(bob.carry_space, ada.space, true).await;
    let readers = BTreeSet::from([(old, true), (ada.account.did(), false)]);
    world
        .store()
        .set_readers(&ada.space, &readers)
        .await
        .unwrap();
    world.resize(ada.space, 6 * MB).await;
    world.run_until(10).await;
    assert!(
        world.is_hosted(ada.space).await,
        "a member's old key does not matter"
    );
    assert_eq!(bob.balance_cents(&world).await, 500);
    assert!(
        bob.last_mail(&world)
            .text
            .contains(&ada.space.to_string()[..8])
    );
    world.reader_key = Some(new);
    world.set_pass(bob.carry_space, ada.space, true).await;
    world.run_until(12).await;
    assert_eq!(bob.balance_cents(&world).await, 300);
}
