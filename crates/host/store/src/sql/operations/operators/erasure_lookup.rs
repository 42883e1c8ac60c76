//! Finds the erasure that has deleted a subscription or a space.

use minca_hosting::subscription::SubscriptionId;

use crate::error::StoreResult;
use crate::model::{Decision, DecisionContent, DecisionKey, RecordKey};
use crate::sql::Store;
use crate::sql::operations::spaces::tombstones;

const PAGE_SIZE: usize = 500;

impl Store {
    /// Returns the erasure that was the last deletion of the account's subscription or the space
    /// `id`. Reads all erasures if `id` was ever deleted, so only an operator may cause the call.
    pub async fn last_erasure(&self, id: &SubscriptionId) -> StoreResult<Option<Decision>> {
        // What returns after an erasure starts above that erasure's revision, and so does its next
        // tombstone.
        let revision = match id {
            SubscriptionId::Account(_) => {
                self.deleted_revision(&RecordKey::subscription(id)).await?
            }
            SubscriptionId::Space(space) => {
                let tombstone = self.tombstones(&[*space]).await?.remove(space);
                let stored = self.space_revision(space).await?;
                tombstone.filter(|tombstone| stored < Some(*tombstone))
            }
        };
        let Some(revision) = revision else {
            return Ok(None);
        };

        let is_match = |decision: &Decision| match (&decision.content, id) {
            (DecisionContent::Erasure(erasure), SubscriptionId::Space(space)) => {
                let digest = tombstones::digest(space);
                let mut spaces = erasure.spaces.iter();
                spaces.any(|erased| erased.digest == digest && erased.revision >= revision)
            }
            (DecisionContent::Erasure(erasure), SubscriptionId::Account(_)) => {
                let mut subscriptions = erasure.subscriptions.iter();
                subscriptions.any(|erased| erased.id == *id && erased.revision >= revision)
            }
            _ => false,
        };

        let kind = DecisionKey::ERASURE;
        let mut after = DecisionKey::new(kind, "");
        loop {
            let page = self.decisions(after, kind, PAGE_SIZE).await?;
            let Some(last) = page.last() else {
                return Ok(None);
            };
            after = last.content.key();
            if let Some(found) = page.into_iter().find(is_match) {
                return Ok(Some(found));
            }
        }
    }
}
