//! The console's sessions. Times are in seconds since 1970.

use minca_record::content_id::ContentId;
use store_macros::operation;

use crate::error::StoreResult;
use crate::sql::Store;

/// Sessions, each identified by a hash that only its cookie's holder can compute.
impl Store {
    /// Starts a session, and deletes those that have expired by `now`.
    #[operation("audit")]
    pub async fn start_session(
        &self,
        id: &ContentId,
        now: u64,
        expires_at: u64,
    ) -> StoreResult<()> {
        let sql = "DELETE FROM console_sessions WHERE expires_at <= $1";
        self.write(sql, &[&now]).await?;
        let sql = "INSERT INTO console_sessions (id, expires_at) VALUES ($1, $2)";
        self.write(sql, &[id, &expires_at]).await.map(drop)
    }

    /// Whether a session has started, and has neither ended nor expired by `now`.
    #[operation("audit")]
    pub async fn has_session(&self, id: &ContentId, now: u64) -> StoreResult<bool> {
        let sql =
            "SELECT EXISTS (SELECT 1 FROM console_sessions WHERE id = $1 AND expires_at > $2)";
        self.read_one(sql, &[id, &now]).await
    }

    /// Ends one session, or all of them if `id` is `None`.
    #[operation("audit")]
    pub async fn end_sessions(&self, id: Option<&ContentId>) -> StoreResult<()> {
        let sql = "DELETE FROM console_sessions WHERE id = coalesce($1, id)";
        self.write(sql, &[&id]).await.map(drop)
    }
}
