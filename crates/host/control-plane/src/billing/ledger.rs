//! Posts payments to ledgers, and saves subscriptions (08 §18).

use billing::ledger::{Entry, Event, Posting};
use billing::metering::terms_to_record;
use billing::shared_policy::SharedPolicy;
use billing::subscription::{Action, Lifecycle, Subscription};
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::{Control, RecordKey, Store, StoreError, SubscriptionChange, Topic, WriteOutcome};

use super::{BillingClock, MAX_ATTEMPTS, Notices};
use crate::metrics::BillingMetrics;
use crate::providers::payments::PaymentPurpose;

/// Reads and writes subscriptions and their ledgers, for the billing model and for payments.
pub struct Ledgers<'a> {
    pub(super) store: &'a Store,
    pub(super) control: &'a Control,
    pub(super) policy: &'a SharedPolicy,
    pub(super) metrics: Option<&'a BillingMetrics>,
    pub(super) time: BillingClock<'a>,
    pub(super) notices: Notices<'a>,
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
        let terms = self
            .ask(*id, now, |facts| terms_to_record(facts, &subscription))
            .await?;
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

    /// Returns the keys of the subscription's customer, or none if it is the only one.
    pub async fn stored_keys(
        &self,
        subscription: &Subscription,
    ) -> Result<Vec<Subscription>, StoreError> {
        match (&subscription.carry, subscription.lifecycle.pool) {
            (Some(carry), Some(_)) => self.store.subscriptions_for(&carry.space).await,
            _ => Ok(Vec::new()),
        }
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
            is_new_key: false,
        };
        self.update_lifecycle(account, |lifecycle| lifecycle.record_action(&action))
            .await
    }

    /// Records that the key `id` joins the customer with `keys`, so that their addresses are told.
    pub(crate) async fn announce_key(
        &self,
        id: &SubscriptionId,
        keys: &[Subscription],
        now: u64,
    ) -> Result<(), StoreError> {
        let action = Action::new_key(id, now);
        for key in keys {
            self.update_lifecycle(&key.id, |lifecycle| lifecycle.record_action(&action))
                .await?;
        }
        Ok(())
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
