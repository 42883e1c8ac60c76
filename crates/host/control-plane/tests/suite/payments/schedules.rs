//! Random schedules of payments, reversals, repeated and reordered webhooks, usage changes, crashes
//! and restores, compared with a model.
//!
//! Each schedule has its own seed and subscription. A batch of schedules shares a host, and with it
//! the clock, the database losses and the rollbacks.

use billing::ledger::Event;
use futures::FutureExt;
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use minca_record::derive::identity_key;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tempfile::TempDir;
use testkit::stripe_server::Payment;

use super::model::{self, Change};
use super::{DAY, Host, advance, new_folder, now, space, text};

const BATCH_SIZE: u64 = 50;
const ROUNDS: usize = 10;
const MICROS_PER_CENT: i64 = 10_000;

/// More than the number of store operations or bucket requests that a webhook makes.
const MAX_STEPS: usize = 60;

/// Stops a webhook at one of its store operations or bucket requests.
#[derive(Clone, Copy, Debug)]
struct Crash {
    is_in_bucket: bool,
    step: usize,
    /// Whether that step still takes effect.
    takes_effect: bool,
}

/// An event that Stripe has emitted.
#[derive(Clone)]
struct Notification {
    event: Value,
    /// The money that it reports or implies.
    changes: Vec<Change>,
    is_acknowledged: bool,
}

struct Schedule {
    seed: u64,
    rng: StdRng,
    id: SubscriptionId,
    payments: Vec<Payment>,
    notifications: Vec<Notification>,
    /// The amount that Stripe holds for this subscription.
    net_cents: i64,
    /// The expected ledger.
    history: Vec<(u64, Change)>,
    /// The number of entries that must survive the loss of the database.
    durable: usize,
}

fn money(key: String, cents: i64) -> Change {
    Change::Money(key, cents * MICROS_PER_CENT)
}

fn credit(payment: &Payment) -> Change {
    money(format!("card:{}", payment.id), payment.cents)
}

impl Schedule {
    fn new(seed: u64) -> Schedule {
        let id = match seed % 10 {
            0 => SubscriptionId::Account(identity_key(&seed.to_be_bytes().repeat(4)).did()),
            _ => space(seed),
        };
        Schedule {
            seed,
            rng: StdRng::seed_from_u64(seed),
            id,
            payments: Vec::new(),
            notifications: Vec::new(),
            net_cents: 0,
            history: Vec::new(),
            durable: 0,
        }
    }

    async fn step(&mut self, host: &Host) {
        match self.rng.random_range(0..10) {
            _ if self.payments.is_empty() => self.pay(host),
            0..2 => self.pay(host),
            2..4 => self.reverse(host),
            4..6 if !self.history.is_empty() => self.resize(host).await,
            _ => {}
        }
        if self.rng.random_bool(0.7) {
            let index = self.rng.random_range(0..self.notifications.len());
            let crash = self.rng.random_bool(0.5).then(|| Crash {
                is_in_bucket: self.rng.random(),
                step: self.rng.random_range(0..MAX_STEPS),
                takes_effect: self.rng.random(),
            });
            self.deliver(host, index, crash).await;
        }
    }

    fn emit(&mut self, event: Value, changes: Vec<Change>) {
        self.notifications.push(Notification {
            event,
            changes,
            is_acknowledged: false,
        });
    }

    fn pay(&mut self, host: &Host) {
        let cents = self.rng.random_range(500..2_000);
        let is_monthly = self.rng.random();
        let payment = host.charge(self.id, cents, is_monthly);
        self.emit(payment.events[0].clone(), vec![credit(&payment)]);
        // The completion of a monthly session must not be credited besides its invoice.
        for event in &payment.events[1..] {
            self.emit(event.clone(), Vec::new());
        }
        self.net_cents += cents;
        self.payments.push(payment);
    }

    /// Refunds or disputes a payment, and sometimes reinstates it.
    fn reverse(&mut self, host: &Host) {
        let payment = self.payments.choose(&mut self.rng).unwrap();
        let part = self.rng.random_range(1..=payment.cents);
        let (kind, cents, event) = if self.rng.random() {
            ("refund", part, host.stripe.refund(payment, part))
        } else {
            ("dispute", payment.cents, host.stripe.dispute(payment))
        };
        let key = format!("{kind}:{}", text(&event["data"]["object"]["id"]));
        let mut changes = vec![credit(payment), money(key.clone(), -cents)];
        self.emit(event.clone(), changes.clone());
        if self.rng.random() {
            changes.push(money(format!("{key}:reinstated"), cents));
            self.emit(host.stripe.reinstate(&event), changes);
        } else {
            self.net_cents -= cents;
        }
    }

    /// Records a new size, as the leader does after measuring it.
    async fn resize(&mut self, host: &Host) {
        let gigabytes = self.rng.random_range(1..20);
        let terms = host.policy.terms(&self.id, gigabytes * 1_000_000_000);
        let appended = host.store.append_to_ledger(&self.id, terms, &[], now());
        appended.await.unwrap();
        self.expect_rate(gigabytes as i64);
    }

    fn expect_rate(&mut self, rate: i64) {
        let mut changes = self.history.iter().map(|(_, change)| change);
        let current = changes.rfind(|change| matches!(change, Change::Rate(_)));
        if current != Some(&Change::Rate(rate)) {
            self.history.push((now(), Change::Rate(rate)));
        }
    }

    /// Returns whether the host acknowledged the webhook.
    async fn deliver(&mut self, host: &Host, index: usize, crash: Option<Crash>) -> bool {
        let Notification { event, changes, .. } = self.notifications[index].clone();
        match crash {
            Some(at) if at.is_in_bucket => host.objects.hang_after(at.step, at.takes_effect),
            Some(at) => *host.fault.0.lock() = Some((at.step, at.takes_effect)),
            None => {}
        }
        let status = tokio::select! {
            status = host.deliver(&event) => Some(status),
            () = host.objects.until_hung() => None,
        };
        let is_acknowledged = status == Some(200);
        host.objects.hang_after(usize::MAX, false);
        // If concurrent requests hung, the signal of the second must not end the next delivery.
        host.objects.until_hung().now_or_never();
        *host.fault.0.lock() = None;
        assert!(
            is_acknowledged || crash.is_some(),
            "seed {}: {status:?} for {}",
            self.seed,
            event["type"]
        );
        self.notifications[index].is_acknowledged |= is_acknowledged;

        let before = self.history.len();
        if !changes.is_empty() {
            // A posting measures the size again. Nothing is hosted, so nothing is charged.
            self.expect_rate(0);
            for change in changes {
                if self.history.iter().all(|(_, known)| *known != change) {
                    self.history.push((now(), change));
                }
            }
            if is_acknowledged {
                self.durable = self.history.len();
            }
        }
        // A crashed delivery has either its whole effect or none.
        let ledger = self.ledger(host).await;
        if !is_acknowledged && ledger.len() == before {
            self.history.truncate(before);
        }
        assert_eq!(ledger, self.history, "seed {}, {crash:?}", self.seed);
        is_acknowledged
    }

    /// The host's ledger, in the model's terms.
    async fn ledger(&self, host: &Host) -> Vec<(u64, Change)> {
        let mut entries = host.store.ledger_entries(&self.id).await.unwrap();
        entries.sort_by_key(|entry| entry.sequence);
        let changes = entries.into_iter().map(|entry| match entry.event {
            Event::Usage(terms) => {
                let rate = terms.monthly_rate.micros() / (30 * DAY as i64);
                (entry.at, Change::Rate(rate))
            }
            event => (entry.at, Change::Money(entry.key, event.amount().micros())),
        });
        changes.collect()
    }

    async fn check_balance(&self, host: &Host) {
        let subscription = host.store.subscription(&self.id).await.unwrap();
        let balance = subscription.map(|found| found.ledger.balance().amount(now()).micros());
        let expected = model::balance(&self.history, now());
        assert_eq!(balance.unwrap_or(0), expected, "seed {}", self.seed);
    }
}

/// A host on which a gigabyte costs a millionth of a dollar per second, so that nothing is rounded.
async fn start_host() -> Host {
    let mut host = Host::start().await;
    host.policy.pricing.as_mut().unwrap().per_gb = Money::from_micros(30 * DAY as i64);
    host.restart();
    host
}

/// Restores into `database`. Only entries after a schedule's last acknowledgement may be lost.
async fn recover(host: &mut Host, database: TempDir, schedules: &mut [Schedule]) {
    assert_eq!(host.recover(database).await.unreadable, 0);
    for schedule in schedules {
        let ledger = schedule.ledger(host).await;
        let surviving = ledger.len().max(schedule.durable);
        schedule.history.truncate(surviving);
        assert_eq!(ledger, schedule.history, "seed {}", schedule.seed);
        schedule.check_balance(host).await;
    }
}

/// Retries the unacknowledged webhooks as Stripe does, and loses the database once more. The
/// ledgers must then have exactly the money that Stripe holds.
async fn settle(host: &mut Host, schedules: &mut [Schedule]) {
    for schedule in &mut *schedules {
        schedule.notifications.shuffle(&mut schedule.rng);
        for index in 0..schedule.notifications.len() {
            if !schedule.notifications[index].is_acknowledged {
                schedule.deliver(host, index, None).await;
            }
        }
        schedule.check_balance(host).await;
    }
    advance(20 * DAY);
    recover(host, new_folder(), schedules).await;
    for schedule in schedules {
        let entries = host.store.ledger_entries(&schedule.id).await.unwrap();
        let amounts = entries.iter().map(|entry| entry.event.amount().cents());
        let total = amounts.sum::<i64>();
        let seed = schedule.seed;
        assert_eq!(total, schedule.net_cents, "seed {seed}");
    }
}

async fn run_batch(batch: u64) {
    let mut host = start_host().await;
    let mut rng = StdRng::seed_from_u64(!batch);
    let seeds = batch * BATCH_SIZE..(batch + 1) * BATCH_SIZE;
    let mut schedules: Vec<_> = seeds.map(Schedule::new).collect();
    // Every batch has a rollback to an earlier round, and a loss of the database.
    let mut rounds: Vec<_> = (0..ROUNDS).collect();
    rounds.shuffle(&mut rng);
    let copied = rounds[0].min(rounds[1]);
    let rolled_back = rounds[0].max(rounds[1]);
    let lost = rng.random_range(0..ROUNDS);
    let lost = if lost < copied {
        lost
    } else {
        lost.max(rolled_back)
    };
    let mut snapshot = None;
    for round in 0..ROUNDS {
        for schedule in &mut schedules {
            schedule.step(&host).await;
        }
        if rng.random_bool(0.7) {
            advance(rng.random_range(1..40 * DAY));
        }
        if round == copied {
            snapshot = Some(host.snapshot());
        } else if round == rolled_back {
            recover(&mut host, snapshot.take().unwrap(), &mut schedules).await;
        }
        if round == lost {
            recover(&mut host, new_folder(), &mut schedules).await;
        }
    }
    settle(&mut host, &mut schedules).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn random_schedules_credit_each_payment_once_and_match_the_model() {
    let count = testkit::sample_or_all(100, 10_000);
    for batch in 0..count / BATCH_SIZE {
        Box::pin(run_batch(batch)).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_crash_at_any_step_of_a_webhook_loses_and_repeats_nothing() {
    for is_database_lost in [false, true] {
        let mut host = start_host().await;
        let mut schedules = Vec::new();
        for (is_in_bucket, takes_effect) in
            [(false, false), (false, true), (true, false), (true, true)]
        {
            for step in 0.. {
                assert!(step < MAX_STEPS, "the random schedules miss some steps");
                let mut schedule = Schedule::new(schedules.len() as u64);
                schedule.pay(&host);
                schedule.reverse(&host);
                let crash = Some(Crash {
                    is_in_bucket,
                    step,
                    takes_effect,
                });
                // The last event implies all the others.
                let last = schedule.notifications.len() - 1;
                let is_acknowledged = schedule.deliver(&host, last, crash).await;
                schedules.push(schedule);
                if is_acknowledged {
                    assert!(step > 5);
                    break;
                }
            }
        }
        if is_database_lost {
            recover(&mut host, new_folder(), &mut schedules).await;
        }
        settle(&mut host, &mut schedules).await;
    }
}
