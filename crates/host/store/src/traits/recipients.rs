//! The addresses that receive reminders.

use async_trait::async_trait;
use minca_record::content_id::ContentId;

use crate::error::StoreResult;
use crate::model::{Enrollment, ListedRecipient, RecipientLimits, RecipientRow};

/// Reminder recipients (08 §20). Writes check revisions and claims instead of the leader's term,
/// because a former leader must still record a mail that it has sent.
#[async_trait]
pub trait RecipientStore: Send + Sync {
    /// Atomically adds a recipient, unless its address is already listed or a limit is reached.
    async fn add_recipient(
        &self,
        row: &RecipientRow,
        limits: RecipientLimits,
    ) -> StoreResult<Enrollment>;

    /// Stores a recipient from its backup, unless it was removed or has that revision or a later
    /// one.
    async fn restore_recipient(&self, row: &RecipientRow) -> StoreResult<()>;

    /// One recipient.
    async fn recipient(&self, id: &ContentId) -> StoreResult<Option<RecipientRow>>;

    /// At most `limit` recipients after `after`, ordered by id.
    async fn recipients(
        &self,
        after: Option<&ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<ListedRecipient>>;

    /// Reserves the right to mail a recipient for `seconds`, by the database's clock. Returns false
    /// if it is no longer at `revision`, or another claim has not expired.
    async fn claim_recipient(
        &self,
        id: &ContentId,
        revision: u64,
        seconds: u64,
    ) -> StoreResult<bool>;

    /// Ends the claim on a recipient that is still at `revision`.
    async fn release_recipient(&self, id: &ContentId, revision: u64) -> StoreResult<()>;

    /// Replaces the document of a recipient that is still at `revision`, increments the revision and
    /// ends any claim.
    async fn update_recipient(
        &self,
        id: &ContentId,
        revision: u64,
        sealed: &[u8],
    ) -> StoreResult<()>;

    /// Erases the documents of the recipients whose id or unsubscribe key is `key`, and returns
    /// their ids.
    async fn remove_recipients(&self, key: &ContentId) -> StoreResult<Vec<ContentId>>;

    /// Records that the bucket has `revision`. The row of a removed recipient is then deleted.
    async fn mark_recipient_backed_up(&self, id: &ContentId, revision: u64) -> StoreResult<()>;
}
