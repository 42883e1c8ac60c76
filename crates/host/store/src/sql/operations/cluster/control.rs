//! The operator's changes to spaces that need no lease, the outbox, flush requests, and the pause
//! of bucket maintenance.

use minca_record::content_id::ContentId;
use store_macros::operation;
use tokio::sync::RwLock;

use super::outbox;
use crate::error::StoreResult;
use crate::model::{
    ChangeKind, FlushStatus, Holder, HostedSpace, NewSpace, PauseState, Scope, SpaceChange,
};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::operations::backup::restore;
use crate::sql::operations::hosting::hosting_state;
use crate::sql::operations::spaces::lifecycle;
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row, impl_from_row};
use crate::sql::transaction::Transaction;

/// Selects up to `$2` outbox rows of the shards that the worker `$1` owns. If `space` is given, it
/// must be bound as `$3`, and only that space's rows are selected.
fn pending_changes_sql(space: Option<ContentId>) -> Sql {
    let filter = if space.is_some() {
        "AND o.space = $3"
    } else {
        ""
    };
    let text = format!(
        "SELECT o.id, s.read_key, s.is_carry_space, s.ingest_mode, s.bytes, o.space, o.kind
        FROM leases l INNER JOIN outbox o ON o.shard = l.shard
        LEFT JOIN spaces s ON s.id = o.space AND s.is_hosted
        WHERE l.shard >= 0 AND l.holder = $1 {filter}
        LIMIT $2"
    );
    Sql::generated(text)
}

const COMPLETE_CHANGES: Sql = Sql::PerDatabase {
    postgres: "DELETE FROM outbox WHERE id = ANY ($1)",
    sqlite: "DELETE FROM outbox WHERE id IN (SELECT value FROM json_each($1))",
};

/// Selects whether a leased shard has outbox rows for a [`Scope`]. Exactly one parameter is not
/// NULL: the space `$1`, the account `$2` or the subscription `$3`.
const HAS_PENDING: &str = "WITH attached AS (
        SELECT carry_space FROM carry_spaces WHERE account = $2
        UNION ALL SELECT carry_space FROM subscriptions WHERE id = $3
    ), scope (space) AS (
        SELECT $1
        UNION ALL SELECT carry_space FROM attached
        UNION ALL SELECT space FROM passes WHERE carry_space IN (SELECT carry_space FROM attached)
        UNION ALL SELECT space FROM outbox WHERE detached_by = $3
    )
    SELECT EXISTS (
        SELECT 1 FROM scope CROSS JOIN outbox o CROSS JOIN leases l
        WHERE o.space = scope.space AND l.shard = o.shard AND l.holder IS NOT NULL
    )";

const REQUEST_FLUSH: &str = "INSERT INTO flush_requests AS f (shard)
    SELECT DISTINCT shard FROM (
        SELECT shard FROM spaces WHERE deleting_since IS NULL AND unflushed_since IS NOT NULL
        UNION ALL SELECT shard FROM spaces WHERE backup_revision <> revision
    ) dirty ORDER BY shard
    ON CONFLICT (shard) DO UPDATE SET requested = f.requested + 1
    RETURNING shard, requested, attempted, succeeded";

const FINISH_FLUSH: &str = "UPDATE flush_requests
    SET attempted = $2, succeeded = CASE WHEN $3 THEN $2 ELSE succeeded END
    WHERE shard = $1 AND attempted <= $2 AND requested >= $2";

const SET_PAUSED: &str =
    "UPDATE bucket_pause SET is_paused = $1, version = version + 1 WHERE one RETURNING version";

impl Store {
    /// Begins a transaction with the locks needed to change the operator's reference to `space`.
    async fn begin_operator_change(&self, space: &ContentId) -> StoreResult<Transaction<'_>> {
        let mut tx = self.begin(TransactionKind::ChangeReferences).await?;
        tx.lock_spaces(&[*space]).await?;
        Ok(tx)
    }
}

/// Control operations that work directly on the database. Each is atomic, needs no lease, sends no
/// notification and waits for no worker. Request handlers should call [`Control`](crate::Control)
/// instead of these methods.
impl Store {
    /// [`Store::host_space`](crate::Store::host_space) without a lease.
    #[operation("control")]
    pub async fn add_space(&self, space: &NewSpace) -> StoreResult<HostedSpace> {
        let mut tx = self.begin_operator_change(&space.space).await?;
        let hosted = lifecycle::add_operator_reference(&mut tx, space).await?;
        tx.commit().await?;
        Ok(hosted)
    }

    /// Removes the operator's reference to a space, and returns whether it had one. Unlike
    /// [`Store::unhost_space`](crate::Store::unhost_space), this needs no lease.
    #[operation("control")]
    pub async fn remove_space(&self, space: &ContentId) -> StoreResult<bool> {
        let mut tx = self.begin_operator_change(space).await?;
        let is_removed = lifecycle::remove_operator_reference(&mut tx, space).await?;
        tx.commit().await?;
        Ok(is_removed)
    }

    /// Removes the operator's reference to a space, and marks the space for deletion. Returns false
    /// if the space is unknown or still hosted.
    #[operation("control")]
    pub async fn delete_space(&self, space: &ContentId) -> StoreResult<bool> {
        let mut tx = self.begin_operator_change(space).await?;
        lifecycle::remove_operator_reference(&mut tx, space).await?;
        let is_marked = tx.execute(lifecycle::MARK_FOR_DELETION, &[space]).await? == 1;
        if is_marked {
            outbox::enqueue(&mut tx, &[*space], ChangeKind::Reset).await?;
        }
        tx.commit().await?;
        Ok(is_marked)
    }

    /// Hosts a space for the operator unless it is already hosted, and schedules it for restore.
    /// Returns false if a restore was already scheduled. `now` is in seconds since 1970.
    #[operation("control")]
    pub async fn import_space(&self, space: &NewSpace, now: u64) -> StoreResult<bool> {
        let id = space.space;
        let mut tx = self.begin_operator_change(&id).await?;
        let sql = "SELECT restore_priority IS NOT NULL FROM spaces WHERE id = $1 AND is_hosted";
        let is_restoring: Option<bool> = tx.fetch_optional(sql, &[&id]).await?;
        // Add the operator's reference only if the space is not hosted. A hosted space may have
        // a later read key than the imported one, and must keep it.
        if is_restoring.is_none() {
            lifecycle::add_operator_reference(&mut tx, space).await?;
        }
        let is_scheduled = is_restoring != Some(true);
        if is_scheduled {
            let sql = "UPDATE spaces SET restore_priority = $2 WHERE id = $1";
            tx.execute(sql, &[&id, &now]).await?;
            restore::reset_in_bucket(&mut tx, &[id]).await?;
            outbox::enqueue(&mut tx, &[id], ChangeKind::Reset).await?;
        }
        tx.commit().await?;
        Ok(is_scheduled)
    }

    /// Returns at most `limit` outbox rows of the shards that `owner` has leased, optionally of one
    /// space only.
    #[operation("control")]
    pub async fn pending_changes(
        &self,
        owner: Holder,
        space: Option<ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<SpaceChange>> {
        let sql = pending_changes_sql(space);
        self.read_all(sql, &[&owner, &limit, &space]).await
    }

    /// Deletes the outbox rows `ids` after the caller has applied them. The deletion needs no
    /// fence, because it is harmless even if the caller has lost the shard. The caller owned the
    /// shard when it read the rows, so their changes were committed before any takeover. A later
    /// owner reads those changes from the database when it opens the spaces, and does not need the
    /// rows.
    #[operation("control")]
    pub async fn complete_changes(&self, ids: &[i64]) -> StoreResult<()> {
        self.write(COMPLETE_CHANGES, &[&ids]).await?;
        Ok(())
    }

    /// Whether any space in `scope` has outbox rows that are yet to be applied. Shards without an
    /// owner are ignored: none of their spaces is open, so no peer can be served under the old
    /// state.
    #[operation("control")]
    pub async fn has_pending(&self, scope: Scope) -> StoreResult<bool> {
        let (space, account, subscription) = match scope {
            Scope::Space(space) => (Some(space), None, None),
            Scope::Account(account) => (None, Some(account), None),
            Scope::Subscription(id) => (None, None, Some(id)),
        };
        let params: Params = &[&space, &account, &subscription];
        self.read_one(HAS_PENDING, params).await
    }

    /// Requests a flush of every shard that has data to back up, and returns those shards.
    #[operation("control")]
    pub async fn request_flush(&self) -> StoreResult<Vec<FlushStatus>> {
        self.write_returning(REQUEST_FLUSH, &[]).await
    }

    /// Returns the status of every shard for which a flush was ever requested.
    #[operation("control")]
    pub async fn flush_status(&self) -> StoreResult<Vec<FlushStatus>> {
        let sql = "SELECT shard, requested, attempted, succeeded FROM flush_requests";
        self.read_all(sql, &[]).await
    }

    /// Records the outcome of a shard's requested flush. `request` is the status that the caller
    /// read before it began to flush, and `is_flushed` says whether the flush succeeded.
    #[operation("control")]
    pub async fn finish_flush(&self, request: &FlushStatus, is_flushed: bool) -> StoreResult<()> {
        let params: Params = &[&request.shard, &request.requested, &is_flushed];
        self.write(FINISH_FLUSH, params).await?;
        Ok(())
    }

    /// Returns whether an operator has paused bucket maintenance, with a version number that
    /// increases at every pause or resume.
    #[operation("control")]
    pub async fn pause_state(&self) -> StoreResult<PauseState> {
        let sql = "SELECT is_paused, version FROM bucket_pause WHERE one";
        let (is_paused, version) = self.read_one(sql, &[]).await?;
        Ok(PauseState { is_paused, version })
    }

    /// Pauses or resumes bucket maintenance, and returns the new version of the pause state.
    #[operation("control")]
    pub async fn set_paused(&self, is_paused: bool) -> StoreResult<i64> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        let version = tx.fetch_one(SET_PAUSED, &[&is_paused]).await?;
        tx.commit().await?;
        Ok(version)
    }

    /// Records that a worker has applied the pause or resume of bucket maintenance that has the
    /// number `version`.
    #[operation("control")]
    pub async fn acknowledge_pause(&self, worker: Holder, version: i64) -> StoreResult<()> {
        let sql = "UPDATE workers SET pause_version = $2 WHERE id = $1";
        self.write(sql, &[&worker, &version]).await?;
        Ok(())
    }

    /// Returns the registered workers that have yet to acknowledge the pause or resume of bucket
    /// maintenance that has the number `version`. Workers whose registration has expired are
    /// included.
    #[operation("control")]
    pub async fn workers_pending_pause_ack(&self, version: i64) -> StoreResult<Vec<Holder>> {
        let sql = "SELECT id FROM workers WHERE pause_version < $1";
        self.read_all(sql, &[&version]).await
    }

    /// Returns the lock that each compaction or deletion step in this process holds for reading.
    /// Taking the lock for writing waits for the steps in progress.
    pub fn maintenance_lock(&self) -> &RwLock<()> {
        &self.maintenance_lock
    }
}

impl FromRow for SpaceChange {
    fn from_row(row: Row) -> StoreResult<SpaceChange> {
        let state = if row.is_null("is_carry_space")? {
            None
        } else {
            Some(hosting_state::decode(&row)?)
        };
        let kind = match row.get::<i64>("kind")? {
            0 => ChangeKind::Hosting,
            1 => ChangeKind::ReadKey,
            // This arm covers the number for `Reset`, and any unknown number that a newer release
            // may have written. Resetting the space is safe whatever the change was.
            _ => ChangeKind::Reset,
        };
        Ok(SpaceChange {
            id: row.get("id")?,
            space: row.get("space")?,
            kind,
            state,
        })
    }
}

impl_from_row!(FlushStatus {
    shard,
    requested,
    attempted,
    succeeded
});
