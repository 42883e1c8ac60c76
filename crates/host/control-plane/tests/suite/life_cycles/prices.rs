//! A lower price applies after a day. A rise is announced after a day, and applies 30 days later.

use control_plane::wording::FormatNumber;
use minca_hosting::billing::Money;
use serde_json::Value;

use super::user::User;
use super::world::{DAY, HOUR, MB, START, World, day, free_tier, now, priced};

/// Restarts the host with this price for a megabyte, and runs its jobs.
pub(super) async fn set_price(world: &mut World, dollars: i64) {
    world.policy.pricing.as_mut().unwrap().per_gb = Money::from_cents(dollars * 100_000);
    world.restart().await;
    world.run_jobs().await;
}

async fn description(world: &World) -> Value {
    serde_json::from_str(&world.page("/.well-known/minca-host").await).unwrap()
}

/// Asserts that the description and the ledger of `user`, who stores a megabyte, have this price.
pub(super) async fn assert_price(world: &World, user: &User, dollars: i64) {
    assert_eq!(
        description(world).await["fund"]["perGb"],
        (dollars * 1_000).to_string()
    );
    let ledger = world.store().ledger_state(&user.id()).await.unwrap();
    assert_eq!(ledger.terms().monthly_rate.cents(), dollars * 100);
}

pub(super) async fn overview(world: &World) -> String {
    let cookie = world.log_in().await;
    let headers = [("cookie", &*cookie)];
    world
        .request(("GET", "/console"), &headers, String::new())
        .await
        .1
}

/// Runs the jobs on `day`, and on no day before.
pub(super) async fn skip_to(world: &mut World, day: u64) {
    world.advance(START + day * DAY - now()).await;
    world.run_jobs().await;
}

/// Sets the retention clock back by `days`, and keeps it from catching up for as long.
async fn delay_retention_clock(world: &mut World, days: u64) {
    let lag = days * DAY;
    let changes = format!("trusted = trusted - {lag}, period_end = uptime + {lag}");
    let sql = format!("UPDATE retention_clock SET {changes}");
    world.execute(&sql).await;
}

#[tokio::test]
async fn a_rise_is_mailed_once_after_a_day_and_applies_after_31_days() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 100).await;
    set_price(&mut world, 15).await;

    let date = (START + 31 * DAY).long_date();
    let rise = format!("From {date}, storage costs $15000 per GB for 30 days.");
    assert!(overview(&world).await.contains(&rise));
    assert!(!world.home_page().await.contains(&rise) && user.mails(&world).is_empty());

    skip_to(&mut world, 1).await;
    let [mail] = user.mails(&world).try_into().unwrap();
    assert_eq!(
        mail.subject,
        format!("Your hosting at Example changes on {date}")
    );
    assert!(
        mail.text.contains(&rise) && mail.text.contains("$15.00 instead of $5.00"),
        "{mail:?}"
    );
    assert!(mail.text.contains("The balance is $99.83") && mail.own_link().is_some());
    assert!(world.home_page().await.contains(&rise));
    let status = user.status(&world).await;
    let paid_until = status["paidUntil"].clone();
    assert_eq!(status["rise"]["at"], START + 31 * DAY);
    world.stripe.take_requests();
    let newcomer = User::sign_up(&mut world, 2, 100, MB).await;
    assert!(world.stripe.take_requests()[0].params["custom_text[submit][message]"].contains(&rise));
    assert!(newcomer.last_mail(&world).text.contains(&rise));

    world.restore().await;
    skip_to(&mut world, 30).await;
    assert_eq!(user.status(&world).await["paidUntil"], paid_until);
    for user in [&user, &newcomer] {
        assert_price(&world, user, 5).await;
    }

    skip_to(&mut world, 31).await;
    assert_price(&world, &user, 15).await;
    assert!(!overview(&world).await.contains(&rise) && user.mails(&world).is_empty());
    let drift = user.status(&world).await["paidUntil"].as_u64().unwrap();
    assert!(drift.abs_diff(paid_until.as_u64().unwrap()) <= 1);
}

#[tokio::test]
async fn a_lower_price_waits_a_day_and_every_change_is_audited() {
    let mut world = World::start(free_tier()).await;
    let user = User::customer(&mut world, 100).await;
    let per_gb = async |world: &World| description(world).await["fund"]["perGb"].take();
    set_price(&mut world, 6).await;
    skip_to(&mut world, 1).await;
    user.mails(&world);

    // A typing error neither applies, nor withdraws the rise. A raised limit does not wait for it.
    world.policy.free_tier.as_mut().unwrap().account_bytes = MB / 4;
    set_price(&mut world, 1).await;
    world.advance(23 * HOUR).await;
    world.run_jobs().await;
    assert_eq!(per_gb(&world).await, "5000");
    assert_eq!(description(&world).await["limits"]["accountBytes"], MB / 4);
    assert!(overview(&world).await.contains("undo this unnoticed"));
    set_price(&mut world, 6).await;
    skip_to(&mut world, 31).await;
    assert!(per_gb(&world).await == "6000" && user.mails(&world).is_empty());

    set_price(&mut world, 2).await;
    skip_to(&mut world, 32).await;
    assert_eq!(per_gb(&world).await, "2000");

    let audit = world.admin("GET", "audit", Value::Null).await.to_string();
    for text in [
        "in force: $6000 per GB",
        "in force: $2000 per GB",
        ": $1000 per GB",
        "proposed for",
        "announced for",
    ] {
        assert!(audit.contains(text), "no {text:?} in {audit}");
    }
}

#[tokio::test]
async fn the_text_for_a_price_waits_for_that_price() {
    let mut world = World::start(priced()).await;
    User::customer(&mut world, 100).await;
    world.price_text = "Three coffees".to_owned();
    set_price(&mut world, 15).await;
    for (day, is_shown) in [(1, false), (31, true)] {
        skip_to(&mut world, day).await;
        assert_eq!(
            description(&world).await["price"] == "Three coffees",
            is_shown
        );
        assert_eq!(world.home_page().await.contains("Three coffees"), is_shown);
    }
}

#[tokio::test]
async fn estimates_allow_for_a_rise_and_a_monthly_payer_hears_of_a_shortfall() {
    let mut world = World::start(free_tier()).await;
    let monthly = User::sign_up(&mut world, 1, 50, MB).await;
    monthly.pay_monthly(&world, 5).await;
    // Its size has changed without changing its rate, which is zero.
    let small = User::sign_up(&mut world, 2, 5, MB / 6).await;
    world.policy.free_tier = None;
    set_price(&mut world, 30).await;
    skip_to(&mut world, 1).await;
    let mail = monthly.last_mail(&world);
    assert!(
        mail.text
            .contains("$5 keeps its amount, and will be too small"),
        "{mail:?}"
    );

    let page = world
        .page(small.last_mail(&world).own_link().unwrap())
        .await;
    let date = (START + 91 * DAY).long_date();
    assert!(
        page.contains(&format!(
            "If you pay $5, the balance lasts about 3 months, until {date}"
        )),
        "{page}"
    );
    let rise_date = (START + 31 * DAY).long_date();
    let cost = format!("Nothing at this size. From {rise_date}: $5.00 for 30 days");
    assert!(page.contains(&cost), "{page}");
}

#[tokio::test]
async fn a_rise_that_is_late_or_withdrawn_ends_nothing_and_keeps_the_date_steady() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 10).await;
    set_price(&mut world, 50).await;
    skip_to(&mut world, 1).await;
    let paid_until = user.status(&world).await["paidUntil"].as_u64().unwrap();
    assert_eq!(day(paid_until), 34);

    // The retention clock falls behind, which postpones the rise.
    for today in [30, 32, 33, 36, 41] {
        world.advance(START + today * DAY - now()).await;
        if today == 30 {
            delay_retention_clock(&mut world, 12).await;
        }
        world.run_jobs().await;
        let status = user.status(&world).await;
        assert!(world.is_hosted(user.space).await && status["state"] == "active");
        let stated = status["paidUntil"].as_u64().unwrap();
        assert!(
            stated > now() && (today > 33 || stated == paid_until),
            "day {today}"
        );
    }
    assert_price(&world, &user, 5).await;

    set_price(&mut world, 5).await;
    let status = user.status(&world).await;
    assert_eq!(status["paidUntil"], START + 60 * DAY);
    assert!(status["notices"].is_null() && status["rise"].is_null());
}

#[tokio::test]
async fn a_typing_error_that_is_undone_within_a_day_changes_nothing() {
    let mut world = World::start(priced()).await;
    // Without a subscription, there is nobody to tell.
    set_price(&mut world, 6).await;
    let user = User::customer(&mut world, 100).await;
    let mistype = async |world: &mut World, dollars| {
        set_price(world, 100 * dollars).await;
        world.advance(23 * HOUR).await;
        world.run_jobs().await;
        set_price(world, dollars).await;
    };

    mistype(&mut world, 6).await;
    skip_to(&mut world, 40).await;
    assert!(user.mails(&world).is_empty());
    assert_price(&world, &user, 6).await;

    // Nor does it move a rise that is announced.
    set_price(&mut world, 7).await;
    skip_to(&mut world, 41).await;
    mistype(&mut world, 7).await;
    skip_to(&mut world, 71).await;
    assert_eq!(user.mails(&world).len(), 1);
    assert_price(&world, &user, 7).await;
}

#[tokio::test]
async fn neither_a_wrong_clock_nor_an_outage_nor_a_start_without_a_price_shortens_the_notice() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 500).await;
    world.policy.pricing = None;
    world.restart().await;
    world.run_jobs().await;

    world.policy = priced();
    world.set_clock_error(400 * DAY.cast_signed());
    set_price(&mut world, 15).await;
    world.set_clock_error(0);
    world.run_jobs().await;
    assert!(
        overview(&world)
            .await
            .contains(&(START + 31 * DAY).long_date())
    );

    // No job runs for longer than the notice.
    user.mails(&world);
    skip_to(&mut world, 40).await;
    assert!(
        user.last_mail(&world)
            .subject
            .ends_with(&(START + 70 * DAY).long_date())
    );
    world.set_clock_error(60 * DAY.cast_signed());
    world.review().await;
    world.set_clock_error(0);
    skip_to(&mut world, 69).await;
    assert_price(&world, &user, 5).await;
    skip_to(&mut world, 70).await;
    assert_price(&world, &user, 15).await;
}

#[tokio::test]
async fn a_smaller_free_tier_is_mailed_to_those_beyond_it_and_its_end_to_all() {
    let mut world = World::start(free_tier()).await;
    let small = User::sign_up(&mut world, 1, 0, MB / 20).await;
    let large = User::sign_up(&mut world, 2, 0, MB / 6).await;
    world.policy.free_tier.as_mut().unwrap().account_bytes = MB / 10;
    set_price(&mut world, 5).await;
    skip_to(&mut world, 1).await;
    assert!(
        large
            .last_mail(&world)
            .text
            .contains("an account stores 100 kB for free")
    );
    assert!(small.mails(&world).is_empty());
    assert_eq!(description(&world).await["limits"]["accountBytes"], MB / 5);
    skip_to(&mut world, 31).await;
    assert_eq!(large.status(&world).await["quota"], MB / 10);

    world.policy.free_tier = None;
    set_price(&mut world, 5).await;
    skip_to(&mut world, 32).await;
    assert!(
        small
            .last_mail(&world)
            .text
            .contains("there is no free tier")
    );
    for (day, state) in [
        (61, "active"),
        (62, "active"),
        (63, "grace"),
        (91, "grace"),
        (93, "lapsed"),
    ] {
        skip_to(&mut world, day).await;
        assert_eq!(small.status(&world).await["state"], state, "day {day}");
        assert_eq!(world.is_hosted(small.space).await, state != "lapsed");
    }
}

#[tokio::test]
async fn a_shorter_grace_period_spares_an_overdraft_that_has_begun() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    skip_to(&mut world, 35).await;
    world.policy.grace_seconds = DAY;
    set_price(&mut world, 5).await;
    skip_to(&mut world, 36).await;
    assert!(
        user.last_mail(&world)
            .text
            .contains("outlasts the paid time by at most 1 day")
    );
    skip_to(&mut world, 59).await;
    assert!(world.is_hosted(user.space).await);
}

#[tokio::test]
async fn a_shorter_retention_is_announced_like_a_rise() {
    let mut world = World::start(priced()).await;
    let early = User::sign_up(&mut world, 1, 100, MB).await;
    let late = User::sign_up(&mut world, 2, 100, MB).await;
    world.policy.retention_days = 3;
    set_price(&mut world, 5).await;
    skip_to(&mut world, 1).await;
    let mail = late.last_mail(&world);
    assert!(mail.text.contains("data is kept for 3 days"), "{mail:?}");

    for (user, today, kept) in [(&early, 30, 31), (&late, 31, 4)] {
        skip_to(&mut world, today).await;
        user.leave(&world).await;
        assert_eq!(user.deletion_day(&world).await, Some(today + kept));
    }
}

#[tokio::test]
async fn an_amount_that_was_quoted_before_a_rise_stays_sufficient() {
    let mut policy = priced();
    policy.retention_days = 60;
    let mut world = World::start(policy).await;
    let user = User::customer(&mut world, 5).await;
    for day in [30, 61] {
        skip_to(&mut world, day).await;
    }
    let dollars = user.last_mail(&world).amount().unwrap();

    world.policy.pricing.as_mut().unwrap().min_payment = Money::from_cents(10_000);
    set_price(&mut world, 500).await;
    for day in [62, 92, 110] {
        skip_to(&mut world, day).await;
        let quote = user.status(&world).await["amountDue"].as_u64();
        assert_eq!(quote, Some(dollars * 1_000_000), "day {day}");
    }
    assert_eq!(description(&world).await["fund"]["perGb"], "500000");
    user.pay(&world, dollars).await;
    world.review().await;
    assert!(world.is_hosted(user.space).await);
}

#[tokio::test]
async fn nothing_is_quoted_while_granted_time_waits_for_the_retention_clock() {
    let mut world = World::start(priced()).await;
    let user = User::new(1);
    let path = format!("subscriptions/{}/paid-until", user.id());
    let until = serde_json::json!({ "paid_until": START + DAY });
    world.admin("PUT", &path, until).await;
    user.start(&mut world, 4 * MB).await;

    world.advance(32 * DAY).await;
    delay_retention_clock(&mut world, 5).await;
    world.run_jobs().await;
    assert!(world.is_hosted(user.space).await);
    assert!(user.status(&world).await["amountDue"].is_null());
}
