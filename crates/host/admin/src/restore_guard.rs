//! Refuses an export or an erasure while the database may lack some of what it covers.

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::{Deletion, DeletionPermit, may_delete};

use super::Admin;
use super::error::AdminError;

impl Admin {
    /// Fails while a restore may still add subscriptions, ledger entries or spaces.
    pub(super) async fn ensure_restored(&self) -> Result<DeletionPermit, AdminError> {
        let permit = may_delete(&self.store, Deletion::Erasure).await?;
        permit.ok_or_else(|| {
            AdminError::unavailable(
                "a restore is running, so the subscribers and their spaces are not all known yet: \
                 try again when it has finished",
            )
        })
    }

    /// Fails if a restore has deferred one of `ids` or `spaces`, which may then be incomplete.
    pub(super) async fn ensure_not_deferred(
        &self,
        ids: &[SubscriptionId],
        spaces: &[ContentId],
    ) -> Result<(), AdminError> {
        let mut is_deferred = false;
        for id in ids {
            is_deferred |= self.store.is_subscription_deferred(id).await?;
        }
        for space in spaces {
            is_deferred |= self.store.deferred_space(space).await?.is_some();
        }

        if is_deferred {
            return Err(AdminError::unavailable(
                "the restore of this data waits for an object that the bucket fails to read: \
                 `holdfast doctor` prints its key",
            ));
        }
        Ok(())
    }
}
