//! Derives a space's hosting state from its references (08 §11).
//!
//! Every transaction that changes a reference ends with [`recompute`], so the state stored in
//! `spaces` always matches the references, even after a crash or takeover. See [`TransactionKind`]
//! for the locks that it needs.
//!
//! [`TransactionKind`]: crate::sql::backend::TransactionKind

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use rows::{IngestMode, IngestPolicy};

use crate::error::StoreResult;
use crate::model::{ChangeKind, HostingState};
use crate::sql::dialect::Sql;
use crate::sql::operations::cluster::outbox;
use crate::sql::operations::spaces::tombstones;
use crate::sql::param::{Params, column};
use crate::sql::row::{FromRow, Row};
use crate::sql::states::pass_retains_space;
use crate::sql::transaction::Transaction;

// The values of `spaces.ingest_mode`.
const ALL: i16 = 0;
/// The space accepts only `sys.*` collections, because it is hosted just as a carry space.
const SYSTEM_ONLY: i16 = 1;

/// Creates a row for each space in `$1` that is referenced but has no row. A new space is scheduled
/// for restore if `$3` is true. It is also scheduled while the whole host is being restored,
/// because the bucket may have the space's data even if it has lost the metadata backup. The row's
/// revision starts at the current time, to exceed that of any older backup. The synthetic carry
/// space that stands for a self-funded space has no account, and gets no row.
const CREATE_ROWS: Sql = Sql::PerDatabase {
    postgres: "WITH missing AS MATERIALIZED (
            SELECT requested.id, requested.shard, reference.read_key, reference.constitution
            FROM unnest($1::bytea[], $2::integer[]) AS requested (id, shard)
            CROSS JOIN LATERAL (
                (
                    SELECT read_key, constitution FROM carry_spaces
                    WHERE carry_space = requested.id AND NOT is_paused AND account <> ''
                )
                UNION ALL
                (
                    SELECT p.read_key, p.constitution
                    FROM passes p JOIN carry_spaces c ON c.carry_space = p.carry_space
                    WHERE p.space = requested.id AND NOT p.is_waiting AND NOT c.is_paused LIMIT 1
                )
                LIMIT 1
            ) reference
        ), created AS (
            INSERT INTO spaces (id, shard, is_hosted, by_operator, read_key, revision, restore_priority)
            SELECT id, shard, false, false, read_key, extract(epoch FROM now())::bigint,
                CASE WHEN $3 OR EXISTS (SELECT 1 FROM host_properties WHERE name = 'restoring')
                THEN extract(epoch FROM now())::bigint END
            FROM missing ORDER BY id
            ON CONFLICT (id) DO NOTHING
            RETURNING space, id
        )
        INSERT INTO constitutions (space, constitution)
        SELECT created.space, missing.constitution FROM created JOIN missing USING (id)",
    sqlite: "INSERT INTO spaces
            (id, shard, is_hosted, constitution, read_key, revision, restore_priority)
        SELECT c.carry_space, 0, false, c.constitution, c.read_key, unixepoch(),
            CASE WHEN $3 OR EXISTS (SELECT 1 FROM host_properties WHERE name = 'restoring')
                THEN unixepoch() END
        FROM json_each($1) AS requested
        CROSS JOIN carry_spaces c ON c.carry_space = unhex(requested.value)
        WHERE NOT c.is_paused AND c.account <> ''
            AND NOT EXISTS (SELECT 1 FROM spaces WHERE id = unhex(requested.value))
        UNION ALL
        SELECT p.space, 0, false, p.constitution, p.read_key, unixepoch(),
            CASE WHEN $3 OR EXISTS (SELECT 1 FROM host_properties WHERE name = 'restoring')
                THEN unixepoch() END
        FROM json_each($1) AS requested
        CROSS JOIN passes p ON p.space = unhex(requested.value) AND p.is_waiting = false
        CROSS JOIN carry_spaces c ON c.carry_space = p.carry_space
        WHERE NOT c.is_paused AND NOT EXISTS (SELECT 1 FROM spaces WHERE id = unhex(requested.value))
        ON CONFLICT (id) DO NOTHING",
};

/// Selects the [`References`] of the spaces `$1`. The Postgres statement avoids `EXISTS`, because
/// the planner may implement that with a scan of all passes instead of an index lookup per space.
pub(crate) const REFERENCES: Sql = Sql::PerDatabase {
    postgres: concat!(
        "SELECT s.space, s.id, s.is_hosted, s.is_carry_space, s.ingest_mode, s.is_unclaimed,
            s.delete_at, s.by_operator, s.retain_until, s.offline_since,
            s.deleting_since IS NOT NULL AS is_being_deleted,
            (SELECT true FROM decisions WHERE suspended_space = s.id) IS NOT NULL AS is_suspended,
            (SELECT NOT is_paused FROM carry_spaces WHERE carry_space = s.id) AS attachment_is_active,
            (
                SELECT true FROM passes p
                WHERE p.space = s.id AND ",
        pass_retains_space!(p),
        " LIMIT 1
            ) IS NOT NULL AS has_pass,
            (
                SELECT true FROM passes p JOIN carry_spaces c ON c.carry_space = p.carry_space
                WHERE p.space = s.id AND NOT p.is_waiting AND NOT c.is_paused LIMIT 1
            ) IS NOT NULL AS is_hosted_by_pass
        FROM unnest($1::bytea[]) AS requested (id) JOIN spaces s USING (id)"
    ),
    sqlite: concat!(
        "SELECT s.space, s.id, s.is_hosted, s.is_carry_space, s.ingest_mode, s.is_unclaimed,
            s.delete_at, s.by_operator, s.retain_until, s.offline_since,
            s.deleting_since IS NOT NULL AS is_being_deleted,
            EXISTS (SELECT 1 FROM decisions WHERE suspended_space = s.id) AS is_suspended,
            (SELECT NOT is_paused FROM carry_spaces WHERE carry_space = s.id) AS attachment_is_active,
            EXISTS (
                SELECT 1 FROM passes
                WHERE space = s.id AND ",
        pass_retains_space!(),
        ") AS has_pass,
            EXISTS (
                SELECT 1 FROM passes p CROSS JOIN carry_spaces c ON c.carry_space = p.carry_space
                WHERE p.space = s.id AND p.is_waiting = false AND NOT c.is_paused
            ) AS is_hosted_by_pass
        FROM json_each($1) AS requested CROSS JOIN spaces s ON s.id = unhex(requested.value)"
    ),
};

pub(crate) const WRITE_STATES: Sql = Sql::PerDatabase {
    postgres: "UPDATE spaces s SET
            is_hosted = new.is_hosted, is_carry_space = new.is_carry_space,
            ingest_mode = new.ingest_mode, is_unclaimed = new.is_unclaimed,
            delete_at = new.delete_at, revision = s.revision + new.is_visible::integer,
            offline_since = new.offline_since
        FROM unnest($1::bigint[], $2::boolean[], $3::boolean[], $4::smallint[],
                    $5::boolean[], $6::bigint[], $7::boolean[], $8::bigint[])
            AS new (space, is_hosted, is_carry_space, ingest_mode, is_unclaimed, delete_at, is_visible,
                offline_since)
        WHERE s.space = new.space",
    sqlite: "UPDATE spaces SET is_hosted = $2, is_carry_space = $3, ingest_mode = $4,
            is_unclaimed = $5, delete_at = $6, revision = revision + $7, offline_since = $8
        WHERE space = $1",
};

/// The columns of `spaces` that are derived from the references.
#[derive(PartialEq, Eq)]
struct DerivedState {
    is_hosted: bool,
    /// Whether the space is attached as a carry space, even if it is not hosted.
    is_carry_space: bool,
    ingest_mode: i16,
    /// Whether the space is hosted only because it was restored, and no subscription has referenced
    /// it since.
    is_unclaimed: bool,
    /// When the space may be deleted or, if it is hosted just as a carry space, stripped. In
    /// seconds since 1970. `None` while the data is referenced, or if no retention period was ever
    /// set.
    delete_at: Option<i64>,
    /// When the space stopped being hosted, in seconds since 1970. `None` while the space is
    /// hosted, suspended or being deleted.
    offline_since: Option<u64>,
}

impl DerivedState {
    /// Returns the fields whose change must reach the shard's owner and the metadata backup.
    fn visible(&self) -> (bool, bool, i16) {
        (self.is_hosted, self.is_carry_space, self.ingest_mode)
    }
}

/// The inputs of a space's [`DerivedState`].
struct References {
    number: i64,
    id: ContentId,
    previous: DerivedState,
    by_operator: bool,
    /// The time until which the space must be retained after it lost a reference, in seconds
    /// since 1970. `None` if no such time is set.
    retain_until: Option<i64>,
    is_being_deleted: bool,
    is_suspended: bool,
    /// `Some(true)` if the space is attached as a carry space, `Some(false)` if it is attached but
    /// paused (its service has ended or its account is suspended), and `None` if it is not
    /// attached.
    attachment_is_active: Option<bool>,
    /// Whether the space has an active pass, or a withheld pass that still retains it.
    has_pass: bool,
    /// Whether the space has an active pass in a carry space that is not paused.
    is_hosted_by_pass: bool,
}

impl References {
    /// Computes the space's new state at the time `now`, in seconds since 1970.
    fn derive(&self, now: u64) -> DerivedState {
        let is_carry_space = self.attachment_is_active.is_some();
        let by_subscription = is_carry_space || self.has_pass;
        let is_unclaimed = self.previous.is_unclaimed && !by_subscription;
        let as_carry_space = (self.attachment_is_active == Some(true)).then_some(SYSTEM_ONLY);
        let ingest_mode = if self.by_operator || is_unclaimed || self.is_hosted_by_pass {
            Some(ALL)
        } else {
            as_carry_space
        };
        let is_hosted = ingest_mode.is_some() && !self.is_suspended && !self.is_being_deleted;
        // A subscription's references retain the space even while the subscription's carry space is
        // paused and hosts nothing. Those references last until the sweep ends them.
        let is_retained = by_subscription || is_unclaimed || self.by_operator || self.is_suspended;
        let may_delete = !is_retained && !self.is_being_deleted;
        let may_strip = is_hosted && ingest_mode == Some(SYSTEM_ONLY) && !self.has_pass;
        let is_offline = !is_hosted && !self.is_suspended && !self.is_being_deleted;
        DerivedState {
            offline_since: is_offline.then(|| self.previous.offline_since.unwrap_or(now)),
            is_hosted,
            is_carry_space,
            ingest_mode: ingest_mode.unwrap_or(ALL),
            is_unclaimed,
            delete_at: self.retain_until.filter(|_| may_delete || may_strip),
        }
    }
}

impl FromRow for References {
    fn from_row(row: Row) -> StoreResult<References> {
        Ok(References {
            number: row.get("space")?,
            id: row.get("id")?,
            previous: DerivedState {
                is_hosted: row.get("is_hosted")?,
                is_carry_space: row.get("is_carry_space")?,
                ingest_mode: row.get("ingest_mode")?,
                is_unclaimed: row.get("is_unclaimed")?,
                delete_at: row.get("delete_at")?,
                offline_since: row.get("offline_since")?,
            },
            by_operator: row.get("by_operator")?,
            retain_until: row.get("retain_until")?,
            is_being_deleted: row.get("is_being_deleted")?,
            is_suspended: row.get("is_suspended")?,
            attachment_is_active: row.get("attachment_is_active")?,
            has_pass: row.get("has_pass")?,
            is_hosted_by_pass: row.get("is_hosted_by_pass")?,
        })
    }
}

/// What a space contains when its row is created.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InitialContents {
    /// The space starts empty, unless the whole host is being restored.
    Empty,
    /// The space is scheduled for restore from the bucket.
    FromBucket,
}

/// Creates a row for each of `spaces` that is referenced and has no row yet.
pub(super) async fn create_rows(
    tx: &mut Transaction<'_>,
    spaces: &[ContentId],
    contents: InitialContents,
) -> StoreResult<()> {
    let needs_restore = contents == InitialContents::FromBucket;
    let shards = column(spaces, |space| tx.shard_of(space));
    if tx
        .execute(CREATE_ROWS, &[&spaces, &shards, &needs_restore])
        .await?
        > 0
    {
        tombstones::continue_revisions(tx, spaces).await?;
    }
    Ok(())
}

/// Updates the state of `spaces` after their references have changed, and notifies their shards'
/// owners. `locked` has the spaces whose rows the transaction locked before the change.
pub(in crate::sql) async fn recompute(
    tx: &mut Transaction<'_>,
    spaces: &[ContentId],
    locked: &HashSet<ContentId>,
) -> StoreResult<()> {
    let mut unlocked = spaces.to_vec();
    unlocked.retain(|space| !locked.contains(space));
    if !unlocked.is_empty() {
        create_rows(tx, &unlocked, InitialContents::Empty).await?;
        // Lock the rows, because a concurrent transaction may have created them before
        // `create_rows` could. This transaction would then hold no lock on them.
        tx.lock_spaces(&unlocked).await?;
    }
    recompute_locked(tx, spaces).await
}

/// Like [`recompute`], for spaces whose rows the transaction has locked or inserted.
pub(in crate::sql) async fn recompute_locked(
    tx: &mut Transaction<'_>,
    spaces: &[ContentId],
) -> StoreResult<()> {
    let mut changed = Vec::new();
    let mut to_notify = Vec::new();
    let now = tx.now().await?;
    let mut without_row: HashSet<ContentId> = spaces.iter().copied().collect();
    for references in tx.fetch_all::<References>(REFERENCES, &[&spaces]).await? {
        without_row.remove(&references.id);
        let state = references.derive(now);
        let is_visible = state.visible() != references.previous.visible();
        if is_visible {
            to_notify.push(references.id);
        }
        if state != references.previous {
            changed.push((references.number, state, is_visible));
        }
    }
    forget_readers(tx, without_row.into_iter().collect()).await?;

    if changed.is_empty() {
        return Ok(());
    }
    outbox::enqueue(tx, &to_notify, ChangeKind::Hosting).await?;
    let columns: Params = &[
        &column(&changed, |(number, ..)| *number),
        &column(&changed, |(_, state, _)| state.is_hosted),
        &column(&changed, |(_, state, _)| state.is_carry_space),
        &column(&changed, |(_, state, _)| state.ingest_mode),
        &column(&changed, |(_, state, _)| state.is_unclaimed),
        &column(&changed, |(_, state, _)| state.delete_at),
        &column(&changed, |(.., is_visible)| *is_visible),
        &column(&changed, |(_, state, _)| state.offline_since),
    ];
    tx.execute_batch(WRITE_STATES, columns).await?;
    Ok(())
}

/// Deletes the recorded members and read keys of those `spaces` that have neither a row nor a pass.
async fn forget_readers(tx: &mut Transaction<'_>, spaces: Vec<ContentId>) -> StoreResult<()> {
    if spaces.is_empty() {
        return Ok(());
    }

    // Two transactions may delete a space's last two passes. The lock makes the second one wait,
    // so that its next statement sees that the other pass is gone.
    let lock = "SELECT 1 FROM readers WHERE space = ANY ($1) ORDER BY space, did FOR UPDATE";
    if !tx.fetch_all::<Row>(lock, &[&spaces]).await?.is_empty() {
        let delete = "DELETE FROM readers WHERE space = ANY ($1)
            AND (SELECT true FROM spaces WHERE id = readers.space) IS NULL
            AND (SELECT true FROM passes WHERE space = readers.space LIMIT 1) IS NULL";
        tx.execute(delete, &[&spaces]).await?;
    }
    Ok(())
}

/// Decodes the columns `read_key`, `is_carry_space` and `ingest_mode`.
pub(in crate::sql) fn decode(row: &Row) -> StoreResult<HostingState> {
    Ok(HostingState {
        read_key: row.get("read_key")?,
        policy: ingest_policy(row.get("is_carry_space")?, row.get("ingest_mode")?),
    })
}

/// Converts the values of the columns `is_carry_space` and `ingest_mode`.
pub(in crate::sql) fn ingest_policy(is_carry_space: bool, ingest_mode: i16) -> IngestPolicy {
    let mode = match ingest_mode {
        SYSTEM_ONLY => IngestMode::SystemOnly,
        _ => IngestMode::All,
    };
    IngestPolicy {
        is_carry_space,
        mode,
    }
}
