//! Asks the model about the time that retained spaces were offline (08 §18). Each `now` is in seconds
//! since 1970.

use billing::facts::Facts;
use billing::offline::{self, Forecast, Settlement};
use billing::subscription::Subscription;
use billing::usage::OfflineSpace;
use minca_hosting::billing::Money;
use minca_hosting::retention::Notice;
use minca_hosting::status::Quote;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::StoreError;

use super::Ledgers;

impl Ledgers<'_> {
    /// See [`offline::offline_spaces`].
    pub(crate) async fn offline_spaces_of(
        &self,
        key: &Subscription,
        now: u64,
    ) -> Result<Vec<OfflineSpace>, StoreError> {
        self.ask(key.id, now, |facts| offline::offline_spaces(facts, key))
            .await
    }

    /// Charges for the time offline of the spaces that go online when `key` attaches `space`. The
    /// writes of a [`Settlement::After`] have been applied.
    pub(crate) async fn settle_attachment(
        &self,
        key: &Subscription,
        space: &ContentId,
        now: u64,
    ) -> Result<Settlement, StoreError> {
        let settle = |facts: &Facts| offline::settle_service(facts, key, Some(*space));
        let mut settlement = self.ask(key.id, now, settle).await?;
        if let Settlement::After(writes) = &mut settlement {
            Box::pin(self.apply(&key.id, std::mem::take(writes), now)).await?;
        }
        Ok(settlement)
    }

    /// See [`offline::would_resume`].
    pub(crate) async fn would_resume(
        &self,
        key: &Subscription,
        payment: Money,
        now: u64,
    ) -> Result<bool, StoreError> {
        self.ask(key.id, now, |facts| {
            offline::would_resume(facts, key, payment)
        })
        .await
    }

    /// See [`offline::quote_for_space`].
    pub(crate) async fn quote_own_payment(
        &self,
        space: &ContentId,
        notice: Notice,
        now: u64,
    ) -> Result<Option<Money>, StoreError> {
        let id = SubscriptionId::Space(*space);
        let own = self.store.subscription(&id).await?;
        let own = own.unwrap_or_else(|| Subscription::new(id, now));
        let bytes = self.store.stored_size(space).await?;
        self.ask(id, now, |facts| {
            offline::quote_for_space(facts, &own, bytes, notice)
        })
        .await
    }

    /// See [`offline::quote`].
    pub(crate) async fn quote(
        &self,
        key: &Subscription,
        attaching: Option<&ContentId>,
        now: u64,
    ) -> Result<Quote, StoreError> {
        self.ask(key.id, now, |facts| {
            offline::quote(facts, key, attaching.copied())
        })
        .await
    }

    /// Returns an [`offline::forecast`] for each of the alternative `payments`.
    pub(crate) async fn forecast(
        &self,
        key: &Subscription,
        quote: &Quote,
        deleted_spaces: &[ContentId],
        payments: &[Money],
        now: u64,
    ) -> Result<Vec<Option<Forecast>>, StoreError> {
        let forecasts = |facts: &Facts| {
            let forecast = |&payment| offline::forecast(facts, key, quote, deleted_spaces, payment);
            payments.iter().map(forecast).collect()
        };
        self.ask(key.id, now, forecasts).await
    }
}
