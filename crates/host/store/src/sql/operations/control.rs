//! [`ControlStore`]: operator changes without a lease, the outbox, flush requests and the pause.

use async_trait::async_trait;
use minca_record::content_id::ContentId;
use tokio::sync::RwLock;

use super::{hosting_state, outbox, restore, spaces};
use crate::error::StoreResult;
use crate::middleware::Operation;
use crate::model::{
    ChangeKind, FlushStatus, Holder, HostedSpace, NewSpace, PauseState, Scope, SpaceChange,
};
use crate::sql::SqlStore;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row};
use crate::sql::transaction::Transaction;
use crate::traits::ControlStore;

/// `$1` is the owner and `$2` the limit. With `is_for_one_space`, `$3` is the space.
fn pending_changes_sql(is_for_one_space: bool) -> Sql {
    let filter = if is_for_one_space {
        "AND o.space = $3"
    } else {
        ""
    };
    let text = format!(
        "SELECT o.id, s.read_key, s.is_carry_space, s.ingest_mode, s.bytes, o.space, o.kind
        FROM outbox o LEFT JOIN spaces s ON s.id = o.space AND s.is_hosted
        WHERE o.shard IN (SELECT shard FROM leases WHERE shard >= 0 AND holder = $1) {filter}
        LIMIT $2"
    );
    Sql::generated(text)
}

const COMPLETE_CHANGES: Sql = Sql::PerDatabase {
    postgres: "DELETE FROM outbox WHERE id = ANY ($1)",
    sqlite: "DELETE FROM outbox WHERE id IN (SELECT value FROM json_each($1))",
};

/// Exactly one parameter is set: a space, an account or a subscription.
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
        SELECT shard FROM spaces WHERE is_hosted AND unflushed_since IS NOT NULL
        UNION ALL SELECT shard FROM spaces WHERE backup_revision <> revision
    ) dirty ORDER BY shard
    ON CONFLICT (shard) DO UPDATE SET requested = f.requested + 1
    RETURNING shard, requested, attempted, succeeded";

const FINISH_FLUSH: &str = "UPDATE flush_requests
    SET attempted = $2, succeeded = CASE WHEN $3 THEN $2 ELSE succeeded END
    WHERE shard = $1 AND attempted <= $2 AND requested >= $2";

const SET_PAUSED: &str =
    "UPDATE bucket_pause SET is_paused = $1, version = version + 1 WHERE one RETURNING version";

impl SqlStore {
    /// Begins a transaction with the locks needed to change the operator's reference to `space`.
    async fn begin_operator_change(&self, space: &ContentId) -> StoreResult<Transaction<'_>> {
        let mut tx = self.begin(TransactionKind::ChangeReferences).await?;
        tx.lock_spaces(&[*space]).await?;
        Ok(tx)
    }
}

#[async_trait]
impl ControlStore for SqlStore {
    async fn add_space(&self, space: &NewSpace) -> StoreResult<HostedSpace> {
        self.run(Operation::new("add_space", "control"), async {
            let mut tx = self.begin_operator_change(&space.space).await?;
            let hosted = spaces::add_operator_reference(&mut tx, space).await?;
            tx.commit().await?;
            Ok(hosted)
        })
        .await
    }

    async fn remove_space(&self, space: &ContentId) -> StoreResult<bool> {
        self.run(Operation::new("remove_space", "control"), async {
            let mut tx = self.begin_operator_change(space).await?;
            let is_removed = spaces::remove_operator_reference(&mut tx, space).await?;
            tx.commit().await?;
            Ok(is_removed)
        })
        .await
    }

    async fn delete_space(&self, space: &ContentId) -> StoreResult<bool> {
        self.run(Operation::new("delete_space", "control"), async {
            let mut tx = self.begin_operator_change(space).await?;
            spaces::remove_operator_reference(&mut tx, space).await?;
            let is_marked = tx.execute(spaces::MARK_FOR_DELETION, &[space]).await? == 1;
            if is_marked {
                outbox::enqueue(&mut tx, &[*space], ChangeKind::Reset).await?;
            }
            tx.commit().await?;
            Ok(is_marked)
        })
        .await
    }

    async fn import_space(&self, space: &NewSpace, now: u64) -> StoreResult<bool> {
        self.run(Operation::new("import_space", "control"), async {
            let id = space.space;
            let mut tx = self.begin_operator_change(&id).await?;
            let sql = "SELECT restore_priority IS NOT NULL FROM spaces WHERE id = $1 AND is_hosted";
            let is_restoring: Option<bool> = tx.fetch_optional(sql, &[&id]).await?;
            // Leave a hosted space as it is, because it may have a later read key.
            if is_restoring.is_none() {
                spaces::add_operator_reference(&mut tx, space).await?;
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
        })
        .await
    }

    async fn pending_changes(
        &self,
        owner: Holder,
        space: Option<ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<SpaceChange>> {
        let op = Operation::new("pending_changes", "control");
        let sql = pending_changes_sql(space.is_some());
        self.run(op, self.read_all(sql, &[&owner, &limit, &space]))
            .await
    }

    async fn complete_changes(&self, ids: &[i64]) -> StoreResult<()> {
        let op = Operation::new("complete_changes", "control");
        self.run(op, self.write(COMPLETE_CHANGES, &[&ids])).await?;
        Ok(())
    }

    async fn has_pending(&self, scope: Scope) -> StoreResult<bool> {
        let op = Operation::new("has_pending", "control");
        let (space, account, subscription) = match scope {
            Scope::Space(space) => (Some(space), None, None),
            Scope::Account(account) => (None, Some(account), None),
            Scope::Subscription(id) => (None, None, Some(id)),
        };
        let params: Params = &[&space, &account, &subscription];
        self.run(op, self.read_one(HAS_PENDING, params)).await
    }

    async fn request_flush(&self) -> StoreResult<Vec<FlushStatus>> {
        let op = Operation::new("request_flush", "control");
        self.run(op, self.write_returning(REQUEST_FLUSH, &[])).await
    }

    async fn flush_status(&self) -> StoreResult<Vec<FlushStatus>> {
        let op = Operation::new("flush_status", "control");
        let sql = "SELECT shard, requested, attempted, succeeded FROM flush_requests";
        self.run(op, self.read_all(sql, &[])).await
    }

    async fn finish_flush(&self, request: &FlushStatus, is_flushed: bool) -> StoreResult<()> {
        let op = Operation::new("finish_flush", "control");
        let params: Params = &[&request.shard, &request.requested, &is_flushed];
        self.run(op, self.write(FINISH_FLUSH, params)).await?;
        Ok(())
    }

    async fn pause_state(&self) -> StoreResult<PauseState> {
        let op = Operation::new("pause_state", "control");
        let sql = "SELECT is_paused, version FROM bucket_pause WHERE one";
        let (is_paused, version) = self.run(op, self.read_one(sql, &[])).await?;
        Ok(PauseState { is_paused, version })
    }

    async fn set_paused(&self, is_paused: bool) -> StoreResult<i64> {
        self.run(Operation::new("set_paused", "control"), async {
            let mut tx = self.begin(TransactionKind::Plain).await?;
            let version = tx.fetch_one(SET_PAUSED, &[&is_paused]).await?;
            tx.commit().await?;
            Ok(version)
        })
        .await
    }

    async fn acknowledge_pause(&self, worker: Holder, version: i64) -> StoreResult<()> {
        let op = Operation::new("acknowledge_pause", "control");
        let sql = "UPDATE workers SET pause_version = $2 WHERE id = $1";
        self.run(op, self.write(sql, &[&worker, &version])).await?;
        Ok(())
    }

    async fn workers_pending_pause_ack(&self, version: i64) -> StoreResult<Vec<Holder>> {
        let op = Operation::new("workers_pending_pause_ack", "control");
        let sql = "SELECT id FROM workers WHERE pause_version < $1";
        self.run(op, self.read_all(sql, &[&version])).await
    }

    fn maintenance_lock(&self) -> &RwLock<()> {
        &self.maintenance_lock
    }
}

impl FromRow for SpaceChange {
    fn from_row(row: Row) -> StoreResult<SpaceChange> {
        let state = match row.is_null(2)? {
            true => None,
            false => Some(hosting_state::decode(&row)?),
        };
        let kind = match row.get::<i64>(6)? {
            0 => ChangeKind::Hosting,
            1 => ChangeKind::ReadKey,
            // Also the safe response to a kind that a newer release added.
            _ => ChangeKind::Reset,
        };
        Ok(SpaceChange {
            id: row.get(0)?,
            space: row.get(5)?,
            kind,
            state,
        })
    }
}

impl FromRow for FlushStatus {
    fn from_row(row: Row) -> StoreResult<FlushStatus> {
        Ok(FlushStatus {
            shard: row.get(0)?,
            requested: row.get(1)?,
            attempted: row.get(2)?,
            succeeded: row.get(3)?,
        })
    }
}
