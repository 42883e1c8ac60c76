//! [`ClusterStore`] on SQLite. One process has the database, so notifications stay in memory.

use std::time::Duration;

use async_trait::async_trait;
use sqlx::{AssertSqlSafe, SqliteExecutor};

use super::SqliteStore;
use super::error::store_error;
use super::lease::{begin, begin_fenced};
use super::recovery::commit_counted;
use crate::cluster::{DEREGISTER, SET_DRAINING, snapshot};
use crate::codec::{count, to_integer, to_milliseconds};
use crate::{
    ClusterSnapshot, ClusterStore, Holder, LeaderLease, Lease, Listener, Shard, Store, StoreError,
    Topic, WorkerInfo, WorkerLoad,
};

/// Milliseconds since 1970.
const NOW: &str = "CAST(unixepoch('subsec') * 1000 AS INTEGER)";
/// Milliseconds until a lease or heartbeat expires.
const REMAINING: &str = "runs_out - CAST(unixepoch('subsec') * 1000 AS INTEGER)";

/// Returns whether the lease was current.
pub(super) async fn renew(
    executor: impl SqliteExecutor<'_>,
    lease: &Lease,
    ttl: Duration,
) -> Result<bool, StoreError> {
    let sql = format!(
        "UPDATE leases SET runs_out = {NOW} + ?4 WHERE shard = ?1 AND holder = ?2 AND term = ?3"
    );
    let renewed = sqlx::query(AssertSqlSafe(sql))
        .bind(lease.shard.0)
        .bind(lease.holder.0.as_slice())
        .bind(to_integer(lease.term))
        .bind(to_milliseconds(ttl))
        .execute(executor);
    Ok(renewed.await.map_err(store_error)?.rows_affected() == 1)
}

/// Returns whether the lease was current.
pub(super) async fn release(store: &SqliteStore, lease: &Lease) -> Result<bool, StoreError> {
    let sql = "UPDATE leases SET holder = NULL, runs_out = 0
        WHERE shard = ?1 AND holder = ?2 AND term = ?3";
    let released = sqlx::query(sql)
        .bind(lease.shard.0)
        .bind(lease.holder.0.as_slice())
        .bind(to_integer(lease.term))
        .execute(&store.writer);
    Ok(store.notify_cluster_if(released.await.map_err(store_error)?.rows_affected() == 1))
}

impl SqliteStore {
    fn notify_cluster_if(&self, has_changed: bool) -> bool {
        if has_changed {
            self.notifier.wake(Topic::Cluster);
        }
        has_changed
    }
}

#[async_trait]
impl ClusterStore for SqliteStore {
    async fn heartbeat(
        &self,
        worker: &WorkerInfo,
        load: WorkerLoad,
        leases: &[Lease],
        ttl: Duration,
    ) -> Result<Vec<Lease>, StoreError> {
        let mut transaction = begin(&self.writer).await?;
        let sql = format!("SELECT 1 FROM workers WHERE id = ?1 AND runs_out > {NOW}");
        let live = sqlx::query(AssertSqlSafe(sql)).bind(worker.id.0.as_slice());
        let is_joining = live
            .fetch_optional(&mut *transaction)
            .await
            .map_err(store_error)?
            .is_none();
        let sql = format!(
            "INSERT INTO workers
                (runs_out, id, name, address, version, open_spaces, connections, versions_committed)
            VALUES ({NOW} + ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)
            ON CONFLICT (id) DO UPDATE SET runs_out = excluded.runs_out,
                open_spaces = ?6, connections = ?7, versions_committed = ?8"
        );
        sqlx::query(AssertSqlSafe(sql))
            .bind(to_milliseconds(ttl))
            .bind(worker.id.0.as_slice())
            .bind(&worker.name)
            .bind(&worker.address)
            .bind(&worker.version)
            .bind(to_integer(load.open_spaces))
            .bind(to_integer(load.connections))
            .bind(to_integer(load.versions_committed))
            .execute(&mut *transaction)
            .await
            .map_err(store_error)?;
        let mut renewed = Vec::new();
        for lease in leases {
            if renew(&mut *transaction, lease, ttl).await? {
                renewed.push(*lease);
            }
        }
        transaction.commit().await.map_err(store_error)?;
        self.notify_cluster_if(is_joining);
        Ok(renewed)
    }

    async fn acquire_leases(
        &self,
        holder: Holder,
        shards: &[Shard],
        ttl: Duration,
    ) -> Result<Vec<Lease>, StoreError> {
        let mut leases = Vec::new();
        for &shard in shards {
            let sql = format!(
                "INSERT INTO leases (shard, holder, term, runs_out) VALUES (?1, ?2, 1, {NOW} + ?3)
                ON CONFLICT (shard) DO UPDATE SET holder = ?2, runs_out = excluded.runs_out,
                    term = term + (holder IS NULL OR runs_out <= {NOW})
                WHERE holder IS NULL OR holder = ?2 OR runs_out <= {NOW}
                RETURNING term"
            );
            let mut transaction = begin(&self.writer).await?;
            let term = sqlx::query_scalar(AssertSqlSafe(sql))
                .bind(shard.0)
                .bind(holder.0.as_slice())
                .bind(to_milliseconds(ttl))
                .fetch_optional(&mut *transaction);
            if let Some(term) = term.await.map_err(store_error)?.map(count).transpose()? {
                commit_counted(transaction, &self.detector, shard).await?;
                leases.push(Lease {
                    shard,
                    holder,
                    term,
                });
            }
        }
        self.notify_cluster_if(!leases.is_empty());
        leases.sort_by_key(|lease| lease.shard);
        Ok(leases)
    }

    async fn release_leases(&self, leases: &[Lease]) -> Result<(), StoreError> {
        for lease in leases {
            release(self, lease).await?;
        }
        Ok(())
    }

    async fn deregister(&self, worker: Holder) -> Result<(), StoreError> {
        let query = sqlx::query(DEREGISTER).bind(worker.0.as_slice());
        let deleted = query.execute(&self.writer).await.map_err(store_error)?;
        self.notify_cluster_if(deleted.rows_affected() == 1);
        Ok(())
    }

    async fn set_draining(&self, worker: Holder, is_draining: bool) -> Result<bool, StoreError> {
        let query = sqlx::query(SET_DRAINING).bind(worker.0.as_slice());
        let updated = query.bind(is_draining).execute(&self.writer);
        Ok(self.notify_cluster_if(updated.await.map_err(store_error)?.rows_affected() == 1))
    }

    async fn cluster_snapshot(&self) -> Result<ClusterSnapshot, StoreError> {
        let rows = sqlx::query_as(snapshot::query(REMAINING)).fetch_all(&self.readers);
        ClusterSnapshot::from_rows(self.shards(), rows.await.map_err(store_error)?)
    }

    async fn check_leader(&self, leader: &LeaderLease) -> Result<(), StoreError> {
        let transaction = begin_fenced(&self.writer, leader.lease()).await?;
        transaction.rollback().await.map_err(store_error)
    }

    async fn notify(&self, topic: Topic) -> Result<(), StoreError> {
        self.notifier.wake(topic);
        Ok(())
    }

    fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener {
        self.notifier.listen(topic, poll_interval)
    }
}
