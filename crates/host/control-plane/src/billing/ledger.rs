//! Posts payments and measured usage to ledgers (08 §18).

use std::collections::BTreeSet;

use minca_hosting::actions::Action;
use minca_hosting::billing::{Entry, Event, Money, Posting, State, Terms};
use minca_hosting::lifecycle::Lifecycle;
use minca_hosting::policy::SharedPolicy;
use minca_hosting::pool::Pool;
use minca_hosting::quota::Limits;
use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use store::{
    Control, Purpose, RecordKey, Store, StoreError, SubscriptionChange, Topic, Usage, WriteOutcome,
    quota_usage,
};

use super::{BillingClock, MAX_ATTEMPTS};
use crate::metrics::BillingMetrics;
use crate::providers::payments::PaymentPurpose;

/// How many seconds to wait before recomputing a subscription's monthly rate, if a decrease of that
/// rate was postponed because a restore is in progress.
const RESTORE_RETRY_SECONDS: u64 = 5 * 60;

/// If an account has several subscriptions in service, each is reviewed at this interval, in
/// seconds, to check which of them pays for the spaces that they have in common.
const SIBLING_POLL_SECONDS: u64 = 60 * 60;

/// The usage of a subscription's carry space, and the limits that apply to it.
#[derive(Default)]
pub(super) struct Measurement {
    pub(super) usage: Usage,
    pub(super) limits: Limits,
}

/// Measures subscriptions, and writes their ledgers and lifecycles.
pub struct Ledgers<'a> {
    pub(super) store: &'a Store,
    pub(super) control: &'a Control,
    pub(super) policy: &'a SharedPolicy,
    pub(super) metrics: Option<&'a BillingMetrics>,
    pub(super) time: BillingClock<'a>,
}

impl Ledgers<'_> {
    /// Appends `postings` to the ledger of the subscription `id`, skipping those that the ledger
    /// already has. Also updates the size and rate that the ledger charges for, and creates the
    /// subscription if it does not exist. Returns the new ledger entries.
    ///
    /// The entries are committed but not backed up: call [`super::RecordBackups::back_up`] before
    /// acknowledging them.
    pub async fn post(
        &self,
        id: &SubscriptionId,
        postings: &[Posting],
        purpose: Option<PaymentPurpose>,
    ) -> Result<Vec<Entry>, StoreError> {
        let now = self.time.billing_time().await?;

        if !postings.is_empty()
            && self.store.subscription_revision(id).await?.is_none()
            && !self.store.has_postings(id, postings).await?
        {
            let is_payment = postings
                .iter()
                .any(|posting| matches!(posting.event, Event::Payment(_)));
            let new = self.new_subscription(id, is_payment, now).await?;
            if new.data_deleted_at().is_some() {
                // A conflict means that a concurrent request has created it.
                self.store
                    .write_subscription(&SubscriptionChange::new(&new, None))
                    .await?;
            }
        }

        // Record the deposit in the subscription's `lifecycle` before appending it to the ledger.
        // If the ledger came first and the process crashed in between, the retry would find a
        // duplicate posting and would never update `lifecycle`.
        if let (Some(purpose), [posting]) = (purpose, postings)
            && posting.event.is_deposit()
            && !self.store.has_postings(id, postings).await?
        {
            self.update_lifecycle(id, |lifecycle| {
                lifecycle.record_deposit(posting.event.amount(), purpose.started_at, now);
                lifecycle.accepted_charge = purpose.offer.unwrap_or(lifecycle.accepted_charge);
            })
            .await?;
        }

        let found = self.store.subscription(id).await?;
        let subscription = found.unwrap_or_else(|| Subscription::new(*id, now));
        let measured = self.measure(&subscription, now).await?;
        let terms = self.terms_to_record(&subscription, &measured).await?;
        let entries = self
            .store
            .append_to_ledger(id, terms, postings, now)
            .await?;

        if let Some(metrics) = self.metrics {
            entries.iter().for_each(|entry| metrics.record_entry(entry));
        }
        self.control.publish(Topic::Subscriptions).await;
        Ok(entries)
    }

    /// Returns `stored`, or else an empty subscription `id`, with the current ledger. A ledger
    /// outlives its subscription, so the empty one may have a balance.
    pub(crate) async fn with_ledger(
        &self,
        id: SubscriptionId,
        stored: Option<Subscription>,
        now: u64,
    ) -> Result<Subscription, StoreError> {
        let mut subscription = stored.unwrap_or_else(|| Subscription::new(id, now));
        subscription.ledger = self.store.ledger_state(&id).await?;
        Ok(subscription)
    }

    /// Returns the subscription to create for `id`. If `id` was deleted before, and has paid or
    /// pays now (`has_payment`), sets `deleted_at`, so that the payer is told that the data is
    /// gone.
    pub(crate) async fn new_subscription(
        &self,
        id: &SubscriptionId,
        has_payment: bool,
        now: u64,
    ) -> Result<Subscription, StoreError> {
        let store = self.store;
        let mut new = Subscription::new(*id, now);
        if store
            .deleted_revision(&RecordKey::subscription(id))
            .await?
            .is_some()
            && (has_payment || store.ledger_state(id).await?.deposited_at() > 0)
        {
            new.lifecycle.deleted_at = store.deleted_at(id, now).await?.unwrap_or(now).min(now);
        }

        Ok(new)
    }

    /// Returns the size and the rate for `measured`. Returns the ledger's present ones instead if
    /// an incomplete restore may have lowered the measurement.
    pub(super) async fn terms_to_record(
        &self,
        subscription: &Subscription,
        measured: &Measurement,
    ) -> Result<Terms, StoreError> {
        let siblings = self.siblings(subscription).await?;
        let terms = self.terms(subscription, measured, &siblings).await?;
        if self.may_be_undercounted(subscription, terms).await? {
            return Ok(subscription.ledger.terms());
        }
        Ok(terms)
    }

    /// Measures a subscription's spaces at `now`, the [`billing_time`](BillingClock::billing_time).
    pub(super) async fn measure(
        &self,
        subscription: &Subscription,
        now: u64,
    ) -> Result<Measurement, StoreError> {
        let mut usage = Usage::default();
        let mut attached = Vec::new();
        if let Some(referrer) = subscription.referrer_id() {
            attached = self.store.subscriptions_for(&referrer).await?;
            usage = self.store.usage(&referrer).await?;
        }
        let limits = Limits::new(&attached, &self.policy.get(), now);
        Ok(Measurement { usage, limits })
    }

    /// Records in the ledger that the subscription is charged for the usage in `measured` from now
    /// on, and reloads `subscription.ledger`. The update is postponed if the change is small, or if
    /// the rate would fall during a restore. Returns when to call this again, in seconds since
    /// 1970, or `None` if no later call needs to be scheduled.
    pub(super) async fn meter(
        &self,
        subscription: &mut Subscription,
        measured: &Measurement,
    ) -> Result<Option<u64>, StoreError> {
        let id = subscription.id;
        let now = measured.limits.now;
        if subscription.ledger.balance().state(now) == State::Lapsed {
            return Ok(None);
        }

        let siblings = self.siblings(subscription).await?;
        let terms = self.terms(subscription, measured, &siblings).await?;
        let poll_at = (!siblings.is_empty()).then_some(now + SIBLING_POLL_SECONDS);
        let policy = self.policy.get();
        let ledger = &subscription.ledger;
        let mut due = ledger.metering_due(terms, now);
        let mut postings = Vec::new();
        // The projection needs the size even if only an announced rise makes it cost something.
        if let Some(rise) = policy.price_changes.announced.filter(|_| due.is_none()) {
            let rate = |terms: Terms| rise.price.monthly_rate(&id, terms.bytes);
            let [old, new] = [ledger.terms(), terms].map(rate);
            due = (old != new).then(|| ledger.change_due(old, new, now));
            postings.push(ledger.usage_posting(terms, now));
        }
        if due != Some(now) {
            return Ok(due.into_iter().chain(poll_at).min());
        }

        if self.may_be_undercounted(subscription, terms).await? {
            return Ok(Some(now + RESTORE_RETRY_SECONDS));
        }

        // The charges end with the decision to close, however late this review is.
        let closing_since = policy.closing.since().filter(|_| !ledger.terms().is_paused);
        let at = closing_since.map_or(now, |since| since.min(now));
        self.store
            .append_to_ledger(&id, terms, &postings, at)
            .await?;
        subscription.ledger = self.store.ledger_state(&id).await?;
        for sibling in siblings {
            self.store.request_review(&sibling.id).await?;
        }
        Ok(poll_at)
    }

    /// Moves the charge for the subscription's carry space to the member of its pool whose turn it
    /// is, and updates the pool in `subscription` without saving it. During a restore, the pool does
    /// not end earlier than before, because a member or its payment may still be missing.
    pub(super) async fn update_pool(
        &self,
        subscription: &mut Subscription,
        now: u64,
        is_restoring: bool,
    ) -> Result<(), StoreError> {
        let mut members = match &subscription.carry {
            Some(carry) => self.store.subscriptions_for(&carry.space).await?,
            None => Vec::new(),
        };

        let mut pool = None;
        if members.len() > 1 {
            let measured = self.measure(subscription, now).await?;
            // The payer comes first, so that no concurrent review sees a pool without a rate.
            members.sort_by_key(|member| member.payment_order(now));
            for member in &mut members {
                self.meter(member, &measured).await?;
            }
            subscription.ledger = self.store.ledger_state(&subscription.id).await?;
            pool = Pool::of(&members, &self.policy.get(), now);
        }

        let end = |pool: Option<Pool>| pool.map(|pool| pool.lapses_at);
        if !is_restoring || end(pool) >= end(subscription.lifecycle.pool) {
            subscription.lifecycle.pool = pool;
        }
        for member in members.iter().filter(|_| !is_restoring) {
            if member.id != subscription.id && member.lifecycle.pool != pool {
                self.store.request_review(&member.id).await?;
            }
        }
        Ok(())
    }

    /// Returns the other members in service of the subscription's pool, if it is in service itself.
    pub(crate) async fn other_members(
        &self,
        subscription: &Subscription,
    ) -> Result<Vec<Subscription>, StoreError> {
        let is_pooled = subscription.lifecycle.pool.is_some() && subscription.is_served();
        let Some(carry) = subscription.carry.as_ref().filter(|_| is_pooled) else {
            return Ok(Vec::new());
        };
        let mut members = self.store.subscriptions_for(&carry.space).await?;
        members.retain(|other| other.id != subscription.id && other.is_served());
        Ok(members)
    }

    /// Stops charging the balance of a subscription that no longer exists.
    pub(super) async fn stop_charges(
        &self,
        id: &SubscriptionId,
        now: u64,
    ) -> Result<(), StoreError> {
        let ledger = self.store.ledger_state(id).await?;
        let mut terms = ledger.terms();
        if terms.monthly_rate != Money::ZERO && ledger.balance().state(now) != State::Lapsed {
            terms.bytes = 0;
            terms.monthly_rate = Money::ZERO;
            self.store.append_to_ledger(id, terms, &[], now).await?;
        }
        Ok(())
    }

    /// Returns the other subscriptions that name the same account and are in service.
    async fn siblings(&self, subscription: &Subscription) -> Result<Vec<Subscription>, StoreError> {
        let Some(carry) = &subscription.carry else {
            return Ok(Vec::new());
        };
        let mut siblings = self.store.subscriptions_of(&carry.account).await?;
        siblings.retain(|other| other.id != subscription.id && other.is_served());
        Ok(siblings)
    }

    /// Returns the size and the rate that the subscription is charged for. `siblings` are the
    /// account's other subscriptions that are in service. If several subscriptions of one account
    /// host the same space, only the first in [`Subscription::payment_order`] pays for it.
    async fn terms(
        &self,
        subscription: &Subscription,
        Measurement { usage, limits }: &Measurement,
        siblings: &[Subscription],
    ) -> Result<Terms, StoreError> {
        let now = limits.now;
        let mut paid_elsewhere = BTreeSet::new();
        for sibling in siblings {
            if let Some(carry) = &sibling.carry
                && sibling.ledger.balance().state(now) != State::Lapsed
                && sibling.payment_order(now) < subscription.payment_order(now)
            {
                let (_, report) =
                    quota_usage(self.store, &self.policy.get(), &carry.space, now).await?;
                paid_elsewhere.extend(report.hosted.into_iter().chain([carry.space]));
            }
        }

        let mut usage = usage.clone();
        usage
            .passed
            .retain(|passed| !paid_elsewhere.contains(&passed.space));
        if subscription
            .referrer_id()
            .is_some_and(|space| paid_elsewhere.contains(&space))
        {
            usage.carry_space_bytes = 0;
        }

        let mut terms = self
            .policy
            .get()
            .terms(&subscription.id, usage.evaluate(limits, now).bytes);
        if !self.policy.is_price_known() {
            terms = subscription.ledger.terms();
        }
        terms.is_paused = subscription.lifecycle.is_on_hold()
            || self.policy.get().closing.date().is_some()
            || (terms.is_paused && !self.policy.is_closing_known());
        if !subscription.is_served() {
            terms.bytes = 0;
            terms.monthly_rate = Money::ZERO;
        }
        Ok(terms)
    }

    /// Whether the newly `measured` monthly rate is below the rate in the ledger while a restore is
    /// incomplete. Spaces that are not restored yet may then be the only reason for the lower rate.
    async fn may_be_undercounted(
        &self,
        subscription: &Subscription,
        measured: Terms,
    ) -> Result<bool, StoreError> {
        let purpose = Purpose::ChargeLess(subscription.id);
        Ok(subscription.is_served()
            && measured.monthly_rate < subscription.ledger.terms().monthly_rate
            && self.store.permit(purpose).await?.is_err())
    }

    /// Writes `subscription` as its next revision. Returns `false` if the stored subscription has
    /// changed since it was read.
    pub(crate) async fn save_subscription(
        &self,
        subscription: &mut Subscription,
    ) -> Result<bool, StoreError> {
        let replaces = Some(subscription.revision);
        subscription.revision += 1;
        let change = SubscriptionChange::new(subscription, replaces);
        let outcome = self.store.write_subscription(&change).await?;
        self.control.publish(Topic::Subscriptions).await;
        Ok(outcome == WriteOutcome::Written)
    }

    /// Records that `account` has the new address `id`, so that its other addresses are told.
    pub(crate) async fn announce_address(
        &self,
        account: &SubscriptionId,
        id: &ContentId,
        now: u64,
    ) -> Result<(), StoreError> {
        let action = Action {
            at: now,
            recipient: id.to_string(),
            cancelled: None,
        };
        self.update_lifecycle(account, |lifecycle| lifecycle.record_action(&action))
            .await
    }

    /// Applies `change` to a subscription's lifecycle, if the subscription exists.
    pub(crate) async fn update_lifecycle(
        &self,
        id: &SubscriptionId,
        change: impl Fn(&mut Lifecycle),
    ) -> Result<(), StoreError> {
        for _ in 0..MAX_ATTEMPTS {
            let Some(mut subscription) = self.store.subscription(id).await? else {
                return Ok(());
            };
            let before = subscription.lifecycle.clone();
            change(&mut subscription.lifecycle);
            if subscription.lifecycle == before || self.save_subscription(&mut subscription).await?
            {
                return Ok(());
            }
        }
        let message = "a subscription kept changing while its payments were recorded";
        Err(StoreError::Unavailable(message.to_owned()))
    }
}
