//! Builds a subscription's [`Standing`].

use billing::reader::Reader;
use billing::standing::Standing;
use billing::subscription::Subscription;
use minca_hosting::subscription::SubscriptionId;
use store::StoreError;

use super::{Ledgers, Notices};
use crate::providers::payments::{LedgerIndex, payment_key};

/// Finds the standing of subscriptions. It writes nothing.
pub struct Standings<'a> {
    pub(super) notices: Notices<'a>,
    pub(super) ledgers: Ledgers<'a>,
}

impl Standings<'_> {
    /// Returns the standing of `subscription` at `now`, in seconds since 1970.
    pub async fn of(&self, subscription: &Subscription, now: u64) -> Result<Standing, StoreError> {
        let mut standing = self.without_quote(subscription, now).await?;
        let ledgers = &self.ledgers;

        for debit in subscription.lifecycle.open_debits(now) {
            let key = payment_key(&debit.id);
            if ledgers.store.holder_of(&key).await?.is_none() {
                standing.pending = standing.pending + debit.amount;
            }
        }

        // Work out the price of resuming if the service has ended. A deletion notice usually shows
        // that, but a suspension withdraws the notices, so check the ending too.
        let mut needs_quote =
            !standing.notices.is_empty() || subscription.lifecycle.ending().is_some();
        if matches!(subscription.id, SubscriptionId::Space(_)) && subscription.pass.is_none() {
            let spaces = ledgers.offline_spaces_of(subscription, now).await?;
            needs_quote = !spaces.is_empty();
        }
        if needs_quote {
            let quote = Box::pin(ledgers.quote(subscription, None, now)).await?;
            standing.amount_due = quote.amount_due;
        }

        Ok(standing)
    }

    /// Like [`Standings::of`], with only what `reader` may learn. Pages and mails use this.
    pub(crate) async fn for_reader(
        &self,
        reader: Reader,
        subscription: &Subscription,
        now: u64,
    ) -> Result<Standing, StoreError> {
        Ok(reader.restrict_standing(Box::pin(self.of(subscription, now)).await?))
    }

    /// Like [`Standings::of`], without `amount_due` and `pending`, which cost the most queries.
    pub async fn without_quote(
        &self,
        subscription: &Subscription,
        now: u64,
    ) -> Result<Standing, StoreError> {
        let finder = &self.notices;
        let notices = Box::pin(finder.of(subscription)).await?;
        let is_space = matches!(subscription.id, SubscriptionId::Space(_));
        let mut kept_by_others = Vec::new();
        let mut deleted_spaces = Vec::new();
        if subscription.lifecycle.deleted_at > 0
            || notices
                .iter()
                .any(|stated| is_space || !stated.spaces.is_empty())
        {
            let usage = finder.usage_of(subscription).await?;
            kept_by_others = Box::pin(finder.kept_by_others(subscription, &usage)).await?;
            deleted_spaces = Box::pin(finder.deleted_spaces(&usage, now)).await?;
        }

        let mut standing = Standing::new(subscription, kept_by_others, &finder.policy.get(), now);
        standing.notices = notices;
        standing.deleted_spaces = deleted_spaces;
        Ok(standing)
    }
}
