//! Writes confirmed addresses, and their removal, to the bucket.

use jobs::Error;
use minca_record::content_id::ContentId;

use crate::hosting::SubscriptionService;

impl SubscriptionService {
    /// Writes a recipient's current document or its tombstone, unless it is backed up.
    ///
    /// # Errors
    /// If the bucket or the database fails.
    pub async fn back_up_recipient(&self, id: &ContentId) -> Result<(), Error> {
        if let Some(row) = self.store.recipient(id).await?
            && !row.is_backed_up
        {
            self.bucket.put_recipient(id, row.sealed).await?;
            self.store
                .mark_recipient_backed_up(id, row.revision)
                .await?;
        }
        Ok(())
    }
}
