//! The writers and readers of spaces, and their lines.

use std::ops::RangeInclusive;

use minca_hosting::line::{Activity, CATCH_UP_SECONDS, Line, Reasons, Stage, day_of};
use minca_record::content_id::ContentId;

use super::reviews::REQUEST_FOR_SPACE;
use crate::error::{StoreFuture, StoreResult, corrupt};
use crate::middleware::Operation;
use crate::model::{LineStatus, UserAction, UserEvent};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::param::{Params, id_cursor};
use crate::sql::row::{FromRow, Row};

/// Indexed by `space_lines.stage`.
const STAGES: [Stage; 4] = [
    Stage::Notice,
    Stage::Stopped,
    Stage::Spent,
    Stage::Forgotten,
];

/// `$5` is the most rows per space and role. `$6`, unless NULL, is the latest creation time of a
/// space whose catch-up is over.
pub(crate) const RECORD_USER: &str = "INSERT INTO space_users (is_writer, space, hash, day)
    SELECT $1, $2, $3, $4
    WHERE (SELECT count(*) FROM space_users WHERE is_writer = $1 AND space = $2 AND hash <> $3) < $5
        AND ($6 IS NULL OR (SELECT created_at FROM spaces WHERE id = $2) <= $6)
    ON CONFLICT (is_writer, space, hash) DO UPDATE SET day = excluded.day
    WHERE space_users.day <> excluded.day";

pub(crate) const REMOVE_WRITER: &str =
    "DELETE FROM space_users WHERE is_writer = true AND space = $1 AND hash = $2";

/// The outer condition spares a row that was refreshed concurrently.
const EXPIRE_USERS: &str = "DELETE FROM space_users
    WHERE day NOT BETWEEN $1 AND $2 AND (is_writer, space, hash) IN (
        SELECT is_writer, space, hash FROM space_users WHERE day < $1
        UNION ALL
        SELECT is_writer, space, hash FROM space_users WHERE day > $2
        LIMIT $3
    )";

const CANDIDATES: &str = "SELECT space FROM (
        SELECT space FROM space_users WHERE is_writer = true AND space > $1
        GROUP BY space HAVING count(*) > 1 ORDER BY space LIMIT $2
    ) AS shared
    UNION
    SELECT space FROM (
        SELECT space FROM space_lines WHERE space > $1 ORDER BY space LIMIT $2
    ) AS noticed
    ORDER BY space LIMIT $2";

pub(crate) const STATUSES: &str = "SELECT requested.id, l.stage, l.since, l.until, l.over_writers,
        l.over_bytes, l.under_since, l.clearing_since, l.unserved_since,
        (SELECT count(*) FROM space_users WHERE is_writer = true AND space = requested.id AND day >= $2),
        (SELECT count(*) FROM space_users WHERE is_writer = false AND space = requested.id AND day >= $2),
        coalesce(s.bytes + s.file_bytes, 0),
        coalesce(s.is_hosted AND s.ingest_mode <> 1, false),
        coalesce(s.by_operator, false)
    FROM unnest($1::bytea[]) AS requested (id)
    LEFT JOIN spaces s ON s.id = requested.id
    LEFT JOIN space_lines l ON l.space = requested.id";

pub(crate) const BY_CARRY_SPACE: &str = "SELECT l.space, l.stage, l.since, l.until, l.over_writers,
        l.over_bytes, l.under_since, l.clearing_since, l.unserved_since
    FROM passes p INNER JOIN space_lines l ON l.space = p.space WHERE p.carry_space = $1";

const INSERT_LINE: &str = "INSERT INTO space_lines (space, stage, since, until, over_writers,
        over_bytes, under_since, clearing_since, unserved_since)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)";

/// The writers and readers of spaces, and the lines of those that exceed the free limits.
impl Store {
    /// Applies `events` in order, at `now` in seconds since 1970. A space keeps at most `max_users`
    /// writers and as many readers; further ones are ignored. Idempotent.
    pub fn record_users<'a>(
        &'a self,
        events: &'a [UserEvent],
        max_users: u64,
        now: u64,
    ) -> StoreFuture<'a, ()> {
        let op = Operation::new("record_users", "subscriptions");
        self.run(op, async move {
            let mut tx = self.begin(TransactionKind::Plain).await?;
            let day = day_of(now);
            for event in events {
                let (space, hash) = (&event.space, &event.hash);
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
        })
    }

    /// Deletes up to `limit` writers and readers whose last activity is outside `days`, and returns
    /// their number.
    pub fn expire_users(&self, days: RangeInclusive<u64>, limit: usize) -> StoreFuture<'_, u64> {
        let op = Operation::new("expire_users", "subscriptions");
        self.run(op, async move {
            let params: Params = &[days.start(), days.end(), &limit];
            self.write(EXPIRE_USERS, params).await
        })
    }

    /// A page of the spaces that have a line or several writers, ordered by the bytes of their ids.
    pub fn line_candidates<'a>(
        &'a self,
        after: Option<&'a ContentId>,
        limit: usize,
    ) -> StoreFuture<'a, Vec<ContentId>> {
        let op = Operation::new("line_candidates", "subscriptions");
        self.run(op, async move {
            let params: Params = &[&id_cursor(after), &limit];
            self.read_all(CANDIDATES, params).await
        })
    }

    /// The status of each of `spaces`, in no particular order, counting from `first_day`.
    pub fn line_statuses<'a>(
        &'a self,
        spaces: &'a [ContentId],
        first_day: u64,
    ) -> StoreFuture<'a, Vec<LineStatus>> {
        let op = Operation::new("line_statuses", "subscriptions");
        self.run(op, async move {
            self.read_all(STATUSES, &[&spaces, &first_day]).await
        })
    }

    /// The lines of the spaces that a carry space has passes for.
    pub fn lines_for<'a>(
        &'a self,
        carry_space: &'a ContentId,
    ) -> StoreFuture<'a, Vec<(ContentId, Line)>> {
        let op = Operation::new("lines_for", "subscriptions");
        self.run(op, async move {
            let rows: Vec<Row> = self.read_all(BY_CARRY_SPACE, &[carry_space]).await?;
            let decode = |row: &Row| Ok((row.get(0)?, decode_line(row)?));
            rows.iter().map(decode).collect()
        })
    }

    /// Replaces or deletes a space's line. A forgotten line also resets its writers. Stopping or
    /// resuming a space requests reviews of the accounts with a pass for it, which apply the change.
    pub fn write_line<'a>(
        &'a self,
        space: &'a ContentId,
        line: Option<&'a Line>,
    ) -> StoreFuture<'a, ()> {
        let op = Operation::new("write_line", "subscriptions");
        self.run(op, async move {
            let mut tx = self.begin_hosting().await?;
            let sql = "DELETE FROM space_lines WHERE space = $1 RETURNING is_stopped";
            let was_stopped = tx.fetch_optional(sql, &[space]).await? == Some(true);
            if let Some(line) = line {
                let params: Params = &[
                    space,
                    &STAGES.iter().position(|stage| *stage == line.stage),
                    &line.since,
                    &line.until,
                    &line.reasons.writers,
                    &line.reasons.bytes,
                    &line.under_since,
                    &line.clearing_since,
                    &line.unserved_since,
                ];
                tx.execute(INSERT_LINE, params).await?;
                if line.stage == Stage::Forgotten {
                    let sql = "DELETE FROM space_users WHERE is_writer = true AND space = $1";
                    tx.execute(sql, &[space]).await?;
                }
            }
            if was_stopped != line.is_some_and(Line::is_stopped) {
                tx.execute(REQUEST_FOR_SPACE, &[space]).await?;
            }
            tx.commit().await
        })
    }
}

/// Decodes columns 1 to 8.
fn decode_line(row: &Row) -> StoreResult<Line> {
    let stage = STAGES.get(row.get::<u32>(1)? as usize);
    Ok(Line {
        stage: *stage.ok_or_else(|| corrupt("a line has an unknown stage"))?,
        since: row.get(2)?,
        until: row.get(3)?,
        reasons: Reasons {
            writers: row.get(4)?,
            bytes: row.get(5)?,
        },
        under_since: row.get(6)?,
        clearing_since: row.get(7)?,
        unserved_since: row.get(8)?,
    })
}

impl FromRow for LineStatus {
    fn from_row(row: Row) -> StoreResult<LineStatus> {
        Ok(LineStatus {
            space: row.get(0)?,
            line: (!row.is_null(1)?).then(|| decode_line(&row)).transpose()?,
            activity: Activity {
                writers: row.get(9)?,
                readers: row.get(10)?,
                bytes: row.get(11)?,
                is_served: row.get(12)?,
                is_exempt: row.get(13)?,
            },
        })
    }
}
