//! Control statements that are valid in both SQLite and Postgres, and decoders for their rows.

use super::{ChangeKind, FlushStatus, Scope, SpaceChange};
use crate::codec::{count, did, id};
use crate::failure::corrupt;
use crate::holding::terms;
use crate::{Holder, HostingState, Shard, StoreError};

/// Returns no row unless the space is hosted.
pub(crate) const IS_RESTORING: &str =
    "SELECT to_restore IS NOT NULL FROM spaces WHERE id = $1 AND carried";

pub(crate) const SCHEDULE_RESTORE: &str = "UPDATE spaces SET to_restore = $2 WHERE id = $1";

/// A segment that an earlier restore read may be gone by now.
pub(crate) const RESET_IN_BUCKET: &str = "UPDATE to_segment SET in_bucket = false
    WHERE in_bucket AND space = (SELECT space FROM spaces WHERE id = $1)";

/// Binds the owner, the limit and, with `is_for_one_space`, the space.
pub(crate) fn pending_changes(is_for_one_space: bool) -> String {
    let filter = if is_for_one_space {
        "AND o.space = $3"
    } else {
        ""
    };
    format!(
        "SELECT o.id, o.space, o.kind, s.read_key, s.is_carry_space, s.takes, s.bytes
         FROM outbox o LEFT JOIN spaces s ON s.id = o.space AND s.carried
         WHERE o.shard IN (SELECT shard FROM leases WHERE shard >= 0 AND holder = $1) {filter} LIMIT $2"
    )
}

#[derive(sqlx::FromRow)]
pub(crate) struct ChangeRow {
    id: i64,
    space: Vec<u8>,
    kind: i16,
    read_key: Option<String>,
    is_carry_space: Option<bool>,
    takes: Option<i16>,
    bytes: Option<i64>,
}

pub(crate) fn space_change(row: ChangeRow) -> Result<SpaceChange, StoreError> {
    let state = match (row.is_carry_space, row.takes, row.bytes) {
        (Some(is_carry_space), Some(takes), Some(bytes)) => Some(HostingState {
            read_key: row.read_key.as_deref().map(did).transpose()?,
            policy: terms(is_carry_space, takes, count(bytes)?),
        }),
        _ => None,
    };
    let kind = match row.kind {
        0 => ChangeKind::Hosting,
        1 => ChangeKind::ReadKey,
        // Also the safe response to a kind that a newer release added.
        _ => ChangeKind::Reset,
    };
    Ok(SpaceChange {
        id: row.id,
        space: id(&row.space)?,
        kind,
        state,
    })
}

/// Binds [`scope_parameters`].
pub(crate) const HAS_PENDING: &str = "WITH carries AS (
        SELECT carry FROM carry_spaces WHERE account = $2
        UNION ALL SELECT carry FROM subscriptions WHERE id = $3
    ), scope (space) AS (
        SELECT $1
        UNION ALL SELECT carry FROM carries
        UNION ALL SELECT space FROM passes WHERE carry IN (SELECT carry FROM carries)
        UNION ALL SELECT space FROM outbox WHERE detached_by = $3
    )
    SELECT EXISTS (
        SELECT 1 FROM scope CROSS JOIN outbox o CROSS JOIN leases l
        WHERE o.space = scope.space AND l.shard = o.shard AND l.holder IS NOT NULL
    )";

pub(crate) fn scope_parameters(scope: Scope) -> (Option<Vec<u8>>, Option<String>, Option<String>) {
    match scope {
        Scope::Space(space) => (Some(space.digest().to_vec()), None, None),
        Scope::Account(account) => (None, Some(account.to_string()), None),
        Scope::Subscription(id) => (None, None, Some(id.to_string())),
    }
}

/// `is_hosted` is the backend's spelling of the predicate in the index `spaces_to_segment`.
pub(crate) fn request_flush(is_hosted: &str) -> String {
    format!(
        "INSERT INTO flush_requests AS f (shard)
         SELECT DISTINCT shard FROM (
             SELECT shard FROM spaces WHERE {is_hosted} AND to_segment_since IS NOT NULL
             UNION ALL SELECT shard FROM spaces WHERE listed <> revision
         ) dirty ORDER BY shard
         ON CONFLICT (shard) DO UPDATE SET requested = f.requested + 1
         RETURNING shard, requested, attempted, succeeded"
    )
}

pub(crate) const FLUSH_STATUS: &str =
    "SELECT shard, requested, attempted, succeeded FROM flush_requests";

pub(crate) const FINISH_FLUSH: &str = "UPDATE flush_requests
    SET attempted = $2, succeeded = CASE WHEN $3 THEN $2 ELSE succeeded END
    WHERE shard = $1 AND attempted <= $2 AND requested >= $2";

pub(crate) fn flush_status(
    (shard, requested, attempted, succeeded): (i32, i64, i64, i64),
) -> Result<FlushStatus, StoreError> {
    let shard = u32::try_from(shard).map_err(|_| corrupt("a shard number is negative"))?;
    Ok(FlushStatus {
        shard: Shard(shard),
        requested,
        attempted,
        succeeded,
    })
}

pub(crate) const PAUSE_STATE: &str = "SELECT is_paused, version FROM bucket_pause WHERE one";

pub(crate) const SET_PAUSED: &str =
    "UPDATE bucket_pause SET is_paused = $1, version = version + 1 WHERE one RETURNING version";

pub(crate) const ACKNOWLEDGE_PAUSE: &str = "UPDATE workers SET pause_version = $2 WHERE id = $1";

pub(crate) const WORKERS_BEHIND: &str = "SELECT id FROM workers WHERE pause_version < $1";

pub(crate) fn worker_id(bytes: Vec<u8>) -> Result<Holder, StoreError> {
    let id = bytes.try_into().map(Holder);
    id.map_err(|_| corrupt("a worker id is not 16 bytes long"))
}
