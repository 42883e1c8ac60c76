//! Charges for the time that retained spaces were offline, before they go online again (08 §18).

use std::collections::BTreeSet;

use minca_hosting::billing::{Event, Money, Posting, State, Terms};
use minca_hosting::lifecycle::former_space_key;
use minca_hosting::offline::{OfflineSpace, OfflineTariff, Quote};
use minca_hosting::policy::SharedPolicy;
use minca_hosting::pool::Pool;
use minca_hosting::quota::Limits;
use minca_hosting::retention::Notice;
use minca_hosting::review::PassChange;
use minca_hosting::subscription::{Subscription, SubscriptionId};
use minca_record::content_id::ContentId;
use store::{Store, StoreError};

use super::ledger::{Ledgers, Measurement};

/// The result of charging for the time offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settlement {
    /// Nothing is owed.
    Settled,
    /// The subscription or its spaces have changed, for example by this charge. Read them again.
    Changed,
    /// The balance does not cover the charge, and nothing was charged.
    InsufficientBalance,
}

/// A subscription's state after a payment.
#[derive(Clone, Copy)]
pub(crate) struct Forecast {
    /// The size and the rate that are charged once the offline spaces are online again.
    pub(crate) terms: Terms,
    /// When the paid time ends, in seconds since 1970.
    pub(crate) paid_until: u64,
}

/// Quotes and posts the charges for time offline, and predicts how long a payment would last.
pub(crate) struct OfflineCharges<'a> {
    pub(super) store: &'a Store,
    pub(super) policy: &'a SharedPolicy,
    pub(super) ledgers: Ledgers<'a>,
}

impl OfflineCharges<'_> {
    /// Time offline is free while the stored price is unreadable, because a charge could be too
    /// high.
    fn has_price(&self) -> bool {
        self.policy.get().pricing.is_some() && self.policy.is_price_known()
    }

    /// Returns the offline spaces that `subscription` wants hosted. For a self-funded space's
    /// subscription, that includes the space itself even before a pass has been submitted. `now` is
    /// in seconds since 1970.
    pub(crate) async fn offline_spaces_of(
        &self,
        subscription: &Subscription,
        now: u64,
    ) -> Result<Vec<OfflineSpace>, StoreError> {
        let root = match subscription.id {
            SubscriptionId::Space(space) => Some(space),
            SubscriptionId::Account(_) => subscription.referrer_id(),
        };
        let Some(root) = root.filter(|_| self.has_price()) else {
            return Ok(Vec::new());
        };

        let mut spaces = self.store.offline_spaces(&root, now).await?;
        if let Some(carry) = &subscription.carry
            && spaces.iter().any(|offline| offline.is_new)
        {
            // The store marks a space as new to the account by looking only at the carry spaces
            // that are attached now. Clear that mark for the spaces that the account hosted through
            // an earlier carry space.
            let subscriptions = self.store.subscriptions_of(&carry.account).await?;
            let former: BTreeSet<&String> = subscriptions
                .iter()
                .flat_map(|subscription| &subscription.lifecycle.former_spaces)
                .collect();
            for offline in &mut spaces {
                offline.is_new &=
                    !former.contains(&former_space_key(&carry.account, &offline.space));
            }
        }
        Ok(spaces)
    }

    /// Returns the offline spaces that go back online as soon as the service of `subscription`
    /// resumes. `attaching` is a carry space or a self-funded space that a request is about to
    /// attach, if any. The offline spaces that it would bring online are included.
    async fn paused_spaces(
        &self,
        subscription: &Subscription,
        attaching: Option<&ContentId>,
        now: u64,
    ) -> Result<Vec<OfflineSpace>, StoreError> {
        let mut spaces = self.offline_spaces_of(subscription, now).await?;
        if let Some(space) = attaching.filter(|_| self.has_price()) {
            spaces.extend(self.store.offline_spaces(space, now).await?);
        }
        spaces.retain(|offline| offline.is_paused);
        spaces.sort_by_key(|offline| offline.space);
        spaces.dedup_by_key(|offline| offline.space);
        Ok(spaces)
    }

    /// Charges for the time offline of the spaces that go online when the service resumes, or when
    /// the space `attaching` is attached.
    pub(crate) async fn settle_service(
        &self,
        subscription: &Subscription,
        attaching: Option<&ContentId>,
        now: u64,
    ) -> Result<Settlement, StoreError> {
        let mut spaces = self.paused_spaces(subscription, attaching, now).await?;
        if spaces.is_empty() {
            return Ok(Settlement::Settled);
        }

        let measured = self.ledgers.measure(subscription, now).await?;
        let policy = self.policy.get();
        let tariff = OfflineTariff::new(subscription, &policy, &measured.usage, &measured.limits);
        let (optional, required): (Vec<_>, Vec<_>) = spaces
            .iter()
            .partition(|offline| tariff.is_optional(offline));
        let carry_space = subscription.carry.as_ref().map(|carry| carry.space);
        let is_covered = tariff.is_covered(&spaces, Money::ZERO);

        if !is_covered
            && !optional.is_empty()
            && tariff.is_covered(&required, Money::ZERO)
            && let (Some(ending), Some(carry_space)) =
                (subscription.lifecycle.ending(), carry_space)
        {
            // The balance covers only the spaces without which the service cannot resume. Withhold
            // the other spaces, and keep their deletion date. Each of them goes online once the
            // balance covers its time offline.
            let withhold = |offline: &OfflineSpace| {
                (
                    offline.space,
                    PassChange::Withhold {
                        bytes: offline.bytes,
                        ending,
                    },
                )
            };
            let changes: Vec<_> = optional.iter().map(withhold).collect();
            self.store.change_passes(&carry_space, &changes, 0).await?;
            return Ok(Settlement::Changed);
        }

        if let Some(new) =
            attaching.filter(|new| is_covered && carry_space.is_some_and(|old| old != **new))
        {
            // The carry space is being replaced, so do not charge for the old one, which stays
            // offline. Each of its spaces is charged for only if the new carry space has a pass for
            // that space.
            spaces = self.store.offline_spaces(new, now).await?;
            spaces.retain(|offline| offline.is_paused);
            if spaces.is_empty() {
                return Ok(Settlement::Settled);
            }
        }

        self.settle(subscription, &measured, &spaces).await
    }

    /// Finds the subscription's spaces that are withheld only because their time offline is unpaid,
    /// and charges that time for as many of them as the balance covers. `trusted` is
    /// `Clocks::trusted`.
    pub(super) async fn settle_passes(
        &self,
        subscription: &Subscription,
        measured: &Measurement,
        trusted: u64,
    ) -> Result<Settlement, StoreError> {
        let Measurement { usage, limits } = measured;
        let unpaid = usage.evaluate(limits, trusted).unpaid();
        if unpaid.is_empty() {
            return Ok(Settlement::Settled);
        }

        let mut spaces = self.offline_spaces_of(subscription, limits.now).await?;
        spaces.retain(|offline| unpaid.contains(&offline.space));
        let mut ledger = Vec::new();
        if spaces.iter().any(|offline| offline.is_new) {
            ledger = self.store.ledger_entries(&subscription.id).await?;
        }

        let spaces = OfflineTariff::new(subscription, &self.policy.get(), usage, limits)
            .select(spaces, &ledger);
        if spaces.is_empty() {
            return Ok(Settlement::InsufficientBalance);
        }

        let settlement = self.settle(subscription, measured, &spaces).await?;
        if spaces.iter().any(|offline| offline.is_new) {
            self.ledgers
                .update_lifecycle(&subscription.id, |lifecycle| {
                    lifecycle.accepted_charge = Money::ZERO
                })
                .await?;
        }
        Ok(settlement)
    }

    async fn settle(
        &self,
        subscription: &Subscription,
        Measurement { usage, limits }: &Measurement,
        spaces: &[OfflineSpace],
    ) -> Result<Settlement, StoreError> {
        let id = &subscription.id;
        let policy = self.policy.get();
        let tariff = OfflineTariff::new(subscription, &policy, usage, limits);
        let postings = tariff.postings(spaces);
        // After a rollback, the ledger that was restored from the bucket may already contain this
        // charge. The balance then need not cover the charge a second time.
        let is_posted = !postings.is_empty() && self.store.has_postings(id, &postings).await?;
        if !is_posted && !tariff.is_covered(spaces, Money::ZERO) {
            return Ok(Settlement::InsufficientBalance);
        }
        self.store
            .pay_offline_time(id, &postings, spaces, limits.now)
            .await?;
        Ok(Settlement::Changed)
    }

    /// Whether adding `payment` to the balance would cover the time offline that `subscription`
    /// must pay for before its ended service can resume.
    pub(crate) async fn would_resume(
        &self,
        subscription: &Subscription,
        payment: Money,
        now: u64,
    ) -> Result<bool, StoreError> {
        let mut spaces = self.paused_spaces(subscription, None, now).await?;
        let Measurement { usage, limits } = self.ledgers.measure(subscription, now).await?;
        let policy = self.policy.get();
        let tariff = OfflineTariff::new(subscription, &policy, &usage, &limits);
        spaces.retain(|offline| !tariff.is_optional(offline));
        Ok(tariff.is_covered(&spaces, payment))
    }

    /// Returns the amount that someone must pay into the self-funded subscription of `space` to
    /// bring the space back online. The amount is enough on any day until `notice` comes due. The
    /// space need not be offline yet. Returns `None` if no payment is needed.
    pub(crate) async fn quote_own_payment(
        &self,
        space: &ContentId,
        notice: Notice,
        now: u64,
    ) -> Result<Option<Money>, StoreError> {
        let id = SubscriptionId::Space(*space);
        let own = self.store.subscription(&id).await?;
        let own = own.unwrap_or_else(|| Subscription::new(id, now));
        let offline = OfflineSpace {
            space: *space,
            bytes: self.store.stored_size(space).await?,
            offline_at: notice.ends_at,
            since: notice.ends_at,
            until: notice.due_at(),
            is_paused: true,
            is_new: false,
        };
        let Measurement { usage, limits } = self.ledgers.measure(&own, now).await?;
        let quote = OfflineTariff::new(&own, &self.policy.get(), &usage, &limits).quote(&[offline]);
        Ok(quote.amount_due)
    }

    /// Quotes the payments that bring the offline spaces of `subscription` back online, including
    /// the spaces that attaching the space `attaching` would add.
    pub(crate) async fn quote(
        &self,
        subscription: &Subscription,
        attaching: Option<&ContentId>,
        now: u64,
    ) -> Result<Quote, StoreError> {
        let policy = self.policy.get();
        // No payment brings back a subscriber whom the host does not admit.
        if attaching.is_none()
            && subscription.referrer_id().is_some()
            && !subscription.is_allowed(&policy)
        {
            return Ok(Quote::default());
        }

        let (spaces, measured) = self.quoted_spaces(subscription, attaching, now).await?;
        let tariff = OfflineTariff::new(subscription, &policy, &measured.usage, &measured.limits);
        Ok(tariff.quote(&spaces))
    }

    /// Returns the offline spaces that a payment can bring back, and the subscription's usage, on
    /// which their price depends. The usage is empty if there are no offline spaces.
    async fn quoted_spaces(
        &self,
        subscription: &Subscription,
        attaching: Option<&ContentId>,
        now: u64,
    ) -> Result<(Vec<OfflineSpace>, Measurement), StoreError> {
        let mut measured = Measurement::default();
        let mut spaces = self.offline_spaces_of(subscription, now).await?;
        if !spaces.is_empty() || attaching.is_some() {
            measured = self.ledgers.measure(subscription, now).await?;
            let usage = &measured.usage;
            let limits = &measured.limits;
            let excluded = usage
                .passed
                .iter()
                .filter(|passed| limits.exclusion(passed).is_some());
            let excluded: BTreeSet<_> = excluded.map(|passed| passed.space).collect();
            spaces.retain(|offline| !offline.is_paused && !excluded.contains(&offline.space));
            spaces.extend(self.paused_spaces(subscription, attaching, now).await?);
        }
        measured.limits.now = now;
        Ok((spaces, measured))
    }

    /// Returns one forecast for each of the alternative `payments`, as if that payment settled at
    /// `now`, in seconds since 1970. A forecast is `None` if the payment does not cover the debt
    /// and the time offline. `quote` is the subscription's current quote. `deleted_spaces` are not
    /// counted. Nothing is written.
    ///
    /// A forecast reveals the subscription's balance and size.
    pub(crate) async fn forecast(
        &self,
        subscription: &Subscription,
        quote: &Quote,
        deleted_spaces: &[ContentId],
        payments: &[Money],
        now: u64,
    ) -> Result<Vec<Option<Forecast>>, StoreError> {
        let policy = self.policy.get();
        let (mut offline, _) = self.quoted_spaces(subscription, None, now).await?;
        for space in &mut offline {
            // A space that returns together with the service is charged for without asking the
            // payer.
            space.is_new &= !space.is_paused;
        }
        let mut entries = Vec::new();
        if offline.iter().any(|space| space.is_new) {
            entries = self.store.ledger_entries(&subscription.id).await?;
        }
        let mut usage = self.ledgers.measure(subscription, now).await?.usage;
        usage
            .passed
            .retain(|passed| !deleted_spaces.contains(&passed.space));
        let mut others = Vec::new();
        if let Some(referrer) = subscription.referrer_id() {
            others = self.store.subscriptions_for(&referrer).await?;
            others.retain(|other| other.id != subscription.id);
        }
        let mut forecasts = Vec::new();
        for &payment in payments {
            let mut paid = after_payment(subscription, quote, payment, now);
            let mut attached = others.clone();
            attached.push(paid.clone());
            let is_pool_paid = paid
                .lifecycle
                .pool
                .is_some_and(|pool| pool.paid_until > now);
            paid.lifecycle.pool = Pool::of(&attached, &policy, now).filter(|_| is_pool_paid);
            let limits = Limits::new(&attached, &policy, now);
            let tariff = OfflineTariff::new(&paid, &policy, &usage, &limits);
            let returning = tariff.select(offline.clone(), &entries);
            let mut charges = tariff.postings(&returning);
            let is_covered = offline
                .iter()
                .all(|space| space.is_new || returning.contains(space));

            let mut measured = Measurement {
                usage: usage.clone(),
                limits,
            };
            for passed in &mut measured.usage.passed {
                if returning.iter().any(|space| space.space == passed.space) {
                    passed.offline_since = None;
                }
            }
            let terms = self.ledgers.terms_to_record(&paid, &measured).await?;
            charges.push(paid.ledger.usage_posting(terms, now));
            paid.ledger.append(terms, charges, now);
            let is_active = paid.ledger.balance().state(now) == State::Active;
            forecasts.push((is_covered && is_active).then(|| Forecast {
                terms,
                paid_until: paid.project(&policy, now).paid_until,
            }));
        }
        Ok(forecasts)
    }
}

/// Returns a copy of `subscription` that has received `payment` and is in service.
fn after_payment(
    subscription: &Subscription,
    quote: &Quote,
    payment: Money,
    now: u64,
) -> Subscription {
    let mut paid = subscription.clone();
    let posting = Posting {
        key: "forecast".to_owned(),
        event: Event::Payment(payment),
    };
    paid.ledger
        .append(subscription.ledger.terms(), vec![posting], now);
    paid.lifecycle.resume(now);
    if let Some((offer, _)) = &quote.offer
        && payment >= *offer
    {
        paid.lifecycle.accepted_charge = *offer;
    }
    paid
}
