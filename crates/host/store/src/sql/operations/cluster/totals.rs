//! The totals over all spaces and subscriptions, and the sizes of the host's backlogs.

use billing::policy::Policy;

use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::{Backlog, StalledSpace, Totals};
use crate::sql::Store;
use crate::sql::pages::{PAGE_ROWS, Pages, page_end};
use crate::sql::param::Params;
use crate::sql::row::{Row, required};

/// A space counts as stalled once one of its versions has waited this many seconds for a
/// dependency. A shorter wait is normal during an upload.
const STALL_SECONDS: u64 = 60;

/// Sums up one page of spaces: the first `$2` whose row numbers are above `$1`. Selects the page's
/// last row number, its count of spaces, and their total bytes of versions and of files.
const SPACE_TOTALS: &str = "SELECT max(space) AS last_space, count(*) AS spaces,
        CAST(coalesce(sum(bytes), 0) AS bigint) AS record_bytes,
        CAST(coalesce(sum(file_bytes), 0) AS bigint) AS file_bytes
    FROM (SELECT space, bytes, file_bytes FROM spaces
        WHERE space > $1 ORDER BY space LIMIT $2) AS counted";

/// Counts one page of subscriptions by state and by plan: the first `$8` whose ids follow `$7`.
/// Also selects the page's last id. The filters must match `Subscription::state`. `$1` is when the
/// host began to charge, and `$6` is when it began to charge accounts. A subscription is active if
/// its paid period ends at `$2` or later, and otherwise in grace if the period ends at `$3` or
/// later. `$4` is the current time, and `$5` is whether accounts have a free tier. `excused_until`
/// has its largest value during a suspension.
const SUBSCRIPTION_TOTALS: &str = "SELECT max(id) AS last_id,
        count(*) FILTER (WHERE is_active) AS active,
        count(*) FILTER (WHERE NOT is_active AND is_in_service) AS grace,
        count(*) FILTER (WHERE NOT is_active AND NOT is_in_service) AS lapsed,
        count(*) FILTER (WHERE has_plan AND NOT is_paid) AS free_plan,
        count(*) FILTER (WHERE has_plan AND is_paid) AS paid_plan,
        count(*) FILTER (WHERE is_paying) AS paying_accounts
    FROM (
        SELECT id, ends >= $2 OR depleted_at > $4 OR has_plan AS is_active, has_plan,
            is_account_in_service AND (paid_until >= $4 OR depleted_at > $4) AS is_paying,
            paid_until >= $4 OR depleted_at > $4 AS is_paid,
            ends >= $3 OR lapses_at > $4 AS is_in_service
        FROM (
            SELECT id, $5 AND id LIKE 'did:%' AS has_plan, paid_until, depleted_at, lapses_at,
                id LIKE 'did:%' AND NOT is_ended AND carry_space IS NOT NULL
                AND excused_until < 9223372036854775807 AS is_account_in_service,
                greatest(paid_until, CASE WHEN id LIKE 'did:%' AND created_at < $6 THEN $6
                    WHEN created_at < $1 THEN $1 ELSE 0 END) AS ends
            FROM subscriptions WHERE id > $7 ORDER BY id LIMIT $8
        ) terms
    ) states";

const NOTICE_TOTALS: &str =
    "SELECT count(*) FROM quota_notices WHERE account > $1 AND account <= $2";

/// Counts the spaces of a page that are over the shared-space limit, and those that it has stopped.
const LIMIT_TOTALS: &str = "SELECT count(*) FILTER (WHERE NOT is_stopped AND under_since IS NULL),
        count(*) FILTER (WHERE is_stopped)
    FROM shared_space_limits WHERE space > $1 AND space <= $2";

/// Counts the reviews that are due at the time `$1`, and the ledger entries without a backup. Each
/// count stops at `$2`.
const QUEUE_LENGTHS: &str = "SELECT
        (SELECT count(*) FROM (SELECT 1 FROM reviews WHERE due_at <= $1 LIMIT $2) AS counted),
        (SELECT count(*) FROM (
            SELECT 1 FROM pending_backups WHERE key > 'ledger_entry/' AND key < 'ledger_entry0' LIMIT $2
        ) AS counted)";

const SHARD_TO_RESTORE: &str =
    "SELECT count(*) FROM spaces WHERE shard = $1 AND is_kept AND restore_priority IS NOT NULL";

/// Host-wide counts. The rows are read a page at a time, so the counts do not describe a single
/// instant. `now` is in seconds since 1970.
impl Store {
    /// Returns the amount of work that is waiting. The cost follows that amount, and not the size
    /// of the host.
    pub fn backlog(&self, now: u64) -> StoreFuture<'_, Backlog> {
        let op = Operation::new("backlog", "maintenance");
        Box::pin(async move {
            let params: Params = &[&now, &Backlog::MAX_QUEUE_LENGTH];
            let lengths = self.read_one(QUEUE_LENGTHS, params);
            let (due_reviews, ledger_entries) = self.run(op, lengths).await?;
            let (stalled_spaces, spaces_behind_refusal) = self.count_stalled(now).await?;

            let mut spaces_to_restore = 0;
            if self.count_spaces_to_restore(1).await? > 0 {
                for shard in 0..self.shards() {
                    let params: Params = &[&shard];
                    let count = self.read_one::<u64>(SHARD_TO_RESTORE, params);
                    spaces_to_restore += self.run(op, count).await?;
                }
            }

            Ok(Backlog {
                due_reviews,
                ledger_entries,
                spaces_to_restore,
                stalled_spaces,
                spaces_behind_refusal,
            })
        })
    }

    /// Returns the totals over all spaces and subscriptions, which reads all of them.
    pub fn totals<'a>(&'a self, policy: &'a Policy, now: u64) -> StoreFuture<'a, Totals> {
        Box::pin(async move {
            let mut totals = Totals {
                stalled_spaces: self.count_stalled(now).await?.0,
                ..Totals::default()
            };

            let end = page_end!("quota_notices", "account");
            let mut pages = Pages::<String>::new(self, operation(), end);
            while let Some(rows) = pages.read_next(NOTICE_TOTALS, &[]).await? {
                totals.quota_notices += required(rows.first())?.get::<u64>(0)?;
            }

            let end = page_end!("shared_space_limits", "space");
            let mut pages = Pages::<Vec<u8>>::new(self, operation(), end);
            while let Some(rows) = pages.read_next(LIMIT_TOTALS, &[]).await? {
                let row = required(rows.first())?;
                totals.over_shared_space_limit += row.get::<u64>(0)?;
                totals.stopped_shared_spaces += row.get::<u64>(1)?;
            }

            let mut next = Some(0_i64);
            while let Some(after) = next {
                let row = self
                    .read_totals(SPACE_TOTALS, &[&after, &PAGE_ROWS])
                    .await?;
                next = row.get("last_space")?;
                totals.spaces += row.get::<u64>("spaces")?;
                totals.record_bytes += row.get::<u64>("record_bytes")?;
                totals.file_bytes += row.get::<u64>("file_bytes")?;
            }

            let active_from = if policy.is_free { 0 } else { now };
            // A subscription that was never paid has a `paid_until` of 0, and gets no grace period.
            // `max(1)` keeps that 0 below the earliest `paid_until` that is still in grace.
            let grace_from = now.saturating_sub(policy.grace_seconds).max(1);
            let mut next = Some(String::new());
            while let Some(after) = next {
                let params: Params = &[
                    &policy.charges_since,
                    &active_from,
                    &grace_from,
                    &now,
                    &policy.free_tier.is_some(),
                    &policy.charges_accounts_since(),
                    &after,
                    &PAGE_ROWS,
                ];
                let row = self.read_totals(SUBSCRIPTION_TOTALS, params).await?;
                next = row.get("last_id")?;
                totals.active += row.get::<u64>("active")?;
                totals.grace += row.get::<u64>("grace")?;
                totals.lapsed += row.get::<u64>("lapsed")?;
                totals.free_plan += row.get::<u64>("free_plan")?;
                totals.paid_plan += row.get::<u64>("paid_plan")?;
                totals.paying_accounts += row.get::<u64>("paying_accounts")?;
            }

            Ok(totals)
        })
    }

    /// Counts the stalled spaces, and those of them that wait for a refused version.
    async fn count_stalled(&self, now: u64) -> StoreResult<(u64, u64)> {
        let mut stalled = 0;
        let mut behind_refusal = 0;
        let count = |page: Vec<StalledSpace>| {
            for space in page {
                stalled += 1;
                behind_refusal += u64::from(space.is_behind_refusal);
            }
        };
        self.visit_stalled_spaces(now.saturating_sub(STALL_SECONDS), count)
            .await?;
        Ok((stalled, behind_refusal))
    }

    async fn read_totals(&self, sql: &'static str, params: Params<'_>) -> StoreResult<Row> {
        self.run(operation(), self.read_one(sql, params)).await
    }
}

fn operation() -> Operation {
    Operation::new("totals", "maintenance")
}
