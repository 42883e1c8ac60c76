//! The review queue, usage history and idle deadlines. An account's *idle deadline* is the time at
//! which it becomes idle, unless it syncs or signs a request first.
//!
//! To avoid deadlocks, a transaction writes to `reviews` after it has taken its other locks, and in
//! id order.

use std::collections::BTreeMap;

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store_macros::operation;

use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::{DueReview, Shard};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::pages::{Pages, page_end};
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row, impl_from_row};
use crate::sql::transaction::Transaction;

const DAY: u64 = 86_400;
const HISTORY_SECONDS: u64 = 400 * DAY;
const HISTORY_ROWS_PER_PRUNE: usize = 5_000;

/// The most resized spaces that one transaction marks as reviewed. The number is small because the
/// transaction locks those spaces, and commits to them must wait until it ends.
const RESIZED_PER_WRITE: usize = 100;

/// The value of `reviews.due_at` for a review that is requested because something has changed: the
/// current time in seconds, minus 2^40. The value is negative, so such reviews are due at once, and
/// still sort by the time of their request.
macro_rules! changed_now {
    () => {
        "extract(epoch FROM now())::bigint - 1099511627776"
    };
}

/// Requests a review at `$due_at` for each subscription id that `$select` yields. A review that is
/// already due earlier keeps its time.
macro_rules! request {
    ($due_at:expr, $select:literal) => {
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

/// Requests reviews of the subscription `$1`, and of the subscriptions that have attached the carry
/// space `$2`. Either parameter may be NULL.
pub(in crate::sql) const REQUEST: &str = request!(
    changed_now!(),
    "SELECT CAST($1 AS text) AS id WHERE $1 IS NOT NULL
    UNION SELECT id FROM subscriptions WHERE carry_space = $2"
);

pub(in crate::sql) const REQUEST_FOR_SPACE: &str = request!(
    changed_now!(),
    "SELECT DISTINCT u.id FROM passes p INNER JOIN subscriptions u ON u.carry_space = p.carry_space
    WHERE p.space = $1 AND p.key <> 'own'"
);

const REQUEST_FOR_RESIZED: &str = request!(
    changed_now!(),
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
    "UPDATE subscriptions SET idle_at = $3 WHERE id > $1 AND id <= $2 AND idle_at < $3";

const SET_POLICY: &str = "INSERT INTO host_properties (name, value) VALUES ('reviewed_policy', $1)
    ON CONFLICT (name) DO UPDATE SET value = excluded.value";

pub(crate) const RESIZED_SPACES: &str = "SELECT id, bytes + file_bytes, space FROM spaces
    WHERE is_resized AND space > $1 ORDER BY space LIMIT $2";

const MARK_REVIEWED: Sql = Sql::PerDatabase {
    postgres: "UPDATE spaces s SET reviewed_bytes = new.bytes
        FROM unnest($1::bytea[], $2::bigint[]) AS new (id, bytes) WHERE s.id = new.id",
    sqlite: "UPDATE spaces SET reviewed_bytes = $2 WHERE id = $1",
};

/// Selects the reviews of the shards `$4` that are due at the time `$1`. It takes the first `$2`
/// from each of three queues, and the last column is the queue's number. Queue 0 has the reviews
/// that a change to a subscription requested, queue 1 those scheduled for a date, and queue 2 those
/// that a change of the host's billing policy requested. A hash of the subscription's id assigns a
/// review to one of the `$3` shards.
pub(crate) const DUE: Sql = Sql::PerDatabase {
    postgres: "SELECT due.*, queue FROM (VALUES (0, -1099511627776, 0), (1, 2, $1), (2, 1, least($1, 1)))
            AS queues (queue, first, last)
        CROSS JOIN LATERAL (
            SELECT id, requests, (hashtext(id) & 2147483647) % $3 AS shard FROM reviews
            WHERE due_at BETWEEN first AND last AND (hashtext(id) & 2147483647) % $3 = ANY ($4)
            ORDER BY due_at LIMIT $2
        ) due",
    sqlite: "SELECT * FROM (
            SELECT id, requests, 0 AS shard, 0 AS queue FROM reviews
            WHERE due_at <= 0 ORDER BY due_at LIMIT $2
        ) AS counted
        UNION ALL
        SELECT * FROM (SELECT id, requests, 0, 1 FROM reviews WHERE due_at BETWEEN 2 AND $1 ORDER BY due_at LIMIT $2) AS counted
        UNION ALL
        SELECT * FROM (SELECT id, requests, 0, 2 FROM reviews WHERE due_at = 1 AND $1 > 0 LIMIT $2) AS counted",
};

/// Moves the review of the subscription `$1` behind all other reviews that changes have requested,
/// so that a subscription that keeps changing does not stay at the front of the queue.
const REQUEUE: &str = concat!(
    "UPDATE reviews SET due_at = ",
    changed_now!(),
    " WHERE id = $1"
);

const RECORD_DAY: &str = "INSERT INTO usage_history (id, day, bytes) VALUES ($1, $2, $3)
    ON CONFLICT (id, day) DO UPDATE SET bytes = excluded.bytes";

pub(crate) const HISTORY: &str = "SELECT day, bytes FROM usage_history WHERE id = $1 ORDER BY day";

pub(crate) const PRUNE_HISTORY: Sql = Sql::PerDatabase {
    postgres: "DELETE FROM usage_history WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM usage_history WHERE day < $1 ORDER BY day LIMIT $2))",
    sqlite: "DELETE FROM usage_history
        WHERE (id, day) IN (SELECT id, day FROM usage_history WHERE day < $1 LIMIT $2)",
};

/// Deletes the quota notices that have cleared at the time `$1`. A notice stays while its account
/// has a review due, because that review may be about to renew the notice.
const PRUNE_NOTICES: &str = "DELETE FROM quota_notices WHERE clears_at <= $1 AND NOT EXISTS (
    SELECT 1 FROM carry_spaces c INNER JOIN subscriptions u ON u.carry_space = c.carry_space
    WHERE c.account = quota_notices.account
        AND (SELECT due_at FROM reviews r WHERE r.id = u.id) <= $1)";

/// Postpones to the time `$2` the date at which a subscription counts as idle, for the
/// subscriptions that `$filter` selects. Returns each changed subscription's id, and whether the
/// subscription may have a notice.
macro_rules! postpone_idle {
    ($filter:literal) => {
        concat!(
            "UPDATE subscriptions SET idle_at = $2 WHERE id IN (SELECT id FROM subscriptions WHERE ",
            $filter,
            " AND idle_at < $2 ORDER BY id FOR UPDATE) RETURNING id, sweep_at IS NOT NULL"
        )
    };
}

const POSTPONE_BY_ID: &str = postpone_idle!("id = $1");

pub(crate) const POSTPONE_BY_SPACE: &str = postpone_idle!(
    "carry_space IN (
        SELECT requested.id FROM unnest($1::bytea[]) AS requested (id)
        UNION ALL
        SELECT carry_space FROM passes WHERE space = ANY ($1) AND is_waiting = false)"
);

/// Reviews of subscriptions. Every write to a subscription, its ledger or its passes requests one
/// in the same transaction. Times are in seconds since 1970.
impl Store {
    /// Requests a review of one subscription.
    #[operation("subscriptions")]
    pub async fn request_review(&self, id: &SubscriptionId) -> StoreResult<()> {
        let params: Params = &[id, &None::<ContentId>];
        self.write(REQUEST, params).await.map(drop)
    }

    /// Requests a review of every account that has a pass for `space`.
    #[operation("subscriptions")]
    pub async fn request_reviews_for_space(&self, space: &ContentId) -> StoreResult<()> {
        self.write(REQUEST_FOR_SPACE, &[space]).await.map(drop)
    }

    /// Reads one page of the spaces whose size has changed since their last review, and requests
    /// reviews of all subscriptions that reference those spaces. Pass 0 as the first `cursor`.
    /// Returns the next cursor, or `None` after the last page.
    #[operation("maintenance")]
    pub async fn request_reviews_for_resized(&self, cursor: u64) -> StoreResult<Option<u64>> {
        let rows: Vec<Row> = self
            .read_all(RESIZED_SPACES, &[&cursor, &RESIZED_PER_WRITE])
            .await?;
        let Some(last) = rows.last() else {
            return Ok(None);
        };
        let ids: Vec<ContentId> = rows
            .iter()
            .map(|row| row.get(0))
            .collect::<Result<_, _>>()?;
        let sizes: Vec<u64> = rows
            .iter()
            .map(|row| row.get(1))
            .collect::<Result<_, _>>()?;
        // Request the reviews and mark the spaces as reviewed in separate transactions, so that
        // no space is locked while the requests are written. After a crash between the two, the
        // requests are merely made again.
        self.write(REQUEST_FOR_RESIZED, &[&ids]).await?;
        let mut tx = self.begin(TransactionKind::Plain).await?;
        tx.lock_spaces(&ids).await?;
        tx.execute_batch(MARK_REVIEWED, &[&ids, &sizes]).await?;
        tx.commit().await?;
        (rows.len() == RESIZED_PER_WRITE)
            .then(|| last.get(2))
            .transpose()
    }

    /// Requests low-priority reviews of one page of subscriptions: at most `limit`, with ids after
    /// `after`. If `idle_at` is given, none of them counts as idle before that time. Returns the
    /// page's last id. If no subscription is left, returns `None` and records `policy`, which
    /// identifies the host's billing policy, as the [`reviewed_policy`](Self::reviewed_policy).
    #[operation("maintenance")]
    pub async fn request_all_reviews(
        &self,
        policy: &str,
        idle_at: Option<u64>,
        after: Option<&SubscriptionId>,
        limit: usize,
    ) -> StoreResult<Option<SubscriptionId>> {
        let after = after.map(ToString::to_string).unwrap_or_default();
        let mut tx = self.begin_hosting().await?;
        let last: Option<SubscriptionId> = tx.fetch_one(RANGE_END, &[&after, &limit]).await?;
        if let Some(last) = &last {
            tx.execute(POSTPONE_RANGE, &[&after, last, &idle_at])
                .await?;
            tx.execute(REQUEST_RANGE, &[&after, last]).await?;
        } else {
            tx.execute(SET_POLICY, &[&policy]).await?;
        }
        tx.commit().await?;
        Ok(last)
    }

    /// Returns the text that identifies the billing policy under which reviews of all subscriptions
    /// were last requested. Returns `None` if that never happened, or if a restore has cleared the
    /// text.
    #[operation("maintenance")]
    pub async fn reviewed_policy(&self) -> StoreResult<Option<String>> {
        let sql = "SELECT value FROM host_properties WHERE name = 'reviewed_policy'";
        self.read_optional(sql, &[]).await
    }

    /// Makes the reviews start over after a restore or rollback. Deletes all quota notices and the
    /// state of all spaces over the shared-space limit, and clears `reviewed_policy` so that every
    /// subscription is reviewed again. The notices and states are deleted because a rollback can
    /// bring back old ones, whose deadlines are earlier than those that users were last given. The
    /// new reviews set new deadlines.
    ///
    /// The host is then [restoring](crate::Doubt::Restoring) until [`Self::finish_restoring`]. Only a
    /// suspension pauses a carry space meanwhile, and a pass for a stored space needs no quota.
    pub async fn reset_reviews(&self) -> StoreResult<()> {
        let op = Operation::new("reset_reviews", "maintenance");
        let begin = async move {
            let mut tx = self.begin_hosting().await?;
            let sql = "INSERT INTO host_properties (name, value) VALUES ('restoring', '')
                ON CONFLICT (name) DO NOTHING";
            tx.execute(sql, &[]).await?;
            let sql = "DELETE FROM host_properties WHERE name = 'reviewed_policy'";
            tx.execute_and_commit(sql, &[]).await
        };
        self.run(op, begin).await?;

        let sql = "DELETE FROM quota_notices WHERE account > $1 AND account <= $2";
        let notices = Pages::<String>::new(self, op, page_end!("quota_notices", "account"));
        notices.write_all(sql, &[]).await?;
        let sql = "DELETE FROM shared_space_limits WHERE space > $1 AND space <= $2";
        let limits = Pages::<Vec<u8>>::new(self, op, page_end!("shared_space_limits", "space"));
        limits.write_all(sql, &[]).await.map(drop)
    }

    /// Records that all passes have been processed after a restore. Also clears `reviewed_policy`,
    /// so that all subscriptions are reviewed again.
    #[operation("maintenance")]
    pub async fn finish_restoring(&self) -> StoreResult<()> {
        let sql = "DELETE FROM host_properties WHERE name IN ('restoring', 'reviewed_policy')";
        let tx = self.begin_hosting().await?;
        tx.execute_and_commit(sql, &[]).await.map(drop)
    }

    /// Returns at most `limit` reviews that are due at `now` (seconds since 1970). A review is due
    /// because its subscription changed, because its scheduled date has come, or because the
    /// billing policy changed. The result alternates between these three kinds, so that a backlog
    /// of one does not delay the others.
    pub fn due_reviews(&self, now: u64, limit: usize) -> StoreFuture<'_, Vec<DueReview>> {
        self.due_reviews_in((0..self.backend.shards()).map(Shard).collect(), now, limit)
    }

    /// Like [`Self::due_reviews`], but returns only the reviews that belong to `shards`.
    #[operation("maintenance", name = "due_reviews")]
    pub async fn due_reviews_in(
        &self,
        shards: Vec<Shard>,
        now: u64,
        limit: usize,
    ) -> StoreResult<Vec<DueReview>> {
        let params: Params = &[&now, &limit, &self.backend.shards(), &shards];
        let mut lengths = BTreeMap::<u32, usize>::new();
        let mut due = BTreeMap::new();
        for row in self.read_all::<Row>(DUE, params).await? {
            let queue = row.get("queue")?;
            let turn = *lengths
                .entry(queue)
                .and_modify(|length| *length += 1)
                .or_default();
            due.insert((turn, queue), DueReview::from_row(row)?);
        }
        let is_requested = |review: &DueReview| shards.contains(&review.shard);
        Ok(due.into_values().filter(is_requested).take(limit).collect())
    }

    /// Finishes a review: makes it due again at `next_at` (seconds since 1970), or dequeues it if
    /// `next_at` is `None`. If the review was requested again while it ran, it stays due instead,
    /// behind the other reviews that changes have requested.
    #[operation("maintenance")]
    pub async fn finish_review(&self, review: &DueReview, next_at: Option<u64>) -> StoreResult<()> {
        let sql = match next_at {
            Some(_) => "UPDATE reviews SET due_at = $3 WHERE id = $1 AND requests = $2",
            None => "DELETE FROM reviews WHERE id = $1 AND requests = $2",
        };
        let mut tx = self.begin_hosting().await?;
        if tx
            .execute(sql, &[&review.id, &review.requests, &next_at])
            .await?
            == 0
        {
            tx.execute(REQUEUE, &[&review.id]).await?;
        }
        tx.commit().await
    }

    /// Records a subscription's size in `bytes` at `now`, and the time `sweep_at` at which the
    /// sweep must check the subscription. `idle_at` is the time at which the subscription will
    /// count as idle, and is stored only if no such time is stored yet. If the subscription was
    /// deleted, deletes its usage history instead.
    #[operation("maintenance")]
    pub async fn record_usage(
        &self,
        id: &SubscriptionId,
        bytes: u64,
        idle_at: Option<u64>,
        sweep_at: Option<u64>,
        now: u64,
    ) -> StoreResult<()> {
        let mut tx = self.begin_hosting().await?;
        let sql = "SELECT bytes, idle_at, sweep_at FROM subscriptions WHERE id = $1 FOR UPDATE";
        let Some(row) = tx.fetch_optional::<Row>(sql, &[id]).await? else {
            let sql = "DELETE FROM usage_history WHERE id = $1";
            return tx.execute_and_commit(sql, &[id]).await.map(drop);
        };
        let old_bytes: u64 = row.get(0)?;
        let old_idle_at: Option<u64> = row.get(1)?;
        let idle_at = old_idle_at.or(idle_at);
        if (bytes, idle_at, sweep_at) != (old_bytes, old_idle_at, row.get(2)?) {
            let sql =
                "UPDATE subscriptions SET bytes = $2, idle_at = $3, sweep_at = $4 WHERE id = $1";
            tx.execute(sql, &[id, &bytes, &idle_at, &sweep_at]).await?;
        }
        if bytes != old_bytes {
            tx.execute(RECORD_DAY, &[id, &(now - now % DAY), &bytes])
                .await?;
        }
        tx.commit().await
    }

    /// Returns one entry for each of the last 400 UTC days on which a subscription's size changed,
    /// oldest first. An entry has the start of the day in seconds since 1970, and the day's last
    /// size in bytes.
    #[operation("subscriptions")]
    pub async fn usage_history(&self, id: &SubscriptionId) -> StoreResult<Vec<(u64, u64)>> {
        self.read_all(HISTORY, &[id]).await
    }

    /// Deletes a batch of usage history that is over 400 days old. Also deletes the quota notices
    /// whose `clears_at` is at or before `now`, except those whose account has a review due.
    #[operation("maintenance")]
    pub async fn prune_reviews(&self, now: u64) -> StoreResult<()> {
        let mut tx = self.begin_hosting().await?;
        let cutoff = now.saturating_sub(HISTORY_SECONDS);
        tx.execute(PRUNE_HISTORY, &[&cutoff, &HISTORY_ROWS_PER_PRUNE])
            .await?;
        tx.execute_and_commit(PRUNE_NOTICES, &[&now])
            .await
            .map(drop)
    }

    /// Returns the time at which an account becomes idle unless it syncs or signs a request first.
    /// Returns `None` if the account has no such deadline.
    #[operation("subscriptions")]
    pub async fn idle_deadline(&self, id: &SubscriptionId) -> StoreResult<Option<u64>> {
        let sql = "SELECT idle_at FROM subscriptions WHERE id = $1";
        let row: Option<Option<u64>> = self.read_optional(sql, &[id]).await?;
        Ok(row.flatten())
    }

    /// Postpones the time at which an account becomes idle to `idle_at` (seconds since 1970). Does
    /// nothing if the account has no such deadline, or already has a later one.
    #[operation("subscriptions")]
    pub async fn postpone_idle_deadline(
        &self,
        id: &SubscriptionId,
        idle_at: u64,
    ) -> StoreResult<()> {
        self.postpone_idle(POSTPONE_BY_ID, &[id, &idle_at]).await
    }

    /// Like [`Self::postpone_idle_deadline`], for every account that hosts one of `spaces`.
    #[operation("subscriptions")]
    pub async fn record_syncs(&self, spaces: &[ContentId], idle_at: u64) -> StoreResult<()> {
        self.postpone_idle(POSTPONE_BY_SPACE, &[&spaces, &idle_at])
            .await
    }

    /// Runs a statement that postpones the time at which subscriptions count as idle. Also requests
    /// a review of each changed subscription that may have a notice. If the notice was about
    /// idleness, that review cancels it.
    async fn postpone_idle(&self, sql: &'static str, params: Params<'_>) -> StoreResult<()> {
        let mut tx = self.begin(TransactionKind::ChangeReferences).await?;
        let mut postponed: Vec<(SubscriptionId, bool)> = tx.fetch_all(sql, params).await?;
        postponed.sort_by_cached_key(|(id, _)| id.to_string());
        for (id, _) in postponed.iter().filter(|(_, has_notice)| *has_notice) {
            request(&mut tx, Some(id), None).await?;
        }
        tx.commit().await
    }
}

/// Requests reviews of the subscription `id` and of those that have attached `carry_space`.
pub(in crate::sql) async fn request(
    tx: &mut Transaction<'_>,
    id: Option<&SubscriptionId>,
    carry_space: Option<&ContentId>,
) -> StoreResult<()> {
    tx.execute(REQUEST, &[&id, &carry_space]).await.map(drop)
}

impl_from_row!(DueReview {
    id,
    requests,
    shard
});
