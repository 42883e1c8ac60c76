//! Tracks who writes to and reads each space, and which spaces are over the shared-space limit.

use std::ops::RangeInclusive;

use billing::shared_space_limit::{Activity, CATCH_UP_SECONDS, SharedSpaceLimit, Stage, day_of};
use minca_hosting::status::Reasons;
use minca_record::content_id::ContentId;
use store_macros::operation;

use super::reviews::REQUEST_FOR_SPACE;
use crate::error::{StoreFuture, StoreResult, corrupt};
use crate::middleware::Operation;
use crate::model::{SharedSpaceStatus, UserAction, UserEvent};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::pages::{Pages, page_end};
use crate::sql::param::{Params, id_cursor};
use crate::sql::row::{self, FromRow, Row};
use crate::sql::states::ingest_mode_is;

/// The stages that a space over the shared-space limit goes through. The column
/// `shared_space_limits.stage` is an index into this array.
const STAGES: [Stage; 4] = [
    Stage::Notice,
    Stage::Stopped,
    Stage::Spent,
    Stage::Forgotten,
];

/// Records that the user with the hash `$3` used the space `$2` on the day `$4`: as a writer if
/// `$1` is true, and otherwise as a reader. A new user is ignored if the space already has `$5`
/// users of that kind. If `$6` is not NULL and the space was created on this host after the time
/// `$6`, nothing is recorded, because the space is still receiving its old versions.
pub(crate) const RECORD_USER: &str = "INSERT INTO space_users (is_writer, space, hash, day)
    SELECT $1, $2, $3, $4
    WHERE (SELECT count(*) FROM space_users WHERE is_writer = $1 AND space = $2 AND hash <> $3) < $5
        AND ($6 IS NULL OR (SELECT created_at FROM spaces WHERE id = $2) <= $6)
    ON CONFLICT (is_writer, space, hash) DO UPDATE SET day = excluded.day
    WHERE space_users.day <> excluded.day";

pub(crate) const REMOVE_WRITER: &str =
    "DELETE FROM space_users WHERE is_writer = true AND space = $1 AND hash = $2";

/// Deletes up to `$3` recorded writers and readers of spaces whose last activity is outside the
/// days `$1` to `$2`. A concurrent transaction may record new activity in a row after the subquery
/// has selected it. The outer `WHERE` repeats the condition, so that such a row is not deleted.
const EXPIRE_USERS: &str = "DELETE FROM space_users
    WHERE day NOT BETWEEN $1 AND $2 AND (is_writer, space, hash) IN (
        SELECT is_writer, space, hash FROM space_users WHERE day < $1
        UNION ALL
        SELECT is_writer, space, hash FROM space_users WHERE day > $2
        LIMIT $3
    )";

/// Selects the first `$3` spaces of a page that have several writers or a recorded limit.
const CANDIDATES: &str = "SELECT space FROM space_users
    WHERE is_writer = true AND space > $1 AND space <= $2 GROUP BY space HAVING count(*) > 1
    UNION SELECT space FROM (
        SELECT space FROM shared_space_limits WHERE space > $1 AND space <= $2
        ORDER BY space LIMIT $3
    ) AS noticed
    ORDER BY space LIMIT $3";

pub(crate) const STATUSES: &str = concat!(
    "SELECT requested.id, l.stage, l.since, l.until, l.over_writers,
        l.over_bytes, l.under_since, l.clearing_since, l.unserved_since,
        (SELECT count(*) FROM space_users WHERE is_writer = true AND space = requested.id AND day >= $2)
            AS writers,
        (SELECT count(*) FROM space_users WHERE is_writer = false AND space = requested.id AND day >= $2)
            AS readers,
        coalesce(greatest(s.bytes + s.file_bytes - s.outsider_bytes, 0), 0) AS bytes,
        coalesce(s.is_hosted AND ",
    ingest_mode_is!(s, All),
    ", false) AS is_served,
        coalesce(s.by_operator, false) AS is_exempt
    FROM unnest($1::bytea[]) AS requested (id)
    LEFT JOIN spaces s ON s.id = requested.id
    LEFT JOIN shared_space_limits l ON l.space = requested.id"
);

pub(crate) const BY_CARRY_SPACE: &str = "SELECT l.space, l.stage, l.since, l.until, l.over_writers,
        l.over_bytes, l.under_since, l.clearing_since, l.unserved_since
    FROM passes p INNER JOIN shared_space_limits l ON l.space = p.space
    WHERE p.carry_space = $1 AND NOT p.is_withdrawn AND coalesce(p.end_cause, '') <> 'removed'";

const INSERT_LIMIT: &str =
    "INSERT INTO shared_space_limits (space, stage, since, until, over_writers,
        over_bytes, under_since, clearing_since, unserved_since)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)";

/// The writers and readers of spaces, and the state of those that are over the shared-space limit.
impl Store {
    /// Updates the recorded writers and readers of spaces from `events`, in order. `now` is in
    /// seconds since 1970. At most `max_users` writers and `max_users` readers are recorded per
    /// space, and further ones are ignored. The call is idempotent.
    #[operation("subscriptions")]
    pub async fn record_users(
        &self,
        events: &[UserEvent],
        max_users: u64,
        now: u64,
    ) -> StoreResult<()> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        let day = day_of(now);
        for event in events {
            let space = &event.space;
            let hash = &event.hash;
            if event.action == UserAction::Remove {
                tx.execute(REMOVE_WRITER, &[space, hash]).await?;
                continue;
            }
            let is_writer = event.action != UserAction::Read;
            let created_by = (event.action == UserAction::WriteHistory)
                .then(|| now.saturating_sub(CATCH_UP_SECONDS));
            let params: Params = &[&is_writer, space, hash, &day, &max_users, &created_by];
            tx.execute(RECORD_USER, params).await?;
        }
        tx.commit().await
    }

    /// Deletes up to `limit` writers and readers whose last activity is outside `days`, and returns
    /// their number.
    #[operation("subscriptions")]
    pub async fn expire_users(&self, days: RangeInclusive<u64>, limit: usize) -> StoreResult<u64> {
        let params: Params = &[days.start(), days.end(), &limit];
        self.write(EXPIRE_USERS, params).await
    }

    /// Returns a page of the spaces to check against the shared-space limit: those that have
    /// several writers, or are already recorded as over the limit. The spaces are ordered by the
    /// bytes of their ids.
    pub fn shared_space_candidates<'a>(
        &'a self,
        after: Option<&'a ContentId>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<ContentId>> {
        let op = Operation::new("shared_space_candidates", "subscriptions");
        Box::pin(async move {
            let end = page_end!("space_users", "space", "is_writer = true");
            let mut pages = Pages::<Vec<u8>>::new(self, op, end).after(id_cursor(after).to_vec());
            let mut found = Vec::new();
            while found.len() < limit {
                let remaining = limit - found.len();
                let Some(rows) = pages.read_next(CANDIDATES, &[&remaining]).await? else {
                    break;
                };
                found.extend(row::all::<ContentId>(rows)?);
            }
            Ok(found)
        })
    }

    /// Returns the activity and the shared-space limit state of each of `spaces`, in no particular
    /// order. Only the writers and readers that were active on or after `first_day` (a day number
    /// from `day_of`) are counted.
    #[operation("subscriptions")]
    pub async fn shared_space_statuses(
        &self,
        spaces: &[ContentId],
        first_day: u64,
    ) -> StoreResult<Vec<SharedSpaceStatus>> {
        self.read_all(STATUSES, &[&spaces, &first_day]).await
    }

    /// Returns the spaces that a carry space has passes for and that are recorded as over the
    /// shared-space limit, each with its state.
    #[operation("subscriptions")]
    pub async fn shared_space_limits_for(
        &self,
        carry_space: &ContentId,
    ) -> StoreResult<Vec<(ContentId, SharedSpaceLimit)>> {
        let rows: Vec<Row> = self.read_all(BY_CARRY_SPACE, &[carry_space]).await?;
        let decode = |row: &Row| Ok((row.get("space")?, decode_limit(row)?));
        rows.iter().map(decode).collect()
    }

    /// Replaces a space's state under the shared-space limit, or deletes the state if `limit` is
    /// `None`. If the new stage is [`Stage::Forgotten`], the space's recorded writers are deleted
    /// too. Also requests reviews of the accounts with a pass for the space, and those reviews
    /// apply the change.
    #[operation("subscriptions")]
    pub async fn write_shared_space_limit(
        &self,
        space: &ContentId,
        limit: Option<&SharedSpaceLimit>,
    ) -> StoreResult<()> {
        let mut tx = self.begin_hosting().await?;
        let sql = "DELETE FROM shared_space_limits WHERE space = $1";
        tx.execute(sql, &[space]).await?;
        if let Some(limit) = limit {
            let params: Params = &[
                space,
                &STAGES.iter().position(|stage| *stage == limit.stage),
                &limit.since,
                &limit.until,
                &limit.reasons.writers,
                &limit.reasons.bytes,
                &limit.under_since,
                &limit.clearing_since,
                &limit.unserved_since,
            ];
            tx.execute(INSERT_LIMIT, params).await?;
            if limit.stage == Stage::Forgotten {
                let sql = "DELETE FROM space_users WHERE is_writer = true AND space = $1";
                tx.execute(sql, &[space]).await?;
            }
        }
        tx.execute(REQUEST_FOR_SPACE, &[space]).await?;
        tx.commit().await
    }
}

/// Decodes the columns of `shared_space_limits`, apart from `space`.
fn decode_limit(row: &Row) -> StoreResult<SharedSpaceLimit> {
    let stage = STAGES.get(row.get::<u32>("stage")? as usize);
    Ok(SharedSpaceLimit {
        stage: *stage.ok_or_else(|| corrupt("a limit has an unknown stage"))?,
        since: row.get("since")?,
        until: row.get("until")?,
        reasons: Reasons {
            writers: row.get("over_writers")?,
            bytes: row.get("over_bytes")?,
        },
        under_since: row.get("under_since")?,
        clearing_since: row.get("clearing_since")?,
        unserved_since: row.get("unserved_since")?,
    })
}

impl FromRow for SharedSpaceStatus {
    fn from_row(row: Row) -> StoreResult<SharedSpaceStatus> {
        Ok(SharedSpaceStatus {
            space: row.get("id")?,
            limit: (!row.is_null("stage")?)
                .then(|| decode_limit(&row))
                .transpose()?,
            activity: Activity {
                writers: row.get("writers")?,
                readers: row.get("readers")?,
                bytes: row.get("bytes")?,
                is_served: row.get("is_served")?,
                is_exempt: row.get("is_exempt")?,
            },
        })
    }
}
