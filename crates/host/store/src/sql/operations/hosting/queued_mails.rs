//! The mails that a page has promised, until they are sent. Times are in seconds since 1970.

use minca_record::content_id::ContentId;
use store_macros::operation;

use crate::error::StoreResult;
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::param::Params;

const INSERT: &str = "INSERT INTO queued_mails (id, due_at, sealed) VALUES ($1, $2, $3)
    ON CONFLICT (id) DO NOTHING";

pub(crate) const DUE: &str =
    "SELECT id FROM queued_mails WHERE due_at <= $1 ORDER BY due_at LIMIT $2";

pub(crate) const CLAIM: &str =
    "UPDATE queued_mails SET due_at = $3 WHERE id = $1 AND due_at <= $2 RETURNING id, sealed";

/// The queue of mails. The store never sees an address.
impl Store {
    /// Queues an encrypted request that is due at `now`. Returns `false` if `id` is taken.
    #[operation("subscriptions")]
    pub async fn queue_mail(&self, id: &ContentId, sealed: &[u8], now: u64) -> StoreResult<bool> {
        let params: Params = &[id, &now, &Some(sealed)];
        Ok(self.write(INSERT, params).await? == 1)
    }

    /// Returns at most `limit` mails that are due at `now`, beginning with the longest overdue.
    #[operation("subscriptions")]
    pub async fn due_mails(&self, now: u64, limit: usize) -> StoreResult<Vec<ContentId>> {
        self.read_all(DUE, &[&now, &limit]).await
    }

    /// Reserves a mail that is due at `now`, by postponing it to `until`. Returns its request, if it
    /// still has one, or `None` if the mail is not due.
    #[operation("subscriptions")]
    pub async fn claim_mail(
        &self,
        id: &ContentId,
        now: u64,
        until: u64,
    ) -> StoreResult<Option<Option<Vec<u8>>>> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        let claimed: Option<(ContentId, Option<Vec<u8>>)> =
            tx.fetch_optional(CLAIM, &[id, &now, &until]).await?;
        tx.commit().await?;
        Ok(claimed.map(|(_, sealed)| sealed))
    }

    /// Replaces a mail's request, and makes it due at `due_at`.
    #[operation("subscriptions")]
    pub async fn postpone_mail(
        &self,
        id: &ContentId,
        sealed: Option<&[u8]>,
        due_at: u64,
    ) -> StoreResult<()> {
        let sql = "UPDATE queued_mails SET sealed = $2, due_at = $3 WHERE id = $1";
        self.write(sql, &[id, &sealed, &due_at]).await.map(drop)
    }

    /// Deletes a mail, if it exists.
    #[operation("subscriptions")]
    pub async fn remove_mail(&self, id: &ContentId) -> StoreResult<()> {
        let sql = "DELETE FROM queued_mails WHERE id = $1";
        self.write(sql, &[id]).await.map(drop)
    }
}
