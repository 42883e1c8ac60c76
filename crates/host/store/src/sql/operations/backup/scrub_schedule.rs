//! When each space is scrubbed, where its scrub resumes, and what it found.
//!
//! A scrub is identified by the second in which it began, and satisfies every request from an
//! earlier second. A new request replaces the scrub in progress, and the later writes of the
//! replaced scrub change nothing.

use std::hash::{DefaultHasher, Hash, Hasher};

use minca_record::content_id::ContentId;
use store_macros::operation;

use super::quarantine::DELETE_COPIES;
use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::middleware::OperationKind::Read;
use crate::model::{Lease, Milestone, RECORD_SCRUB_PROGRESS, ScrubEnd, ScrubStatus, Shard};
use crate::sql::Store;
use crate::sql::pages::{Pages, page_end};
use crate::sql::param::Params;
use crate::sql::row::Row;

pub(crate) const TO_SCRUB: &str = "SELECT id, scrubbed_at FROM spaces
    WHERE shard = $1 AND is_kept AND restore_priority IS NULL
    ORDER BY scrubbed_at, space LIMIT $2";

/// The other conditions are applied afterwards, because without statistics Postgres would read all
/// of the index `spaces_to_scrub`, which has those conditions.
pub(crate) const IN_SCRUB: &str = "WITH started AS MATERIALIZED (
        SELECT id, is_kept, restore_priority FROM spaces WHERE scrub_started_at IS NOT NULL
    )
    SELECT id FROM started WHERE is_kept AND restore_priority IS NULL";

const BEGIN: &str =
    "UPDATE spaces SET scrub_started_at = greatest(coalesce(scrub_started_at, 0), $2),
        scrub_cursor = $3, scrubbed_at = least(scrubbed_at, $4), skipped_scrubs = NULL
    WHERE id = $1 AND is_kept";

const SKIP: &str = "UPDATE spaces SET skipped_scrubs = skipped_scrubs + 1, scrubbed_at = $3
    WHERE space = $1 AND scrub_digest = $2 AND skipped_scrubs IS NOT NULL
        AND scrub_started_at IS NULL";

/// Backdates the last scrub of the space `$1` to at least a week ago, which makes the next one due.
/// That scrub reads everything.
const REQUIRE_FULL: &str = "UPDATE spaces SET skipped_scrubs = NULL,
        scrubbed_at = least(scrubbed_at, extract(epoch FROM now())::bigint - 604800)
    WHERE space = $1";

/// A scrub with findings discards its digest, which describes the space before the repair. The same
/// damage would otherwise look like an unchanged space.
const FINISH: &str = "UPDATE spaces SET scrubbed_at = scrub_started_at, scrub_started_at = NULL,
        scrub_cursor = NULL, scrub_result = $3,
        scrub_digest = CASE WHEN CAST($3 AS text) IS NULL THEN scrub_digest END,
        skipped_scrubs = CASE WHEN $4 THEN NULL ELSE coalesce(skipped_scrubs + 1, 0) END
    WHERE space = $1 AND scrub_started_at = $2 AND restore_priority IS NULL";

const RECORD_LISTING: &str = "INSERT INTO bucket_listings (shard, started_at, unknown_spaces)
    VALUES ($1, $2, $3) ON CONFLICT (shard) DO UPDATE
    SET started_at = excluded.started_at, unknown_spaces = excluded.unknown_spaces";

/// Selects from the kept spaces that `$filter` selects. `$3` is the time at which a scrub was
/// requested. The first column is the kind of the row:
///
/// 0. the number of spaces, and of those whose scrub is pending;
/// 1. the progress of a space whose scrub or restore is running;
/// 2. the findings of a finished scrub, and 1 if the space is intact now.
macro_rules! select_scrubs {
    ($filter:literal) => {
        concat!(
            "WITH selected AS MATERIALIZED (
                SELECT id, versions, restore_priority, scrubbed_at <= $3 AS is_pending,
                    scrub_started_at, scrub_cursor, scrub_result, skipped_scrubs
                FROM spaces WHERE is_kept AND ",
            $filter,
            ")
            SELECT 0, count(*), count(*) FILTER (WHERE is_pending),
                /*postgres*/ NULL::text, NULL::bytea /*sqlite NULL, NULL*/ FROM selected
            UNION ALL
            SELECT 1, CASE WHEN restore_priority IS NOT NULL THEN versions END, NULL, scrub_cursor, id
            FROM selected WHERE is_pending
                AND (scrub_started_at IS NOT NULL OR restore_priority IS NOT NULL AND versions > 0)
            UNION ALL
            SELECT 2, CASE WHEN skipped_scrubs IS NULL THEN 0 ELSE 1 END, NULL, scrub_result, id
            FROM selected WHERE NOT is_pending AND scrub_result IS NOT NULL"
        )
    };
}

/// The most findings that [`Store::scrub_status`] returns, which bounds the size of the response.
const MAX_RESULTS: usize = 1_000;

/// The schedule of scrubs. Times are in seconds since 1970, by the database's clock.
impl Store {
    /// Returns at most `limit` kept spaces of a shard, each with the time at which its last scrub
    /// began (seconds since 1970), oldest first. A new space counts as scrubbed when it was added.
    #[operation("maintenance", Read)]
    pub async fn spaces_to_scrub(
        &self,
        shard: Shard,
        limit: usize,
    ) -> StoreResult<Vec<(ContentId, u64)>> {
        self.read_all(TO_SCRUB, &[&shard, &limit]).await
    }

    /// Returns the spaces of all shards whose scrub was requested or has begun.
    #[operation("maintenance", Read)]
    pub async fn spaces_in_scrub(&self) -> StoreResult<Vec<ContentId>> {
        self.read_all(IN_SCRUB, &[]).await
    }

    /// Makes every space and every host record due for a scrub. Returns the time of the request, in
    /// seconds since 1970.
    pub async fn request_scrub(&self) -> StoreResult<u64> {
        let now = self.database_clock().await?;
        self.set_milestone(Milestone::ScrubRequest, now).await?;
        Ok(now)
    }

    /// Records that a full scrub of a space begins at `started_at`, from the position `cursor`. The
    /// new scrub replaces any unfinished one. If the space's last scrub is later than `due_since`,
    /// it is backdated to `due_since`. Times are in seconds since 1970. Returns false if the space
    /// is not a kept space.
    #[operation("maintenance", Space)]
    pub async fn begin_scrub(
        &self,
        space: &ContentId,
        started_at: u64,
        cursor: Option<&str>,
        due_since: u64,
    ) -> StoreResult<bool> {
        Ok(self
            .write(BEGIN, &[space, &started_at, &cursor, &due_since])
            .await?
            == 1)
    }

    /// Tries to skip a space's scrub, and returns whether it was skipped. The caller computes
    /// `digest`, a hash that shows whether the space has changed. The scrub is skipped if the last
    /// scrub began with the same `digest`, and found the space intact. The space then counts as
    /// scrubbed at `now`.
    #[operation("maintenance", Space)]
    pub async fn skip_scrub(
        &self,
        lease: &Lease,
        space: &ContentId,
        digest: i64,
        now: u64,
    ) -> StoreResult<bool> {
        let (tx, number) = self.begin_for_space(lease, space).await?;
        let params: Params = &[&number, &digest, &now];
        Ok(tx.execute_and_commit(SKIP, params).await? == 1)
    }

    /// Makes a full scrub of a space due. If the space awaits a restore, the scrub follows it.
    #[operation("maintenance", Space)]
    pub async fn require_full_scrub(&self, lease: &Lease, space: &ContentId) -> StoreResult<()> {
        let (tx, number) = self.begin_for_space(lease, space).await?;
        tx.execute_and_commit(REQUIRE_FULL, &[&number])
            .await
            .map(drop)
    }

    /// Stores `cursor`, the position from which a space's scrub resumes. `started_at` (seconds
    /// since 1970) identifies the scrub. Does nothing if that scrub has finished or was replaced.
    #[operation("maintenance", Space)]
    pub async fn save_scrub_cursor(
        &self,
        lease: &Lease,
        space: &ContentId,
        started_at: u64,
        cursor: &str,
    ) -> StoreResult<()> {
        let (tx, number) = self.begin_for_space(lease, space).await?;
        let sql = "UPDATE spaces SET scrub_cursor = $3 WHERE space = $1 AND scrub_started_at = $2";
        tx.execute_and_commit(sql, &[&number, &started_at, &cursor])
            .await
            .map(drop)
    }

    /// Ends the scrub that began at `started_at`. Returns false if another scrub has replaced it,
    /// or if the space awaits a restore.
    #[operation("maintenance", Space)]
    pub async fn finish_scrub(
        &self,
        lease: &Lease,
        space: &ContentId,
        started_at: u64,
        end: &ScrubEnd,
    ) -> StoreResult<bool> {
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let params: Params = &[&number, &started_at, &end.result, &end.is_damaged];
        let is_finished = tx.execute(FINISH, params).await? == 1;
        if is_finished && !end.needs_copies {
            tx.execute(DELETE_COPIES, &[space]).await?;
        }
        tx.commit().await?;
        Ok(is_finished)
    }

    /// Returns the shards whose spaces were compared with a listing of the bucket that began after
    /// `time` (seconds since 1970). Each shard comes with the number of spaces that the bucket has
    /// but the database lacks.
    #[operation("maintenance", Read)]
    pub async fn listings_after(&self, time: u64) -> StoreResult<Vec<(Shard, u64)>> {
        let sql = "SELECT shard, unknown_spaces FROM bucket_listings WHERE started_at > $1";
        self.read_all(sql, &[&time]).await
    }

    /// Records that a shard's spaces were compared with a listing of the bucket that began at
    /// `started_at` (seconds since 1970). `unknown_spaces` is the number of spaces that the bucket
    /// has but the database lacks.
    #[operation("maintenance")]
    pub async fn record_listing(
        &self,
        shard: Shard,
        started_at: u64,
        unknown_spaces: u64,
    ) -> StoreResult<()> {
        self.write(RECORD_LISTING, &[&shard, &started_at, &unknown_spaces])
            .await
            .map(drop)
    }

    /// Returns the progress of the scrub of `spaces` that was requested at `requested_at` (seconds
    /// since 1970). An empty `spaces` stands for all spaces and all host records.
    pub fn scrub_status<'a>(
        &'a self,
        requested_at: u64,
        spaces: &'a [ContentId],
    ) -> StoreFuture<'a, ScrubStatus> {
        let op = Operation::new("scrub_status", "maintenance").with_kind(Read);
        Box::pin(async move {
            let mut status = ScrubStatus::default();

            // Read the results of the bucket listings before counting the spaces, because a listing
            // can discover spaces that then need a scrub too.
            if spaces.is_empty() {
                let listed = self.listings_after(requested_at).await?;
                status.pending_shards =
                    u64::from(self.shards()).saturating_sub(listed.len() as u64);
                status.unknown_spaces = listed.iter().map(|(_, count)| count).sum();

                let last_scrub = self.record_scrub().await?;
                match last_scrub.filter(|scrub| scrub.started_at > requested_at) {
                    Some(scrub) => {
                        status.repaired_records = scrub.repaired;
                        status.damaged_records = scrub.damaged;
                    }
                    None => status.are_records_pending = true,
                }
                status.activity = hash(self.host_property(RECORD_SCRUB_PROGRESS).await?);
            }

            let mut results = Vec::new();
            if spaces.is_empty() {
                let mut pages = Pages::<i64>::new(self, op, page_end!("spaces", "space"));
                let sql = select_scrubs!("space > $1 AND space <= $2");
                while let Some(rows) = pages.read_next(sql, &[&requested_at]).await? {
                    add_scrubs(&rows, &mut status, &mut results)?;
                }
            } else {
                let params: Params = &[&spaces, &0_i64, &requested_at];
                let rows = self.read_all(select_scrubs!("id = ANY ($1)"), params);
                add_scrubs(&self.run(op, rows).await?, &mut status, &mut results)?;
            }

            if status.pending_spaces == 0 {
                status.results = results.into_iter().map(|(_, result)| result).collect();
            }
            Ok(status)
        })
    }
}

/// Adds the rows of [`select_scrubs!`] to `status`, and their findings to `results`. Each finding
/// is paired with whether its space is intact now.
fn add_scrubs(
    rows: &[Row],
    status: &mut ScrubStatus,
    results: &mut Vec<(bool, (String, String))>,
) -> StoreResult<()> {
    for row in rows {
        match row.get::<i64>(0)? {
            0 => {
                status.spaces += row.get::<u64>(1)?;
                status.pending_spaces += row.get::<u64>(2)?;
            }
            1 => {
                let progress = (row.get::<Option<&str>>(3)?, row.get::<Option<i64>>(1)?);
                status.activity += hash(progress);
            }
            _ => {
                let space: ContentId = row.get(4)?;
                results.push((row.get::<i64>(1)? == 1, (space.to_string(), row.get(3)?)));
            }
        }
    }

    // Spaces that are still damaged come first, so that the limit drops them last.
    results.sort_by_key(|(is_intact, _)| *is_intact);
    results.truncate(MAX_RESULTS);
    Ok(())
}

/// Hashes `value` to 32 bits. The hash is that short so that the caller can add up many hashes
/// without overflowing a `u64` or losing precision in a JSON number.
fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish() >> 32
}
