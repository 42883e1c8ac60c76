//! The step of the billing round that puts changed settings in force, when their time has come.

use minca_hosting::commitments::Commitments;
use minca_hosting::subscription::SubscriptionId;
use minca_record::did::Did;
use store::{DecisionContent, RecordKind, StoreError, Topic};

use crate::billing::{PAGE_SIZE, SubscriptionService};

impl SubscriptionService {
    /// Moves the stored commitments towards the settings. Nobody need wait for their backup,
    /// because the loss of a step can only delay a rise.
    pub(super) async fn update_commitments(&self) -> Result<(), StoreError> {
        let store = &self.store;
        let detector = store.detector();
        // The bucket may have later commitments, or subscriptions that the database lacks.
        if detector.is_unverified() || detector.has_tripped() || store.is_restoring().await? {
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

    /// Starts at the page that had a payer last time, so a long wait costs one page in each round.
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

    /// Returns the paying accounts that approval would exclude, among one page of the subscriptions
    /// that follow `after`. Also returns where the next page starts, unless this is the last.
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
