//! [`Coordinator`] on SQLite. One process has the database, so notifications stay in memory.

use std::time::Duration;

use async_trait::async_trait;

use super::SqliteBackend;
use super::query::Query;
use super::transaction::SqliteTransaction;
use crate::codec::to_milliseconds;
use crate::error::StoreResult;
use crate::model::{Holder, Lease, Listener, Shard, Topic, WorkerInfo, WorkerLoad};
use crate::sql::backend::{BackendTransaction, Coordinator, ReleaseKind, TransactionKind};
use crate::sql::dialect::Sql;
use crate::sql::param::Params;

// In these statements, `clock_timestamp()` is rewritten to milliseconds since 1970, the unit of
// `expires_at`. A renewal rounds `expires_at` up to a multiple of `expiry_step`. A renewal within
// the same step therefore leaves the row unchanged, and SQLite does not write an unchanged row to
// the disk.

const IS_LIVE: &str = "SELECT 1 FROM workers WHERE id = $1 AND expires_at > clock_timestamp()";

const REGISTER: &str = "INSERT INTO workers
        (expires_at, id, name, address, version, open_spaces, connections, versions_committed)
    VALUES ((clock_timestamp() + $1 + $9 - 1) / $9 * $9, $2, $3, $4, $5, $6, $7, $8)
    ON CONFLICT (id) DO UPDATE SET expires_at = excluded.expires_at,
        open_spaces = $6, connections = $7, versions_committed = $8";

const ACQUIRE: &str = "INSERT INTO leases (shard, holder, term, expires_at)
    VALUES ($1, $2, 1, clock_timestamp() + $3)
    ON CONFLICT (shard) DO UPDATE SET holder = $2, expires_at = excluded.expires_at,
        term = term + (holder IS NULL OR expires_at <= clock_timestamp()),
        writer_term = iif(holder IS NOT NULL AND expires_at <= clock_timestamp(), term + 1, writer_term)
    WHERE holder IS NULL OR holder = $2 OR expires_at <= clock_timestamp()
    RETURNING term";

const RENEW: &str = "UPDATE leases SET expires_at = (clock_timestamp() + $4 + $5 - 1) / $5 * $5
    WHERE shard = $1 AND holder = $2 AND term = $3";

const RELEASE: &str =
    "UPDATE leases SET holder = NULL, expires_at = 0, writer_term = iif($4, writer_term, term + 1)
    WHERE shard = $1 AND holder = $2 AND term = $3";

impl SqliteBackend {
    async fn begin_plain(&self) -> StoreResult<Box<SqliteTransaction<'_>>> {
        SqliteTransaction::begin(self, TransactionKind::Plain, &[]).await
    }

    /// Returns whether the statement changed a row.
    async fn change(&self, sql: &'static str, params: Params<'_>) -> StoreResult<bool> {
        Ok(self.write(Query::new(sql, params)).await?.affected > 0)
    }

    fn notify_cluster_if(&self, has_changed: bool) -> bool {
        if has_changed {
            self.notifier.wake(Topic::Cluster);
        }
        has_changed
    }
}

#[async_trait]
impl Coordinator for SqliteBackend {
    async fn heartbeat(
        &self,
        worker: &WorkerInfo,
        load: WorkerLoad,
        leases: &[Lease],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>> {
        let mut transaction = self.begin_plain().await?;
        let live = transaction.fetch(IS_LIVE.into(), &[&worker.id]).await?;
        let [ttl, step] = [ttl, self.expiry_step].map(to_milliseconds);
        let params: Params = &[
            &ttl,
            &worker.id,
            &worker.name,
            &worker.address,
            &worker.version,
            &load.open_spaces,
            &load.connections,
            &load.versions_committed,
            &step,
        ];
        transaction.execute(REGISTER.into(), params).await?;
        let mut renewed = Vec::new();
        for lease in leases {
            let params: Params = &[&lease.shard, &lease.holder, &lease.term, &ttl, &step];
            if transaction.execute(RENEW.into(), params).await? == 1 {
                renewed.push(*lease);
            }
        }
        transaction.commit().await?;
        self.notify_cluster_if(live.is_empty());
        Ok(renewed)
    }

    async fn acquire_leases(
        &self,
        holder: Holder,
        shards: &[Shard],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>> {
        let mut leases = Vec::new();
        for &shard in shards {
            let mut transaction = self.begin_plain().await?;
            let params: Params = &[&shard, &holder, &to_milliseconds(ttl)];
            if let Some(row) = transaction.fetch(ACQUIRE.into(), params).await?.pop() {
                let term = row.get(0)?;
                let lease = Lease {
                    shard,
                    holder,
                    term,
                };
                transaction.commit_counted(&[lease]).await?;
                leases.push(lease);
            }
        }
        self.notify_cluster_if(!leases.is_empty());
        leases.sort_by_key(|lease| lease.shard);
        Ok(leases)
    }

    async fn renew_lease(&self, lease: &Lease, ttl: Duration) -> StoreResult<bool> {
        let [ttl, step] = [ttl, self.expiry_step].map(to_milliseconds);
        self.change(
            RENEW,
            &[&lease.shard, &lease.holder, &lease.term, &ttl, &step],
        )
        .await
    }

    async fn release_leases(&self, leases: &[Lease], kind: ReleaseKind) -> StoreResult<bool> {
        let is_handover = kind == ReleaseKind::Handover;
        let mut was_any_current = false;
        for lease in leases {
            let params: Params = &[&lease.shard, &lease.holder, &lease.term, &is_handover];
            was_any_current |= self.notify_cluster_if(self.change(RELEASE, params).await?);
        }
        Ok(was_any_current)
    }

    async fn update_registry(&self, sql: &'static str, params: Params<'_>) -> StoreResult<bool> {
        Ok(self.notify_cluster_if(self.change(sql, params).await?))
    }

    fn remaining_ttl_sql(&self) -> &'static str {
        "expires_at - clock_timestamp()"
    }

    fn report_sql(&self) -> Sql {
        let step = to_milliseconds(self.expiry_step);
        Sql::generated(format!(
            "INSERT INTO processes (id, report, settings, expires_at)
            VALUES ($1, $2, $3, (clock_timestamp() + $4 + {step} - 1) / {step} * {step})
            ON CONFLICT (id) DO UPDATE SET report = $2, settings = $3, expires_at = excluded.expires_at"
        ))
    }

    async fn notify(&self, topic: Topic) -> StoreResult<()> {
        self.notifier.wake(topic);
        Ok(())
    }

    fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener {
        self.notifier.listen(topic, poll_interval)
    }
}
