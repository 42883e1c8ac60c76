//! The accounts that have asked to use a private host, and await an operator's approval.

use minca_record::did::Did;
use store_macros::operation;

use crate::error::StoreResult;
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::param::Params;

/// The most accounts that can await an operator's approval at once. Anyone can create accounts, so
/// the list must be bounded. `MAX_PENDING_PER_SOURCE` also limits it per client network.
const MAX_PENDING: usize = 200;
const MAX_PENDING_PER_SOURCE: usize = 20;

const PENDING_SECONDS: u64 = 30 * 24 * 60 * 60;

const UPSERT: &str =
    "INSERT INTO pending_accounts (account, source, requested_at) VALUES ($1, $2, $3)
    ON CONFLICT (account) DO UPDATE SET source = $2, requested_at = $3";

/// Trims the list of requests for an operator's approval, but never deletes the new request of the
/// account `$1`. The first statement keeps only the `$4` newest requests from the client network
/// `$2`. The second deletes expired requests, and keeps at most `$5` in total. It deletes first
/// from the networks that have the most requests, so that a network that floods the list loses its
/// own requests before other networks lose theirs.
const TRIM: [&str; 2] = [
    "DELETE FROM pending_accounts WHERE source = $2 AND account NOT IN (
        SELECT account FROM pending_accounts WHERE source = $2
        ORDER BY account = $1 DESC, requested_at DESC LIMIT $4)",
    "DELETE FROM pending_accounts WHERE requested_at < $3 - $6 OR account NOT IN (
        SELECT account FROM (
            SELECT account, requested_at, count(*) OVER (PARTITION BY source) AS requests
            FROM pending_accounts
        ) counted ORDER BY account = $1 DESC, requests, requested_at DESC LIMIT $5)",
];

/// Requests for approval. Times are in seconds since 1970.
impl Store {
    /// Lists an account as pending, or renews its request. `source` identifies the client's
    /// network.
    #[operation("subscriptions")]
    pub async fn add_pending_account(
        &self,
        account: &Did,
        source: &str,
        now: u64,
    ) -> StoreResult<()> {
        let params: Params = &[
            account,
            &source,
            &now,
            &MAX_PENDING_PER_SOURCE,
            &MAX_PENDING,
            &PENDING_SECONDS,
        ];
        let mut tx = self.begin(TransactionKind::Plain).await?;
        for sql in [UPSERT].into_iter().chain(TRIM) {
            tx.execute(sql, params).await?;
        }
        tx.commit().await
    }

    /// Returns the accounts that have asked for an operator's approval within the 30 days before
    /// `now`, each with the time of its last request, newest first. Times are in seconds
    /// since 1970.
    #[operation("subscriptions")]
    pub async fn pending_accounts(&self, now: u64) -> StoreResult<Vec<(Did, u64)>> {
        let sql = "SELECT account, requested_at FROM pending_accounts WHERE requested_at >= $1
            ORDER BY requested_at DESC, account";
        self.read_all(sql, &[&now.saturating_sub(PENDING_SECONDS)])
            .await
    }

    /// Removes an account's request. Returns false if it had none.
    #[operation("subscriptions")]
    pub async fn remove_pending_account(&self, account: &Did) -> StoreResult<bool> {
        let sql = "DELETE FROM pending_accounts WHERE account = $1";
        Ok(self.write(sql, &[account]).await? > 0)
    }
}
