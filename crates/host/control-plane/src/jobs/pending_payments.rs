//! Finds the payments that may be under way, for which a sweep must wait.

use std::collections::BTreeMap;

use billing::retention::PaymentAttempt;
use billing::retention::outlasts_payments;
use jobs::Error;
use minca_hosting::retention::{Cause, Notice};
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::{Store, StoreError, Usage};

use crate::billing::wallet::ScanProgress;
use crate::billing::{Ledgers, Payments, Period, SubscriptionService};

/// The payments that were under way when a sweep began.
pub(super) struct PendingPayments {
    /// What the payment provider reports.
    attempts: Evidence<PaymentAttempt>,
    /// The earliest time of a wallet payment that the scan of the chain may not have credited yet.
    unread: Evidence<u64>,
    /// When the host last took payments by a method that was since removed from its settings. The
    /// sweep assumes that each subscriber whom this kept from paying would have paid.
    payments_ended_at: Option<u64>,
}

/// One kind of evidence of payments, indexed by what the payments would save from deletion.
struct Evidence<T> {
    by_subscription: BTreeMap<SubscriptionId, T>,
    /// The same evidence, under each offline space that the payment would bring back online. The
    /// sweep must keep that space even when it handles a different subscription that retains it.
    by_space: BTreeMap<ContentId, Vec<T>>,
}

/// Asks the payment provider and the wallet records for [`PendingPayments`].
pub(super) struct PendingPaymentSearch<'a> {
    store: &'a Store,
    has_provider: bool,
    takes_payments: bool,
    ledgers: Ledgers<'a>,
    payments: Payments<'a>,
    progress: ScanProgress<'a>,
}

impl PendingPaymentSearch<'_> {
    pub(super) fn new(service: &SubscriptionService) -> PendingPaymentSearch<'_> {
        PendingPaymentSearch {
            store: &service.store,
            has_provider: service.provider().is_some(),
            takes_payments: service.takes_payments(),
            ledgers: service.ledgers(),
            payments: service.payments(),
            progress: ScanProgress::new(service),
        }
    }

    /// Reconciles the ledgers with the provider, and returns the payments that are still under way.
    pub(super) async fn run(&self, now: u64) -> Result<PendingPayments, Error> {
        let mut attempts = BTreeMap::new();
        if self.has_provider {
            (_, attempts) = self.payments.reconcile(Period::Recent).await?;
        }
        let mut payments_ended_at = self.payments.payments_ended_at().await?;
        if !self.takes_payments {
            payments_ended_at = payments_ended_at.max(self.progress.last_read_at().await?);
        }
        let unread = self.progress.unread_payments().await?;
        // A dispute postpones a deletion without limit, so it protects only its own subscription.
        let is_limited = |attempt| attempt != PaymentAttempt::Dispute;
        Ok(PendingPayments {
            attempts: self.with_spaces(attempts, is_limited, now).await?,
            unread: self.with_spaces(unread, |_| true, now).await?,
            payments_ended_at,
        })
    }

    /// Also indexes each value by its subscription's offline spaces, if `covers_spaces` accepts it.
    async fn with_spaces<T: Copy>(
        &self,
        by_subscription: BTreeMap<SubscriptionId, T>,
        covers_spaces: fn(T) -> bool,
        now: u64,
    ) -> Result<Evidence<T>, StoreError> {
        let mut by_space = BTreeMap::<_, Vec<T>>::new();
        for (id, &value) in &by_subscription {
            if covers_spaces(value)
                && let Some(payer) = self.store.subscription(id).await?
            {
                for offline in self.ledgers.offline_spaces_of(&payer, now).await? {
                    by_space.entry(offline.space).or_default().push(value);
                }
            }
        }
        Ok(Evidence {
            by_subscription,
            by_space,
        })
    }
}

impl PendingPayments {
    /// The greatest [`PaymentAttempt`] that could save the data of `notice`. The subscription `id`
    /// has that notice and `usage`.
    pub(super) fn attempt(
        &self,
        id: &SubscriptionId,
        usage: &Usage,
        notice: &Notice,
    ) -> Option<PaymentAttempt> {
        let is_payable =
            notice.cause.is_undone_by_payment() || notice.cause == Cause::SharedSpaceLimit;
        let prevented = self
            .payments_ended_at
            .filter(|at| is_payable && outlasts_payments(notice, *at))
            .map(|_| PaymentAttempt::Payment);
        self.attempts
            .about(id, usage, notice)
            .chain(prevented)
            .max()
    }

    /// The earliest time of an uncredited wallet payment for the same data, in seconds since 1970.
    pub(super) fn unread_since(
        &self,
        id: &SubscriptionId,
        usage: &Usage,
        notice: &Notice,
    ) -> Option<u64> {
        self.unread.about(id, usage, notice).min()
    }
}

impl<T: Copy> Evidence<T> {
    fn about(
        &self,
        id: &SubscriptionId,
        usage: &Usage,
        notice: &Notice,
    ) -> impl Iterator<Item = T> {
        let retained = usage
            .retained()
            .filter(|(_, ending)| notice.covers(*ending));
        let all = usage
            .passed
            .iter()
            .filter(|_| notice.cause.affects_all_spaces());
        let spaces = retained
            .map(|(space, _)| space)
            .chain(all.map(|passed| passed.space));
        let by_others = spaces
            .filter_map(|space| self.by_space.get(&space))
            .flatten();
        by_others.chain(self.by_subscription.get(id)).copied()
    }
}
