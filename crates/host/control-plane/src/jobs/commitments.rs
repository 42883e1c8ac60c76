//! Updates the *commitments*: the price and the admission rule that subscribers can rely on. A
//! lower price applies at once, and a higher one 30 days after it is announced.

use minca_hosting::commitments::Commitments;
use minca_hosting::subscription::SubscriptionId;
use minca_record::did::Did;
use store::{DecisionContent, Purpose, RecordKind, StoreError, Topic};

use crate::billing::{PAGE_SIZE, SubscriptionService};

impl SubscriptionService {
    /// Announces or applies the changes of settings that are due. Does not wait for the backup,
    /// because losing this write can only delay a rise in price.
    pub(super) async fn update_commitments(&self) -> Result<(), StoreError> {
        let store = &self.store;
        // Change nothing while the database may be older than the bucket.
        if store.permit(Purpose::ChargeNewPrices).await?.is_err() {
            return Ok(());
        }

        let settings = self.policy.settings();
        let stored = store.commitments().await?;
        let ids = store.record_ids(RecordKind::Subscription, None, 1).await?;
        let next = match stored.clone() {
            None if settings.is_free || ids.is_empty() => return Ok(()),
            Some(mut next) if !ids.is_empty() => {
                next.follow(&settings, self.time().read_clocks().await?);
                if next.delays_approval(&settings) {
                    next.is_private = self.are_payers_admitted().await?;
                }
                next
            }
            _ => Commitments::new(&settings),
        };

        if stored.as_ref() != Some(&next) {
            let content = DecisionContent::Commitments(Box::new(next));
            store.decide(&content, "", (self.clock)()).await?;
            self.control.publish(Topic::Subscriptions).await;
        }
        Ok(())
    }

    /// Whether every paying account is admitted. Starts at the page of subscriptions on which the
    /// last call found an unadmitted one, so repeated calls read one page each.
    async fn are_payers_admitted(&self) -> Result<bool, StoreError> {
        let mut after = self.admission_cursor.lock().await;
        let mut is_whole_pass = after.is_none();
        loop {
            let (accounts, next) = self.unadmitted_payers(after.as_ref()).await?;
            if !accounts.is_empty() {
                return Ok(false);
            }

            *after = next;
            if next.is_none() && std::mem::replace(&mut is_whole_pass, true) {
                return Ok(true);
            }
        }
    }

    /// Returns the paying accounts that `hosting.approval` would exclude, among one page of the
    /// subscriptions after `after`. Also returns where the next page starts, unless this is the
    /// last.
    ///
    /// # Errors
    /// If the database fails.
    pub async fn unadmitted_payers(
        &self,
        after: Option<&SubscriptionId>,
    ) -> Result<(Vec<Did>, Option<SubscriptionId>), StoreError> {
        let settings = self.policy.settings();
        let page = self.store.subscriptions(after, PAGE_SIZE).await?;
        let accounts = page
            .iter()
            .filter_map(|each| each.unadmitted_payer(&settings));
        Ok((
            accounts.collect(),
            page.get(PAGE_SIZE - 1).map(|last| last.id),
        ))
    }
}
