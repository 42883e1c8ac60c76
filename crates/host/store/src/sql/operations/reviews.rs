//! [`ReviewStore`]: the review queue, usage history and idle deadlines.
//!
//! To avoid deadlocks, a transaction writes to `reviews` after it has taken its other locks, and in
//! id order.

use async_trait::async_trait;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use super::subscriptions::cursor;
use crate::error::StoreResult;
use crate::middleware::Operation;
use crate::model::DueReview;
use crate::sql::SqlStore;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::param::{Params, column};
use crate::sql::row::{FromRow, Row};
use crate::sql::transaction::Transaction;
use crate::traits::ReviewStore;

const DAY: u64 = 86_400;
const HISTORY_SECONDS: u64 = 400 * DAY;
const HISTORY_ROWS_PER_PRUNE: usize = 5_000;

/// Space numbers per page of the size scan.
const SCAN_PAGE: u64 = 10_000;

/// Resized spaces per write. Commits to them wait for it.
const RESIZED_PER_WRITE: usize = 100;

/// Makes the reviews of the ids that `$select` yields due at `$due_at`, or leaves them earlier.
macro_rules! request {
    ($due_at:literal, $select:literal) => {
        concat!(
            "INSERT INTO reviews (id, due_at) SELECT id, ",
            $due_at,
            " FROM (",
            $select,
            ") AS selected WHERE true ORDER BY id
            ON CONFLICT (id) DO UPDATE
            SET due_at = least(reviews.due_at, excluded.due_at), requests = reviews.requests + 1"
        )
    };
}

/// The subscription `$1` and those that have attached the carry space `$2`. Either may be NULL.
const REQUEST: &str = request!(
    "0",
    "SELECT CAST($1 AS text) AS id WHERE $1 IS NOT NULL
    UNION SELECT id FROM subscriptions WHERE carry_space = $2"
);

pub(super) const REQUEST_FOR_SPACE: &str = request!(
    "0",
    "SELECT DISTINCT u.id FROM passes p INNER JOIN subscriptions u ON u.carry_space = p.carry_space
    WHERE p.space = $1 AND p.key <> 'own'"
);

const REQUEST_FOR_RESIZED: &str = request!(
    "0",
    "SELECT u.id FROM unnest($1::bytea[]) AS requested (id)
    INNER JOIN passes p ON p.space = requested.id
    INNER JOIN subscriptions u ON u.carry_space = p.carry_space
    UNION SELECT id FROM subscriptions WHERE carry_space = ANY ($1)"
);

const REQUEST_RANGE: &str = request!(
    "1",
    "SELECT id FROM subscriptions WHERE id > $1 AND id <= $2"
);

pub(crate) const RANGE_END: &str = "SELECT max(id) FROM (SELECT id FROM subscriptions WHERE id > $1 ORDER BY id LIMIT $2) AS counted";

pub(crate) const POSTPONE_RANGE: &str =
    "UPDATE subscriptions SET idle_at = $3 WHERE id > $1 AND id <= $2 AND idle_at + 0 < $3";

const SET_POLICY: &str = "INSERT INTO host_properties (name, value) VALUES ('reviewed_policy', $1)
    ON CONFLICT (name) DO UPDATE SET value = excluded.value";

pub(crate) const RESIZED: &str = "SELECT id, bytes + file_bytes FROM spaces
    WHERE space > $1 AND space <= $2 AND bytes + file_bytes <> reviewed_bytes";

const MARK_REVIEWED: Sql = Sql::PerDatabase {
    postgres: "UPDATE spaces s SET reviewed_bytes = new.bytes
        FROM unnest($1::bytea[], $2::bigint[]) AS new (id, bytes) WHERE s.id = new.id",
    sqlite: "UPDATE spaces SET reviewed_bytes = $2 WHERE id = $1",
};

pub(crate) const DUE: &str =
    "SELECT id, requests FROM reviews WHERE due_at <= $1 ORDER BY due_at LIMIT $2";

const RECORD_DAY: &str = "INSERT INTO usage_history (id, day, bytes) VALUES ($1, $2, $3)
    ON CONFLICT (id, day) DO UPDATE SET bytes = excluded.bytes";

pub(crate) const HISTORY: &str = "SELECT day, bytes FROM usage_history WHERE id = $1 ORDER BY day";

pub(crate) const PRUNE_HISTORY: Sql = Sql::PerDatabase {
    postgres: "DELETE FROM usage_history WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM usage_history WHERE day < $1 ORDER BY day LIMIT $2))",
    sqlite: "DELETE FROM usage_history
        WHERE (id, day) IN (SELECT id, day FROM usage_history WHERE day < $1 LIMIT $2)",
};

/// A due review may be about to renew its account's notice.
const PRUNE_NOTICES: &str = "DELETE FROM quota_notices WHERE clears_at <= $1 AND NOT EXISTS (
    SELECT 1 FROM carry_spaces c INNER JOIN subscriptions u ON u.carry_space = c.carry_space
    WHERE c.account = quota_notices.account
        AND (SELECT due_at FROM reviews r WHERE r.id = u.id) <= $1)";

pub(crate) const IDLE: &str = "SELECT idle_at, id FROM subscriptions
    WHERE idle_at <= $1 AND (idle_at, id) > ($2, $3) ORDER BY idle_at, id LIMIT $4";

#[async_trait]
impl ReviewStore for SqlStore {
    async fn request_review(&self, id: &SubscriptionId) -> StoreResult<()> {
        let op = Operation::new("request_review", "subscriptions");
        let params: Params = &[id, &None::<ContentId>];
        self.run(op, self.write(REQUEST, params)).await.map(drop)
    }

    async fn request_reviews_for_space(&self, space: &ContentId) -> StoreResult<()> {
        let op = Operation::new("request_reviews_for_space", "subscriptions");
        self.run(op, self.write(REQUEST_FOR_SPACE, &[space]))
            .await
            .map(drop)
    }

    async fn request_reviews_for_resized(&self, cursor: u64) -> StoreResult<Option<u64>> {
        let op = || Operation::new("request_reviews_for_resized", "maintenance");
        let end = cursor.saturating_add(SCAN_PAGE);
        let resized: Vec<(ContentId, u64)> = self
            .run(op(), self.read_all(RESIZED, &[&cursor, &end]))
            .await?;
        for chunk in resized.chunks(RESIZED_PER_WRITE) {
            let ids = column(chunk, |(id, _)| *id);
            self.run(op(), async {
                // Separate transactions, so that no space is locked while the requests are written.
                // A crash between them only repeats the requests.
                self.write(REQUEST_FOR_RESIZED, &[&ids]).await?;
                let mut tx = self.begin(TransactionKind::Plain).await?;
                tx.lock_spaces(&ids).await?;
                let sizes = column(chunk, |(_, bytes)| *bytes);
                tx.execute_batch(MARK_REVIEWED, &[&ids, &sizes]).await?;
                tx.commit().await
            })
            .await?;
        }
        let sql = "SELECT min(space) - 1 FROM spaces WHERE space > $1";
        self.run(op(), self.read_one(sql, &[&end])).await
    }

    async fn request_all_reviews(
        &self,
        policy: &str,
        idle_at: Option<u64>,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Option<SubscriptionId>> {
        self.run(
            Operation::new("request_all_reviews", "maintenance"),
            async {
                let after = after.map(ToString::to_string).unwrap_or_default();
                let mut tx = self.begin_hosting().await?;
                let last: Option<SubscriptionId> =
                    tx.fetch_one(RANGE_END, &[&after, &limit]).await?;
                if let Some(last) = &last {
                    tx.execute(POSTPONE_RANGE, &[&after, last, &idle_at])
                        .await?;
                    tx.execute(REQUEST_RANGE, &[&after, last]).await?;
                } else {
                    tx.execute(SET_POLICY, &[&policy]).await?;
                }
                tx.commit().await?;
                Ok(last)
            },
        )
        .await
    }

    async fn reviewed_policy(&self) -> StoreResult<Option<String>> {
        let op = Operation::new("reviewed_policy", "maintenance");
        let sql = "SELECT value FROM host_properties WHERE name = 'reviewed_policy'";
        self.run(op, self.read_optional(sql, &[])).await
    }

    async fn reset_reviews(&self) -> StoreResult<()> {
        self.run(Operation::new("reset_reviews", "maintenance"), async {
            let mut tx = self.begin_hosting().await?;
            tx.execute("DELETE FROM quota_notices", &[]).await?;
            tx.execute("DELETE FROM space_lines", &[]).await?;
            let sql = "DELETE FROM host_properties WHERE name = 'reviewed_policy'";
            tx.execute_and_commit(sql, &[]).await.map(drop)
        })
        .await
    }

    async fn due_reviews(&self, now: u64, limit: usize) -> StoreResult<Vec<DueReview>> {
        let op = Operation::new("due_reviews", "maintenance");
        self.run(op, self.read_all(DUE, &[&now, &limit])).await
    }

    async fn finish_review(&self, review: &DueReview, next_at: Option<u64>) -> StoreResult<()> {
        let sql = match next_at {
            Some(_) => "UPDATE reviews SET due_at = $3 WHERE id = $1 AND requests = $2",
            None => "DELETE FROM reviews WHERE id = $1 AND requests = $2",
        };
        self.run(Operation::new("finish_review", "maintenance"), async {
            let tx = self.begin_hosting().await?;
            let params: Params = &[&review.id, &review.requests, &next_at];
            tx.execute_and_commit(sql, params).await.map(drop)
        })
        .await
    }

    async fn record_usage(
        &self,
        id: &SubscriptionId,
        bytes: u64,
        idle_at: Option<u64>,
        now: u64,
    ) -> StoreResult<()> {
        self.run(Operation::new("record_usage", "maintenance"), async {
            let mut tx = self.begin_hosting().await?;
            let sql = "SELECT bytes, idle_at FROM subscriptions WHERE id = $1 FOR UPDATE";
            let row: Option<(u64, Option<u64>)> = tx.fetch_optional(sql, &[id]).await?;
            let Some((old_bytes, old_idle_at)) = row else {
                let sql = "DELETE FROM usage_history WHERE id = $1";
                return tx.execute_and_commit(sql, &[id]).await.map(drop);
            };
            let idle_at = old_idle_at.or(idle_at);
            if (bytes, idle_at) != (old_bytes, old_idle_at) {
                let sql = "UPDATE subscriptions SET bytes = $2, idle_at = $3 WHERE id = $1";
                tx.execute(sql, &[id, &bytes, &idle_at]).await?;
            }
            if bytes != old_bytes {
                tx.execute(RECORD_DAY, &[id, &(now - now % DAY), &bytes])
                    .await?;
            }
            tx.commit().await
        })
        .await
    }

    async fn usage_history(&self, id: &SubscriptionId) -> StoreResult<Vec<(u64, u64)>> {
        let op = Operation::new("usage_history", "subscriptions");
        self.run(op, self.read_all(HISTORY, &[id])).await
    }

    async fn prune_reviews(&self, now: u64) -> StoreResult<()> {
        self.run(Operation::new("prune_reviews", "maintenance"), async {
            let mut tx = self.begin_hosting().await?;
            let cutoff = now.saturating_sub(HISTORY_SECONDS);
            tx.execute(PRUNE_HISTORY, &[&cutoff, &HISTORY_ROWS_PER_PRUNE])
                .await?;
            tx.execute_and_commit(PRUNE_NOTICES, &[&now])
                .await
                .map(drop)
        })
        .await
    }

    async fn idle_deadline(&self, id: &SubscriptionId) -> StoreResult<Option<u64>> {
        let op = Operation::new("idle_deadline", "subscriptions");
        let sql = "SELECT idle_at FROM subscriptions WHERE id = $1";
        let row: Option<Option<u64>> = self.run(op, self.read_optional(sql, &[id])).await?;
        Ok(row.flatten())
    }

    async fn postpone_idle_deadline(&self, id: &SubscriptionId, idle_at: u64) -> StoreResult<()> {
        let op = Operation::new("postpone_idle_deadline", "subscriptions");
        // `+ 0` keeps the planner from choosing the index on `idle_at`.
        let sql = "UPDATE subscriptions SET idle_at = $2 WHERE id = $1 AND idle_at + 0 < $2";
        self.run(op, self.write(sql, &[id, &idle_at]))
            .await
            .map(drop)
    }

    async fn idle_subscriptions(
        &self,
        now: u64,
        after: Option<&(u64, SubscriptionId)>,
        limit: usize,
    ) -> StoreResult<Vec<(u64, SubscriptionId)>> {
        let op = Operation::new("idle_subscriptions", "subscriptions");
        let (idle_at, id) = cursor(after.copied());
        self.run(op, self.read_all(IDLE, &[&now, &idle_at, &id, &limit]))
            .await
    }
}

/// Requests reviews of the subscription `id` and of those that have attached `carry_space`.
pub(super) async fn request(
    tx: &mut Transaction<'_>,
    id: Option<&SubscriptionId>,
    carry_space: Option<&ContentId>,
) -> StoreResult<()> {
    tx.execute(REQUEST, &[&id, &carry_space]).await.map(drop)
}

impl FromRow for DueReview {
    fn from_row(row: Row) -> StoreResult<DueReview> {
        Ok(DueReview {
            id: row.get(0)?,
            requests: row.get(1)?,
        })
    }
}
