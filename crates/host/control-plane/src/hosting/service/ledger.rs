//! Posts payments and measured usage to ledgers (08 §18).

use std::collections::BTreeSet;

use minca_hosting::billing::{Entry, Money, Posting, State, Terms};
use minca_hosting::quota::Limits;
use minca_hosting::subscription::{Subscription, SubscriptionId};
use store::{Milestone, StoreError, Topic, Usage, quota_usage};

use super::SubscriptionService;
use crate::payments::PaymentPurpose;

/// A longer gap between heartbeats is an outage.
pub(in crate::hosting) const MAX_HEARTBEAT_GAP_SECONDS: u64 = 60 * 60;

/// The delay before metering is tried again, if a restore in progress has deferred a decrease of the
/// rate.
const RESTORE_RETRY_SECONDS: u64 = 5 * 60;

/// How often the subscriptions of one account check which of them pays for a space.
const SIBLING_POLL_SECONDS: u64 = 60 * 60;

/// The usage of a subscription's carry space, and the limits that apply to it.
#[derive(Default)]
pub(super) struct Measurement {
    pub(super) usage: Usage,
    pub(super) limits: Limits,
}

impl SubscriptionService {
    /// Adds the postings that are not duplicates, at the subscription's current size, and creates
    /// the subscription if necessary. Returns the new entries.
    ///
    /// The entries are committed but not backed up: call [`Self::back_up`] before acknowledging them.
    pub async fn post(
        &self,
        id: &SubscriptionId,
        postings: &[Posting],
        purpose: Option<PaymentPurpose>,
    ) -> Result<Vec<Entry>, StoreError> {
        let now = self.billing_time().await?;
        // Update the lifecycle before the ledger. After a crash in the other order, the retry would be
        // a duplicate and would skip this update.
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
        let siblings = self.siblings(&subscription).await?;
        let mut terms = self.terms(&subscription, &measured, &siblings).await?;
        let recorded = subscription.ledger.terms();
        if self.may_be_undercounted(&subscription, terms).await? {
            terms = recorded;
        }
        let entries = self
            .store
            .append_to_ledger(id, terms, postings, now)
            .await?;
        if let Some(metrics) = &self.metrics {
            entries.iter().for_each(|entry| metrics.record_entry(entry));
        }
        self.control.publish(Topic::Subscriptions).await;
        Ok(entries)
    }

    /// Measures a subscription's spaces at `now`, the [`billing_time`](Self::billing_time).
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
        let limits = Limits::new(&attached, &self.policy(), now);
        Ok(Measurement { usage, limits })
    }

    /// Charges the subscription for `measured` from now on, and updates its `ledger`. A small change,
    /// or a decrease during a restore, is deferred. Returns when the subscription must be metered
    /// again.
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
        let due = subscription.ledger.metering_due(terms, now);
        if due != Some(now) {
            return Ok(due.into_iter().chain(poll_at).min());
        }
        if self.may_be_undercounted(subscription, terms).await? {
            return Ok(Some(now + RESTORE_RETRY_SECONDS));
        }
        self.store.append_to_ledger(&id, terms, &[], now).await?;
        subscription.ledger = self.store.ledger_state(&id).await?;
        for sibling in siblings {
            self.store.request_review(&sibling.id).await?;
        }
        Ok(poll_at)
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

    /// Returns the size and the rate that the subscription is charged for. If several subscriptions of
    /// one account host a space, only one pays for the space: the oldest with money, or else the oldest
    /// with an overdraft.
    async fn terms(
        &self,
        subscription: &Subscription,
        Measurement { usage, limits }: &Measurement,
        siblings: &[Subscription],
    ) -> Result<Terms, StoreError> {
        let now = limits.now;
        let rank = |each: &Subscription| {
            let state = each.ledger.balance().state(now);
            (
                state == State::Lapsed,
                state == State::Grace,
                each.created_at,
                each.id,
            )
        };
        let mut paid_elsewhere = BTreeSet::new();
        for sibling in siblings {
            if let Some(carry) = &sibling.carry
                && sibling.ledger.balance().state(now) != State::Lapsed
                && rank(sibling) < rank(subscription)
            {
                let (_, report) =
                    quota_usage(&self.store, &self.policy(), &carry.space, now).await?;
                paid_elsewhere.extend(report.hosted.into_iter().chain([carry.space]));
            }
        }
        let mut usage = usage.clone();
        usage
            .passed
            .retain(|passed| !paid_elsewhere.contains(&passed.space));
        if (subscription.referrer_id()).is_some_and(|space| paid_elsewhere.contains(&space)) {
            usage.carry_space_bytes = 0;
        }
        let mut terms = self
            .policy()
            .terms(&subscription.id, usage.evaluate(limits, now).bytes);
        terms.is_paused = subscription.lifecycle.is_on_hold();
        if !subscription.is_served() {
            terms.bytes = 0;
            terms.monthly_rate = Money::ZERO;
        }
        Ok(terms)
    }

    /// Whether the rate may have fallen only because spaces are still being restored.
    async fn may_be_undercounted(
        &self,
        subscription: &Subscription,
        measured: Terms,
    ) -> Result<bool, StoreError> {
        Ok(subscription.is_served()
            && measured.monthly_rate < subscription.ledger.terms().monthly_rate
            && !self.store.is_restore_complete().await?)
    }

    /// The time at which balances are read and changed, in seconds since 1970. Read it before the
    /// balance.
    ///
    /// The time is the earlier of this process's clock and the database's, so that one fast clock
    /// cannot charge for the future. After an outage, the time stays at the last heartbeat until the
    /// next heartbeat has excluded the outage from all balances.
    pub(crate) async fn billing_time(&self) -> Result<u64, StoreError> {
        self.before_outage(self.system_time().await?).await
    }

    /// Returns the time at which requests see subscriptions, in seconds since 1970. This is the process's
    /// own clock, against which the requests' signatures were checked. After an outage, the time stays
    /// at the last heartbeat until the outage has been excluded from all balances.
    pub async fn subscription_time(&self) -> Result<u64, StoreError> {
        self.before_outage((self.clock)()).await
    }

    async fn before_outage(&self, now: u64) -> Result<u64, StoreError> {
        if self.policy().pricing.is_none() {
            return Ok(now);
        }
        let heartbeat = self.store.milestone(Milestone::Heartbeat).await?;
        let is_outage = |at: &u64| now.saturating_sub(*at) > MAX_HEARTBEAT_GAP_SECONDS;
        Ok(heartbeat.filter(is_outage).unwrap_or(now))
    }

    /// The earlier of this process's clock and the database's, in seconds since 1970.
    pub(in crate::hosting) async fn system_time(&self) -> Result<u64, StoreError> {
        Ok((self.clock)().min(self.store.database_clock().await?))
    }
}
