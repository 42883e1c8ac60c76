//! Random life cycles under a change of the host's terms. Each reads every date and quote that it
//! is given, lets only time pass, and checks that they come true.
//!
//! `LIFE_CYCLES` sets their number, and `FIRST_SEED` the first host's seed.

use std::collections::BTreeMap;

use minca_hosting::billing::Money;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use super::approval::{allow_paying, turn_on_approval};
use super::closing_down::close;
use super::inbox::dates_after;
use super::model::setting;
use super::prices::skip_to;
use super::user::User;
use super::world::{DAY, MB, World, day, free_tier, now, priced};

const USERS_PER_HOST: u64 = 4;

/// For how many days time passes after the change.
const QUIET_DAYS: u64 = 130;

/// The changes of the terms. Each seed has one.
const CHANGES: [&str; 7] = [
    "rise",
    "end of the free tier",
    "closing",
    "smaller free tier",
    "shorter grace",
    "withdrawn closing",
    "approval",
];

/// What a date predicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// The balance is used up, or the host has closed.
    PaidTimeEnds,
    Offline,
    Deletion,
}

/// The words that precede each kind of date in a mail or on a page.
const PHRASES: [(&str, Event); 6] = [
    ("expected to run out on ", Event::PaidTimeEnds),
    ("Hosting ends on ", Event::Offline),
    ("largest spaces ends on ", Event::Offline),
    ("expected to end on ", Event::Offline),
    ("expected to go offline on ", Event::Offline),
    ("is kept until ", Event::Deletion),
];

struct Life {
    user: User,
    /// Each predicted day, with where it was read.
    stated: BTreeMap<(Event, u64), String>,
    /// The day on which each event was first seen.
    happened: BTreeMap<Event, u64>,
    /// The first amount that was quoted, and the deletion date until which it must suffice.
    quote: Option<(u64, u64)>,
    /// Whether the subscriber pays that amount on its last day.
    returns: bool,
    has_returned: bool,
}

impl Life {
    fn state(&mut self, event: Event, at: u64, source: &str) {
        if at > now() {
            let source = format!("{source} on day {}", day(now()));
            self.stated.entry((event, day(at))).or_insert(source);
        }
    }

    fn read_text(&mut self, text: &str, source: &str) {
        for (phrase, event) in PHRASES {
            for at in dates_after(text, phrase) {
                self.state(event, at, source);
            }
        }
    }

    async fn read(&mut self, world: &World) {
        for mail in self.user.mails(world) {
            self.read_text(&mail.text, &mail.subject);
            if let Some(link) = mail.own_link() {
                self.read_text(&world.page(link).await, "the payment page");
            }
        }

        let status = self.user.status(world).await;
        if status["state"] == "none" {
            return;
        }
        let view = self.user.view(world).await;
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        if status["state"] == "active" && view["state"] == "active" {
            let paid_until = number(&status["lastsUntil"]).max(number(&status["paidUntil"]));
            self.state(Event::PaidTimeEnds, paid_until, "the status");
            self.state(Event::PaidTimeEnds, number(&view["paid_until"]), "the list");
        }
        self.state(
            Event::Offline,
            number(&status["rise"]["endsAt"]),
            "the rise",
        );
        self.state(Event::Offline, number(&view["offline_at"]), "the list");
        self.state(Event::Deletion, number(&view["delete_at"]), "the list");
        for notice in status["notices"].as_array().into_iter().flatten() {
            self.state(Event::Offline, number(&notice["endsAt"]), "a notice");
            self.state(Event::Deletion, number(&notice["deleteAt"]), "a notice");
        }

        let quote = status["amountDue"]
            .as_u64()
            .zip(status["deleteAt"].as_u64());
        self.quote = self.quote.or(quote);
    }

    async fn observe(&mut self, world: &World) {
        let ledger = world.store().ledger_state(&self.user.id()).await.unwrap();
        let is_paid = match world.service.policy().closing.date() {
            Some(date) => now() <= date,
            None => ledger.balance().amount(now()) > Money::ZERO,
        };
        for (event, has_happened) in [
            (Event::PaidTimeEnds, !is_paid),
            (Event::Offline, !world.is_hosted(self.user.space).await),
            (Event::Deletion, world.deleted_on(self.user.space).is_some()),
        ] {
            if has_happened {
                self.happened.entry(event).or_insert(day(now()));
            }
        }
    }

    /// Pays the first quote on its last day.
    async fn pay_quote(&mut self, world: &World, context: &str) {
        let is_due = |(_, last): &(u64, u64)| self.returns && day(*last) == day(now());
        if let Some((micros, _)) = self.quote.filter(is_due) {
            self.user.pay(world, micros / 1_000_000).await;
            world.review().await;
            let is_back = world.is_hosted(self.user.space).await;
            assert!(is_back, "the quote {micros} did not suffice: {context}");
            self.has_returned = true;
        }
    }

    /// Checks the dates up to `today`, and returns how many there were.
    fn check(&self, today: u64, context: &str) -> usize {
        let due = self
            .stated
            .iter()
            .filter(|((event, stated), _)| stated + 1 < today || self.happened.contains_key(event));
        let due: Vec<_> = due.collect();
        for ((event, stated), source) in &due {
            let happened = self.happened.get(event);
            let is_true = match event {
                Event::Deletion => happened.is_none_or(|day| day > stated),
                _ => happened.is_some_and(|day| day.abs_diff(*stated) <= 1),
            };
            assert!(
                is_true,
                "{event:?} was stated for day {stated} by {source}, but happened on {happened:?}: \
                 user {}, {context}",
                self.user.number
            );
        }

        let was_announced = self
            .stated
            .keys()
            .any(|(event, _)| *event == Event::Offline);
        let is_surprise = self
            .happened
            .get(&Event::Offline)
            .is_some_and(|day| *day > 40);
        assert!(
            was_announced || !is_surprise,
            "offline without a date: user {}, {context}",
            self.user.number
        );
        due.len()
    }
}

/// Makes `change`, and waits until it is published.
async fn change_terms(world: &mut World, change: &str, rng: &mut StdRng) {
    let today = day(now());
    let policy = &mut world.policy;
    match change {
        "rise" => {
            let pricing = policy.pricing.as_mut().unwrap();
            pricing.per_gb = Money::from_cents(rng.random_range(520_000..2_500_000));
            pricing.min_payment = Money::from_cents(*[500, 5_000].choose(rng).unwrap());
        }
        "end of the free tier" => policy.free_tier = None,
        "smaller free tier" => policy.free_tier.as_mut().unwrap().account_bytes = MB / 20,
        "shorter grace" => policy.grace_seconds = rng.random_range(0..20) * DAY,
        "approval" => {
            allow_paying(world).await;
            turn_on_approval(world).await;
        }
        _ => drop(close(world, today + rng.random_range(31..60)).await),
    }
    world.restart().await;
    world.run_jobs().await;
    skip_to(world, today + 1).await;

    if change == "withdrawn closing" {
        skip_to(world, today + rng.random_range(2..70)).await;
        world.admin("DELETE", "closing", Value::Null).await;
        world.run_jobs().await;
    }
}

/// Runs one host, and returns how many dates and quotes it has checked.
async fn run(seed: u64) -> (usize, usize) {
    let mut rng = StdRng::seed_from_u64(seed);
    let change = CHANGES[seed as usize % CHANGES.len()];
    let context = format!("{change}, seed {seed}");
    let has_free_tier = change.contains("free tier")
        || change == "approval"
        || (change != "shorter grace" && rng.random_bool(0.4));
    let mut policy = if has_free_tier { free_tier() } else { priced() };
    if let Some(tier) = &mut policy.free_tier {
        tier.idle_days = None;
    }
    let mut world = World::start(policy).await;

    let mut lives = Vec::new();
    for number in 0..USERS_PER_HOST {
        let is_free = has_free_tier && number == 0;
        let dollars = if is_free { 0 } else { rng.random_range(5..20) };
        let sizes = [MB / 6, MB / 2, MB, 2 * MB];
        let bytes = sizes[if is_free { 0 } else { rng.random_range(0..4) }];
        lives.push(Life {
            user: User::sign_up(&mut world, number, dollars, bytes).await,
            stated: BTreeMap::new(),
            happened: BTreeMap::new(),
            quote: None,
            returns: rng.random(),
            has_returned: false,
        });
    }
    for day in (5..rng.random_range(0..40)).step_by(5) {
        skip_to(&mut world, day).await;
    }

    // An earlier mail could not know of the change, but its deletion date still binds the host.
    for life in &mut lives {
        life.read(&world).await;
        life.stated
            .retain(|(event, _), _| *event == Event::Deletion);
        life.quote.take_if(|_| change.contains("closing"));
    }
    change_terms(&mut world, change, &mut rng).await;
    for life in &mut lives {
        let mut mails = life.user.mails(&world);
        if change == "withdrawn closing" {
            mails.drain(..mails.len() - 1);
        }
        for mail in mails {
            life.read_text(&mail.text, &mail.subject);
        }
    }

    let start = day(now());
    let mut checked = 0;
    for today in start..start + QUIET_DAYS {
        skip_to(&mut world, today).await;
        for life in lives.iter_mut().filter(|life| !life.has_returned) {
            life.observe(&world).await;
            // Reading costs the most, and the dates change at most with a notice.
            if (today - start).is_multiple_of(4) {
                life.read(&world).await;
            }
            life.pay_quote(&world, &context).await;
            if life.has_returned || today + 1 == start + QUIET_DAYS {
                checked += life.check(today, &context);
            }
        }
    }

    world.store().close().await;
    let returned = lives.iter().filter(|life| life.has_returned);
    (checked, returned.count())
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn every_stated_date_and_quote_comes_true() {
    let default = testkit::sample_or_all(CHANGES.len() as u64 * USERS_PER_HOST, 2_000);
    let hosts = setting("LIFE_CYCLES")
        .unwrap_or(default)
        .div_ceil(USERS_PER_HOST);
    let mut dates = 0;
    let mut quotes = 0;
    for seed in (setting("FIRST_SEED").unwrap_or(0)..).take(hosts as usize) {
        let checked = Box::pin(run(seed)).await;
        dates += checked.0;
        quotes += checked.1;
    }

    println!("{hosts} hosts: {dates} dates and {quotes} quotes");
    assert!(hosts == 1 || (dates as u64 > hosts * USERS_PER_HOST && quotes > 0));
}
