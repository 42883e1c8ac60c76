//! Random life cycles, checked against what each subscriber did, paid and was told.
//!
//! They check the driver, the store and the providers. The `billing` crate's simulation runs many
//! more against the model alone.
//!
//! `LIFE_CYCLES` sets their number, and `FIRST_SEED` the first host's seed.

use std::collections::{BTreeMap, BTreeSet};

use billing::price::Price;
use billing::usage::PassState;
use control_plane::wording::FormatNumber;
use minca_hosting::billing::Money;
use minca_hosting::retention::Cause;
use minca_record::content_id::ContentId;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use store::SubscriptionMatch;
use testkit::stripe_server::{MONTH, Payment};

use super::approval::{allow_paying, turn_on_approval};
use super::books::books_split_at;
use super::sign_ups::{assert_closed, set_closed};
use super::user::User;
use super::world::{DAY, HOUR, MB, START, World, day, free_tier, now, payload, priced};

/// Subscribers act until the first of these days, so that most have ended by the second.
const ACTIVE_DAYS: u64 = 100;
const TOTAL_DAYS: u64 = 230;

const IDLE_DAYS: u64 = 70;

/// One subscriber, as the subscriber and Stripe know it.
struct Life {
    user: User,
    /// A second subscription to the same carry space, which never pays. `None` once either has left.
    second_key: Option<User>,
    spaces: [ContentId; 2],
    has_address: bool,
    /// Stripe's payments minus its reversals.
    cents: i64,
    refundable: Vec<Payment>,
    /// The open dispute's event and amount.
    dispute: Option<(Value, i64)>,
    /// The checkout page of the monthly payment, and when it is next charged.
    renewal: Option<(String, u64)>,
    /// A bank debit that is under way, and when it settles.
    debit: Option<(Payment, u64)>,
    /// Whether either has ended since the last reconciliation. The host may not know that yet.
    has_collection_ended: bool,
    /// Whether the subscriber leaves and returns in order to save money.
    is_saver: bool,
    storage: [Storage; 2],
    /// The least that the time offline of all returns can have cost, in cents.
    owed_cents: f64,
    /// Webhooks that may still arrive, late or for a second time.
    webhooks: Vec<Value>,
    is_suspended: bool,
    has_left: bool,
    /// The spaces that the account gave up or was removed from.
    unwanted: BTreeSet<ContentId>,
    active_at: u64,
    /// The latest date stated for each space.
    stated: BTreeMap<ContentId, u64>,
    /// When each final warning about a space arrived.
    warned: BTreeMap<ContentId, Vec<u64>>,
    checked: BTreeSet<ContentId>,
    /// The dates of the rises in price that a mail has announced.
    rises: BTreeSet<String>,
    /// What the subscriber did and was told, for a failure's message.
    history: Vec<(u64, String)>,
}

/// One space, as seen after each step.
#[derive(Default)]
struct Storage {
    bytes: u64,
    online_at: u64,
    /// When it was first and last seen offline since then.
    offline: Option<(u64, u64)>,
    /// Its size at that time. An upload can follow a return before the next check.
    offline_bytes: u64,
    /// Whether a fault, the operator or a payment under way may have made that time free.
    is_excused: bool,
}

struct Simulation {
    world: World,
    rng: StdRng,
    seed: u64,
    /// The mail server is down until the first time, and then works until the second.
    mail_outage: (u64, u64),
    /// Whether the outage shows as bounces.
    is_bouncing: bool,
    /// Whether the operator has closed sign-ups.
    is_closed: bool,
    /// Whether any address has bounced, after which it may get only final warnings.
    has_bounced: bool,
    /// Each earlier price in the settings, and when it was replaced.
    former_prices: Vec<(u64, Price)>,
    /// The prices of the settings that were seen to apply. A lower price first waits for a day.
    applied_prices: Vec<Price>,
    counts: BTreeMap<&'static str, u64>,
}

impl Simulation {
    fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    async fn sign_up(&mut self, number: u64) -> Life {
        let user = User::new(number);
        let mut life = Life {
            spaces: [user.space, ContentId::of(user.space.digest())],
            user,
            second_key: None,
            has_address: self.rng.random_bool(0.7),
            cents: 0,
            refundable: Vec::new(),
            dispute: None,
            renewal: None,
            debit: None,
            has_collection_ended: false,
            is_saver: self.rng.random_bool(0.2),
            storage: Default::default(),
            owed_cents: 0.0,
            webhooks: Vec::new(),
            is_suspended: false,
            has_left: false,
            unwanted: BTreeSet::new(),
            active_at: now(),
            stated: BTreeMap::new(),
            warned: BTreeMap::new(),
            checked: BTreeSet::new(),
            rises: BTreeSet::new(),
            history: Vec::new(),
        };

        if self.world.policy.free_tier.is_none() || self.rng.random_bool(0.5) {
            self.pay(&mut life, false).await;
            self.world.deliver(&life.webhooks).await;
        }
        assert_eq!(life.user.attach(&self.world).await, 200);
        if life.has_address {
            life.user.confirm_address(&self.world).await;
        }

        for (space, storage) in life.spaces.into_iter().zip(&mut life.storage) {
            self.world
                .set_pass(life.user.carry_space, space, true)
                .await;
            let bytes = *[MB / 20, MB / 2, MB].choose(&mut self.rng).unwrap();
            self.world.resize(space, bytes).await;
            storage.bytes = bytes;
        }

        if number.is_multiple_of(5) {
            let second = life.user.with_new_key(1);
            assert_eq!(second.attach(&self.world).await, 200);
            life.second_key = Some(second);
        }

        life
    }

    /// Delivers each event now or loses it, and keeps it for a later delivery.
    async fn notify(&mut self, life: &mut Life, events: Vec<Value>) {
        if self.rng.random_bool(0.6) {
            self.world.deliver(&events).await;
        }
        life.webhooks.extend(events);
    }

    async fn record_payment(&mut self, life: &mut Life, payment: Payment) {
        life.cents += payment.cents;
        self.notify(life, payment.events.clone()).await;
        life.refundable.push(payment);
    }

    async fn pay(&mut self, life: &mut Life, is_debit: bool) {
        let is_monthly = !is_debit && life.renewal.is_none() && self.rng.random_bool(0.25);
        let dollars = *[5, 5, 10, 25].choose(&mut self.rng).unwrap();
        if let Ok(checkout) = life.user.checkout(&self.world, dollars, is_monthly).await {
            life.active_at = now();
            if is_debit {
                let debit = self.world.stripe.start_debit(&checkout);
                self.notify(life, debit.events.clone()).await;
                life.debit = Some((debit, now() + self.rng.random_range(2..12) * DAY));
                return;
            }
            let payment = self.world.stripe.complete(&checkout);
            self.record_payment(life, payment).await;
            if is_monthly {
                life.renewal = Some((checkout, now() + MONTH));
            }
        }
    }

    /// Pays what the status asks for, which must bring back all that the subscriber still wants.
    async fn pay_quote(&mut self, life: &mut Life) -> Option<()> {
        self.world.reconcile().await;
        self.world.review().await;
        let status = life.user.status(&self.world).await;
        life.active_at = now();
        let dollars = status["amountDue"].as_u64()? / 1_000_000;
        let checkout = life.user.checkout(&self.world, dollars, false).await;
        assert!(
            checkout != Err(400) && (checkout != Err(403) || life.is_suspended),
            "the quoted amount was refused: seed {}",
            self.seed
        );
        let payment = self.world.stripe.complete(&checkout.ok()?);
        self.world.deliver(&payment.events).await;
        self.record_payment(life, payment).await;
        let usage = self
            .world
            .store()
            .usage(&life.user.carry_space)
            .await
            .unwrap();
        // The shared-space limit is not simulated, and a withheld space has a pass too.
        for passed in usage
            .passed
            .iter()
            .filter(|passed| !life.unwanted.contains(&passed.space))
        {
            let is_hosted = self.world.is_hosted(passed.space).await;
            assert!(
                is_hosted,
                "{status} did not suffice: seed {}, {usage:?}, after {:?}",
                self.seed, life.history
            );
        }
        Some(())
    }

    /// Leaves or deletes a pass, and returns before the data is deleted.
    async fn save_money(&mut self, life: &mut Life) -> Option<&'static str> {
        let world = &mut self.world;
        let user = &life.user.clone();
        let is_online = world.is_hosted(user.space).await;
        if is_online && self.rng.random_bool(0.5) {
            user.leave(world).await;
            life.leave_with_second_key(world).await;
            (life.has_left, life.active_at) = (true, now());
            Some("leave")
        } else if is_online {
            world.set_pass(user.carry_space, user.space, false).await;
            life.unwanted.insert(user.space);
            Some("deleted pass")
        } else if life.checked.is_empty() && user.attach(world).await == 200 {
            (life.has_left, life.active_at) = (false, now());
            world.set_pass(user.carry_space, user.space, true).await;
            Some("return")
        } else {
            None
        }
    }

    /// Checks that each space that is back online has paid for its time offline.
    async fn check_returns(&mut self, life: &mut Life) {
        let policy = self.world.policy.clone();
        // During a quota notice, the free plan stores up to its ceiling.
        let free_bytes = policy
            .free_tier
            .map_or(0, |tier| (tier.account_bytes * 4).max(4 * MB));
        let is_collecting =
            life.renewal.is_some() || life.has_collection_ended || life.debit.is_some();
        for (space, storage) in life.spaces.into_iter().zip(&mut life.storage) {
            storage.is_excused |=
                life.is_suspended || is_collecting || life.checked.contains(&space);
            if !self.world.is_hosted(space).await {
                storage.offline = Some((storage.offline.map_or(now(), |period| period.0), now()));
                storage.offline_bytes = storage.bytes;
                continue;
            }
            let offline = storage.offline.take().filter(|_| !storage.is_excused);
            (storage.online_at, storage.is_excused) = (now(), is_collecting);
            if let Some((first, last)) = offline {
                let seconds = (last - first).min(policy.retention_days * DAY);
                life.owed_cents += self
                    .cost(storage.offline_bytes.saturating_sub(free_bytes), seconds)
                    .0;
                let charged = life.user.offline_cents(&self.world).await;
                assert!(
                    charged as f64 + 1.0 >= life.owed_cents,
                    "{} paid {charged} of {:.0} cents for reading back: seed {}, day {}, after {:?}",
                    life.user.address,
                    life.owed_cents,
                    self.seed,
                    day(now()),
                    life.history
                );
                self.count("checked return");
            }
        }
    }

    /// Checks that a second key is in service for as long as the first.
    async fn check_second_key(&mut self, life: &Life) {
        let Some(second) = &life.second_key else {
            return;
        };
        let mut are_served = Vec::new();
        let mut endings = Vec::new();
        for user in [&life.user, second] {
            let found = self.world.store().subscription(&user.id()).await.unwrap();
            endings.push(found.as_ref().map(|found| found.lifecycle.ending()));
            are_served.push(found.is_some_and(|found| found.is_served()));
        }
        assert!(
            are_served != [true, false],
            "the second key has ended: {endings:?}, seed {}, day {}, after {:?}",
            self.seed,
            day(now()),
            life.history
        );
        self.count("checked second key");
    }

    /// In cents, at the lowest and at the highest price so far.
    fn cost(&self, bytes: u64, seconds: u64) -> (f64, f64) {
        let prices = self.prices_since(0);
        let per_gb = || {
            prices
                .iter()
                .map(|price| price.pricing.unwrap().per_gb.cents())
        };
        let cost =
            |cents: i64| cents as f64 * (bytes as f64 / 1e9) * (seconds as f64 / MONTH as f64);
        (cost(per_gb().min().unwrap()), cost(per_gb().max().unwrap()))
    }

    /// The prices that the settings have had after `start`.
    fn prices_since(&self, start: u64) -> Vec<Price> {
        let former = self
            .former_prices
            .iter()
            .filter(|(until, _)| *until > start);
        let current = Price::of(&self.world.policy);
        former.map(|(_, price)| *price).chain([current]).collect()
    }

    /// Checks that no setting of the last 31 days gives the subscriber more than the ledger does,
    /// that a rise is mailed, and that approval has not excluded the subscriber.
    async fn check_settings(&mut self, life: &Life) {
        let id = life.user.id();
        let found = self
            .world
            .store()
            .subscription_with_size(&id)
            .await
            .unwrap();
        let Some(SubscriptionMatch {
            subscription,
            bytes,
        }) = found
        else {
            return;
        };
        let context = format!(
            "seed {}, day {}, after {:?}",
            self.seed,
            day(now()),
            life.history
        );
        let cause = subscription.lifecycle.stopped.map(|ending| ending.cause);
        assert_ne!(cause, Some(Cause::NotAllowed), "{context}");

        let terms = subscription.ledger.terms();
        if subscription.ledger.balance().lapses_at() <= now() || terms.monthly_rate == Money::ZERO {
            return;
        }
        let policy = self.world.service.policy();
        let wanted = Price::of(&self.world.policy);
        if policy.price_changes.cut.is_none() && !self.applied_prices.contains(&wanted) {
            self.applied_prices.push(wanted);
        }
        for price in self.prices_since(now() - 31 * DAY) {
            // A change of under 5% is recorded a day later.
            let most = price.monthly_rate(&id, terms.bytes).micros() * 106 / 100;
            assert!(
                terms.monthly_rate.micros() <= most || !self.applied_prices.contains(&price),
                "charged more than {price:?}: {context}"
            );
            let has_grace = price.free_tier.is_some() || terms.grace_seconds >= price.grace_seconds;
            assert!(has_grace, "less grace than {price:?}: {context}");
        }

        let can_mail = life.has_address && !self.has_bounced && now() >= self.mail_outage.0;
        if let Some(rise) = policy.price_changes.announced.filter(|_| can_mail)
            && rise.price.monthly_rate(&id, bytes) > policy.terms(&id, bytes).monthly_rate
        {
            assert!(
                life.rises.contains(&rise.at.long_date()),
                "not told of {rise:?}: {context}"
            );
            self.count("checked rise");
        }
    }

    /// Stripe settles a debit and charges the monthly payment if they are due, and may decide a
    /// dispute.
    async fn run_stripe(&mut self, life: &mut Life) {
        if let Some((debit, _)) = life.debit.take_if(|(_, at)| *at <= now()) {
            life.has_collection_ended = true;
            self.record_payment(life, self.world.stripe.settle(&debit))
                .await;
        }
        if let Some((checkout, _)) = life.renewal.take_if(|(_, at)| *at <= now())
            && self.world.stripe.is_renewing(&checkout)
        {
            let stripe = &self.world.stripe;
            let mut next_at = now() + MONTH;
            match self.rng.random_range(0..4) {
                _ if stripe.is_paused(&checkout) => {}
                0 => {
                    life.has_collection_ended = true;
                    return self.notify(life, vec![stripe.cancel(&checkout)]).await;
                }
                1 => {
                    next_at = now() + 7 * DAY;
                    self.notify(life, vec![stripe.fail_renewal(&checkout)])
                        .await;
                }
                _ => self.record_payment(life, stripe.renew(&checkout)).await,
            }
            life.renewal = Some((checkout, next_at));
        }
        if let Some((dispute, cents)) = life.dispute.take_if(|_| self.rng.random_bool(0.04)) {
            if self.rng.random_bool(0.5) {
                life.cents += cents;
                self.notify(life, vec![self.world.stripe.reinstate(&dispute)])
                    .await;
            } else {
                self.world.stripe.lose(&dispute);
            }
        }
    }

    /// Performs one random action of the subscriber, another member or the operator.
    async fn act(&mut self, life: &mut Life) -> Option<&'static str> {
        let world = &mut self.world;
        let user = life.user.clone();
        let space = *life.spaces.choose(&mut self.rng).unwrap();
        let is_hosted = world.is_hosted(space).await;
        Some(match self.rng.random_range(0..20) {
            0..=1 if is_hosted => {
                let bytes = self.rng.random_range(0..4 * MB);
                world.resize(space, bytes).await;
                life.storage[usize::from(space != user.space)].bytes = bytes;
                "upload"
            }
            2..=3 => {
                self.pay(life, false).await;
                "payment"
            }
            16..=17 if life.debit.is_none() => {
                self.pay(life, true).await;
                "debit"
            }
            18.. => {
                self.pay_quote(life).await?;
                "quoted payment"
            }
            4 => {
                life.webhooks.shuffle(&mut self.rng);
                world.deliver(&life.webhooks).await;
                "reordered webhooks"
            }
            5 => {
                let payment = life.refundable.pop()?;
                life.cents -= payment.cents;
                let events = vec![world.stripe.refund(&payment, payment.cents)];
                self.notify(life, events).await;
                "refund"
            }
            6 if life.dispute.is_none() => {
                let payment = life.refundable.pop()?;
                life.cents -= payment.cents;
                let event = world.stripe.dispute(&payment);
                life.dispute = Some((event.clone(), payment.cents));
                self.notify(life, vec![event]).await;
                "dispute"
            }
            7 if is_hosted => {
                let path = format!("suspensions/{}", user.account.did());
                world.admin("PUT", &path, Value::Null).await;
                life.is_suspended = true;
                "suspension"
            }
            8 => {
                let (_, response) = user.leave(world).await;
                life.leave_with_second_key(world).await;
                life.has_left = true;
                self.read_status(life, &payload(&response)).await;
                "leave"
            }
            9 if life.has_left && life.checked.is_empty() => {
                life.has_left = user.attach(world).await != 200;
                "return"
            }
            10 if is_hosted => {
                world.set_pass(user.carry_space, space, false).await;
                life.unwanted.insert(space);
                "deleted pass"
            }
            11 if is_hosted => {
                let removed = BTreeSet::from([(user.account.did(), true)]);
                world.store().set_readers(&space, &removed).await.unwrap();
                life.unwanted.insert(space);
                "removal"
            }
            12 if world.is_hosted(user.space).await => {
                user.sync(world).await;
                life.active_at = now();
                "sync"
            }
            13..=15 => {
                let status = user.status(world).await;
                life.active_at = now();
                self.read_status(life, &status).await;
                "status"
            }
            _ => return None,
        })
    }

    /// The spaces that a notice without a list of spaces applies to: those not ended before it.
    async fn spaces_in_service(&self, life: &Life) -> Vec<ContentId> {
        let usage = self
            .world
            .store()
            .usage(&life.user.carry_space)
            .await
            .unwrap();
        let hosted = usage
            .passed
            .iter()
            .filter(|each| each.state == PassState::Hosted);
        hosted.map(|each| each.space).collect()
    }

    async fn read_status(&self, life: &mut Life, status: &Value) {
        for notice in status["notices"].as_array().into_iter().flatten() {
            let spaces = match notice["spaces"].as_array() {
                Some(ids) => ids
                    .iter()
                    .map(|id| ContentId::parse(id.as_str().unwrap()).unwrap())
                    .collect(),
                None => self.spaces_in_service(life).await,
            };
            life.state(&spaces, notice["deleteAt"].as_u64().unwrap());
        }
    }

    async fn read_mail(&mut self, life: &mut Life) {
        for mail in life.user.mails(&self.world) {
            self.count("mail");
            if let Some((_, rest)) = mail.text.split_once("\n\nFrom ") {
                let date = rest.split(',').next().unwrap().to_owned();
                assert!(
                    life.rises.insert(date),
                    "told twice: seed {}, {mail:?}",
                    self.seed
                );
            }
            for (date, paragraph) in mail.dates() {
                let mut spaces = life.spaces.to_vec();
                spaces.retain(|space| paragraph.contains(&space.to_string()[..8]));
                if spaces.is_empty() {
                    spaces = self.spaces_in_service(life).await;
                    // A final warning about the whole account also covers its withheld spaces, from
                    // its date.
                    let withheld = life
                        .spaces
                        .into_iter()
                        .filter(|space| !spaces.contains(space));
                    for space in withheld.filter(|_| date <= mail.received_at + 7 * DAY) {
                        let at = mail.received_at.max(date - 3 * DAY);
                        life.warned.entry(space).or_default().push(at);
                    }
                }
                life.state(&spaces, date);
                for space in spaces
                    .into_iter()
                    .filter(|_| date <= mail.received_at + 7 * DAY)
                {
                    life.warned.entry(space).or_default().push(mail.received_at);
                }
            }
        }
    }

    /// Checks the subscriber's spaces that were deleted since the last call.
    async fn check_deletions(&mut self, life: &mut Life) {
        for space in life.spaces {
            if !self.world.deleted.contains_key(&space) || !life.checked.insert(space) {
                continue;
            }

            self.count("deletion");
            let context = format!(
                "seed {}, space {}, day {}, after {:?}",
                self.seed,
                u8::from(space != life.spaces[0]),
                day(now()),
                life.history
            );

            let stated = life.stated.get(&space).copied().unwrap_or(0);
            assert!(
                now() >= stated,
                "deleted before the stated day {}: {context}",
                day(stated)
            );
            assert!(!life.is_suspended, "deleted during a suspension: {context}");
            let mut warnings = life.warned.get(&space).into_iter().flatten();
            let is_warned = warnings.any(|at| at + 3 * DAY <= now());
            assert!(
                is_warned || !life.has_address,
                "deleted without a warning: {context}"
            );

            let paid = life.user.paid_cents(&self.world).await;
            assert_eq!(paid, life.cents, "deleted without asking Stripe: {context}");
            assert!(
                life.dispute.is_none(),
                "deleted during a dispute: {context}"
            );

            if life.has_left || life.unwanted.contains(&space) {
                continue;
            }
            // Attempts to pay postpone a deletion by six weeks from its first date.
            let first_warning = life.warned.get(&space).and_then(|all| all.first());
            let online_at = life.storage[usize::from(space != life.spaces[0])].online_at;
            let has_waited = now() >= first_warning.unwrap_or(&online_at) + 42 * DAY;
            assert!(
                life.debit.is_none() || has_waited,
                "deleted while paying: {context}"
            );

            let costs = life
                .storage
                .iter()
                .map(|storage| self.cost(storage.bytes, now() - storage.online_at).1);
            let balance = life.user.balance_cents(&self.world).await;
            assert!(
                balance as f64 <= costs.sum(),
                "deleted while paid for: {context}"
            );

            let subscription = self
                .world
                .store()
                .subscription(&life.user.id())
                .await
                .unwrap();
            if self.world.policy.free_tier.is_some() && subscription.is_none() {
                let is_idle = now() >= life.active_at + IDLE_DAYS * DAY;
                assert!(is_idle, "deleted while in use: {context}");
            }
        }
    }

    /// Causes at most one fault or change of settings.
    async fn disturb(&mut self) -> Option<&'static str> {
        let world = &mut self.world;
        let rng = &mut self.rng;
        Some(match rng.random_range(0..70) {
            0 | 15 => {
                self.former_prices.push((now(), Price::of(&world.policy)));
                let per_gb = Money::from_cents(rng.random_range(200_000..1_500_000));
                world.policy.pricing.as_mut().unwrap().per_gb = per_gb;
                world.policy.retention_days = *[3, 30, 45].choose(rng).unwrap();
                world.policy.grace_seconds = *[10, 30, 40].choose(rng).unwrap() * DAY;
                if let Some(tier) = &mut world.policy.free_tier {
                    tier.account_bytes = rng.random_range(MB / 10..MB / 2);
                }
                world.restart().await;
                world.run_jobs().await;
                "new price and retention"
            }
            // With a free tier, approval rightly excludes those who never paid.
            16 if world.policy.free_tier.is_none() => {
                if world.policy.allowlist.is_some() {
                    allow_paying(world).await;
                } else {
                    turn_on_approval(world).await;
                }
                world.run_jobs().await;
                "approval"
            }
            1..=3 if now() >= self.mail_outage.1 => {
                // Shorter than the time for which a deletion waits.
                let end = now() + rng.random_range(1..=9) * DAY;
                self.mail_outage = (end, end + 15 * DAY);
                self.is_bouncing = rng.random();
                self.has_bounced |= self.is_bouncing;
                if self.is_bouncing {
                    "bounces"
                } else {
                    "mail outage"
                }
            }
            4 => {
                world.stop_for(rng.random_range(2 * HOUR..40 * DAY)).await;
                world.review().await;
                world.send_mail().await;
                "host outage"
            }
            5 => {
                world.set_clock_error(rng.random_range(-60..60) * DAY.cast_signed());
                world.run_jobs().await;
                world.set_clock_error(0);
                world.service.heartbeat().await.unwrap();
                world.send_mail().await;
                "clock jump"
            }
            6 => {
                world.restore().await;
                "restore"
            }
            7..=12 => {
                world.reconcile().await;
                "reconciliation"
            }
            13..=14 => {
                self.is_closed = !self.is_closed;
                set_closed(world, self.is_closed).await;
                "sign-ups"
            }
            _ => return None,
        })
    }

    async fn run(&mut self) {
        let mut lives = Vec::new();
        for number in 0..users_per_host() {
            lives.push(self.sign_up(number).await);
        }
        self.world.run_jobs().await;

        while now() < START + TOTAL_DAYS * DAY {
            self.world
                .advance(self.rng.random_range(HOUR..4 * DAY))
                .await;
            let is_down = now() < self.mail_outage.0;
            self.world.inbox.set_down(is_down && !self.is_bouncing);
            let is_active = now() < START + ACTIVE_DAYS * DAY;

            for life in &mut lives {
                self.world
                    .inbox
                    .set_bouncing(&life.user.address, is_down && self.is_bouncing);
                self.run_stripe(life).await;
                if life.is_saver
                    && is_active
                    && self.rng.random_bool(0.15)
                    && let Some(action) = self.save_money(life).await
                {
                    life.note(action);
                    self.count(action);
                }
                if life.is_suspended && self.rng.random_bool(0.05) {
                    let path = format!("suspensions/{}", life.user.account.did());
                    self.world.admin("DELETE", &path, Value::Null).await;
                    life.is_suspended = false;
                }
                if self.rng.random_bool(if is_active { 0.1 } else { 0.01 })
                    && let Some(action) = self.act(life).await
                {
                    life.note(action);
                    self.count(action);
                }
            }

            self.world.run_jobs().await;
            self.check(&mut lives).await;

            if let Some(fault) = self.disturb().await {
                self.count(fault);
                let is_harmless = [
                    "reconciliation",
                    "bounces",
                    "mail outage",
                    "sign-ups",
                    "approval",
                ]
                .contains(&fault);
                for life in &mut lives {
                    life.note(fault);
                    life.has_collection_ended &= fault != "reconciliation";
                    life.storage
                        .iter_mut()
                        .for_each(|storage| storage.is_excused |= !is_harmless);
                }
                self.check(&mut lives).await;
            }
        }

        // The last fault may have been an outage, which the ledgers lack until the jobs have run.
        self.world.run_jobs().await;
        self.world.reconcile().await;
        let split = self.rng.random_range(START..now());
        let books = books_split_at(&self.world, split).await;
        for life in &lives {
            let row = books
                .get(&life.user.id().to_string())
                .copied()
                .unwrap_or_default();
            let ledger = self
                .world
                .store()
                .ledger_state(&life.user.id())
                .await
                .unwrap();
            assert_eq!(
                (row[1..6].iter().sum::<i64>(), row[10]),
                (life.cents * 10_000, ledger.balance().amount(now()).micros()),
                "the books differ from Stripe or the balance: seed {}",
                self.seed
            );

            let paid = life.user.paid_cents(&self.world).await;
            assert_eq!(
                paid, life.cents,
                "the ledger differs from Stripe: seed {}",
                self.seed
            );
        }
    }

    async fn check(&mut self, lives: &mut [Life]) {
        assert_closed(&self.world, &User::new(users_per_host()), self.is_closed).await;
        for life in lives {
            self.read_mail(life).await;
            self.check_settings(life).await;
            self.check_second_key(life).await;
            self.check_deletions(life).await;
            self.check_returns(life).await;
        }
    }
}

impl Life {
    /// An app that leaves closes its carry space, which ends every subscription to it.
    async fn leave_with_second_key(&mut self, world: &World) {
        if let Some(second) = self.second_key.take() {
            second.leave(world).await;
        }
    }

    fn note(&mut self, event: impl Into<String>) {
        self.history.push((day(now()), event.into()));
    }

    fn state(&mut self, spaces: &[ContentId], date: u64) {
        let which = self.spaces.map(|space| spaces.contains(&space));
        self.note(format!("told day {} for {which:?}", day(date)));
        for space in spaces {
            let stated = self.stated.entry(*space).or_default();
            *stated = date.max(*stated);
        }
    }
}

fn users_per_host() -> u64 {
    testkit::sample_or_all(8, 50)
}

pub(super) fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}

#[tokio::test]
#[ignore = "slow"]
async fn random_life_cycles_lose_neither_data_nor_money() {
    let default = testkit::sample_or_all(24, 10_000);
    let hosts = setting("LIFE_CYCLES")
        .unwrap_or(default)
        .div_ceil(users_per_host());
    let mut counts = BTreeMap::new();
    for seed in (setting("FIRST_SEED").unwrap_or(0)..).take(hosts as usize) {
        let mut policy = if seed % 3 == 2 { free_tier() } else { priced() };
        if let Some(tier) = &mut policy.free_tier {
            tier.idle_days = Some(IDLE_DAYS);
        }
        let mut simulation = Simulation {
            world: World::start(policy).await,
            rng: StdRng::seed_from_u64(seed),
            seed,
            mail_outage: (0, 0),
            is_bouncing: false,
            is_closed: false,
            has_bounced: false,
            former_prices: Vec::new(),
            applied_prices: Vec::new(),
            counts,
        };
        Box::pin(simulation.run()).await;
        simulation.world.store().close().await;
        counts = simulation.counts;
    }
    println!("{} life cycles: {counts:?}", hosts * users_per_host());
    assert!(
        hosts == 1 || counts["deletion"] > hosts * users_per_host() / 4,
        "too little is ever deleted"
    );
    assert!(counts["checked return"] > 0);
}
