//! [`ClusterStore`] on Postgres.
//!
//! Each change is one statement, so no lock is held between round trips. Commits never lock a row
//! of `leases` or `workers`, so they cannot delay these statements.

use std::time::Duration;

use async_trait::async_trait;
use sqlx::postgres::PgArguments;
use sqlx::query::Query;
use sqlx::{AssertSqlSafe, Postgres, Row};

use super::PostgresStore;
use super::error::store_error;
use super::lease::{SHARD_LOCKS, begin_fenced, to_number};
use super::notifications::notify_sql;
use super::pool::Pool;
use super::recovery::check_counters;
use crate::cluster::{DEREGISTER, SET_DRAINING, snapshot};
use crate::codec::{count, to_integer, to_milliseconds};
use crate::{
    ClusterSnapshot, ClusterStore, Holder, LeaderLease, Lease, Listener, Shard, StoreError, Topic,
    WorkerInfo, WorkerLoad,
};

/// Milliseconds until a lease or heartbeat expires. One renewed in the future has expired: the
/// clock was set back since.
const REMAINING: &str = "CASE WHEN renewed > clock_timestamp() + interval '1 minute' THEN 0
    ELSE (extract(epoch FROM runs_out - clock_timestamp()) * 1000)::bigint END";

/// Restricts an update of `leases l` to the leases bound by [`query_leases`].
const LISTED: &str =
    "FROM unnest($1::int[], $2::bytea[], $3::bigint[]) AS listed (shard, holder, term)
    WHERE (l.shard, l.holder, l.term) = (listed.shard, listed.holder, listed.term)";

/// Renews a row for `$4` milliseconds.
const RENEW: &str =
    "SET renewed = DEFAULT, runs_out = clock_timestamp() + $4 * interval '1 millisecond'";

fn heartbeat_sql() -> String {
    let notify = notify_sql(Topic::Cluster);
    format!(
        "WITH extended AS (
            UPDATE leases l {RENEW} {LISTED} RETURNING l.shard, l.term
        ), registered AS (
            INSERT INTO workers
                (runs_out, id, name, address, version, open_spaces, connections, versions_committed)
            VALUES (clock_timestamp() + $4 * interval '1 millisecond', $5, $6, $7, $8, $9, $10, $11)
            ON CONFLICT (id) DO UPDATE {RENEW},
                open_spaces = $9, connections = $10, versions_committed = $11
            RETURNING id, CASE WHEN NOT EXISTS (SELECT FROM workers WHERE id = $5 AND {REMAINING} > 0)
                THEN {notify} END
        ), pruned AS (
            DELETE FROM workers WHERE id IN (
                SELECT id FROM workers
                WHERE id <> (SELECT id FROM registered) AND {REMAINING} <= 0
                    AND abs(extract(epoch FROM renewed - clock_timestamp())) > 3600
                FOR UPDATE SKIP LOCKED)
        )
        SELECT shard, term FROM extended"
    )
}

/// A new term needs the shard's exclusive lock. If a transaction holds the lock, the old lease is
/// only revoked, so that no further transaction passes the fence.
fn acquire_sql() -> String {
    let notify = notify_sql(Topic::Cluster);
    let try_lock = format!("pg_try_advisory_xact_lock({SHARD_LOCKS}, shard)");
    let expiry = "clock_timestamp() + $3 * interval '1 millisecond'";
    format!(
        "WITH available AS MATERIALIZED (
            SELECT shard, (holder = $1 AND {REMAINING} > 0) IS TRUE AS is_own FROM leases
            WHERE shard = ANY($2) AND (holder IS NULL OR holder = $1 OR {REMAINING} <= 0)
            FOR UPDATE SKIP LOCKED
        ), attempts AS MATERIALIZED (
            SELECT shard, is_own, CASE WHEN is_own THEN false ELSE {try_lock} END AS is_new
            FROM available
        ), updated AS (
            UPDATE leases l SET holder = CASE WHEN is_own OR is_new THEN $1 END,
                term = term + is_new::int, renewed = DEFAULT, runs_out = {expiry}
            FROM attempts a WHERE l.shard = a.shard
            RETURNING l.shard, term, is_new, holder
        ), created AS (
            INSERT INTO leases (shard, holder, term, runs_out)
            SELECT shard, $1, 1, {expiry} FROM unnest($2) AS requested (shard)
            WHERE CASE WHEN NOT EXISTS (SELECT FROM leases l WHERE l.shard = requested.shard)
                THEN {try_lock} END
            ON CONFLICT DO NOTHING RETURNING shard, term
        ), acquired AS (
            SELECT shard, term, is_new FROM updated WHERE holder IS NOT NULL
            UNION ALL SELECT shard, term, true FROM created
        ), counted AS (
            INSERT INTO shard_writes AS w (shard, writes) SELECT shard, 1 FROM acquired WHERE is_new
            ON CONFLICT (shard) DO UPDATE SET writes = w.writes + 1
            RETURNING shard, writes, {notify}
        )
        SELECT shard, term, coalesce(c.writes, w.writes)
        FROM acquired LEFT JOIN counted c USING (shard) LEFT JOIN shard_writes w USING (shard)
        ORDER BY shard"
    )
}

/// Terminates the sessions that block the takeover of unowned shards, through the shard's lock or
/// the lease's row. No server timeout covers a client that froze in a COPY or in mid-statement.
/// Young transactions are spared: after a planned handover they end by themselves.
fn terminate_blockers_sql() -> String {
    format!(
        "WITH unowned AS MATERIALIZED (
            SELECT shard, l.xmax AS locker FROM unnest($1::int[]) AS requested (shard)
            LEFT JOIN leases l USING (shard) WHERE holder IS NULL OR {REMAINING} <= 0
        )
        SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE datname = current_database() AND abs(extract(epoch FROM now() - xact_start)) > 1
            AND (pid IN (SELECT pid FROM pg_locks JOIN unowned ON objid = shard::oid
                    WHERE locktype = 'advisory' AND classid = {SHARD_LOCKS} AND objsubid = 2)
                OR (wait_event_type = 'Client' AND backend_xid IN (SELECT locker FROM unowned)))"
    )
}

/// Binds the parameters of [`LISTED`], in shard order so that concurrent updates cannot deadlock.
fn query_leases(sql: String, leases: &[Lease]) -> Query<'static, Postgres, PgArguments> {
    let mut leases = leases.to_vec();
    leases.sort_by_key(|lease| lease.shard);
    let (shards, holders, terms): (Vec<_>, Vec<_>, Vec<_>) = leases
        .iter()
        .map(|lease| {
            (
                lease.shard.0.cast_signed(),
                lease.holder.0,
                to_integer(lease.term),
            )
        })
        .collect();
    sqlx::query(AssertSqlSafe(sql))
        .bind(shards)
        .bind(holders)
        .bind(terms)
}

/// Makes `statement` notify [`Topic::Cluster`] if it changes a row.
fn notifying(statement: &str) -> String {
    format!("{statement} RETURNING {}", notify_sql(Topic::Cluster))
}

/// Runs `query` and returns whether it changed a row.
async fn execute(pool: &Pool, query: Query<'_, Postgres, PgArguments>) -> Result<bool, StoreError> {
    let mut connection = pool.get_for_coordination().await?;
    let result = query.execute(&mut *connection).await.map_err(store_error)?;
    connection.done();
    Ok(result.rows_affected() > 0)
}

/// Returns whether the lease was current.
pub(super) async fn renew(pool: &Pool, lease: &Lease, ttl: Duration) -> Result<bool, StoreError> {
    let query = query_leases(format!("UPDATE leases l {RENEW} {LISTED}"), &[*lease]);
    execute(pool, query.bind(to_milliseconds(ttl))).await
}

/// Returns whether any of the leases was current.
pub(super) async fn release(pool: &Pool, leases: &[Lease]) -> Result<bool, StoreError> {
    let sql = format!("UPDATE leases l SET holder = NULL, runs_out = clock_timestamp() {LISTED}");
    execute(pool, query_leases(notifying(&sql), leases)).await
}

#[async_trait]
impl ClusterStore for PostgresStore {
    async fn heartbeat(
        &self,
        worker: &WorkerInfo,
        load: WorkerLoad,
        leases: &[Lease],
        ttl: Duration,
    ) -> Result<Vec<Lease>, StoreError> {
        self.within(async {
            let mut connection = self.pool.get_for_heartbeat().await?;
            let renewed: Vec<(i32, i64)> = query_leases(heartbeat_sql(), leases)
                .bind(to_milliseconds(ttl))
                .bind(worker.id.0)
                .bind(&worker.name)
                .bind(&worker.address)
                .bind(&worker.version)
                .bind(to_integer(load.open_spaces))
                .bind(to_integer(load.connections))
                .bind(to_integer(load.versions_committed))
                .try_map(|row| Ok((row.try_get(0)?, row.try_get(1)?)))
                .fetch_all(&mut *connection)
                .await
                .map_err(store_error)?;
            let mut current = leases.to_vec();
            current.retain(|lease| {
                renewed.contains(&(lease.shard.0.cast_signed(), to_integer(lease.term)))
            });
            if current.len() < leases.len() {
                // Distinguishes a rollback from a takeover.
                check_counters(&mut connection, self.pool.detector()).await?;
            }
            connection.done();
            Ok(current)
        })
        .await
    }

    async fn acquire_leases(
        &self,
        holder: Holder,
        shards: &[Shard],
        ttl: Duration,
    ) -> Result<Vec<Lease>, StoreError> {
        let shards: Vec<i32> = shards
            .iter()
            .copied()
            .map(to_number)
            .collect::<Result<_, _>>()?;
        self.within(async {
            let mut connection = self.pool.get_for_coordination().await?;
            check_counters(&mut connection, self.pool.detector()).await?;
            let rows: Vec<(i32, i64, i64)> = sqlx::query_as(AssertSqlSafe(acquire_sql()))
                .bind(holder.0)
                .bind(&shards)
                .bind(to_milliseconds(ttl))
                .fetch_all(&mut *connection)
                .await
                .map_err(store_error)?;
            let mut leases = Vec::new();
            for (shard, term, writes) in rows {
                let (shard, term) = (Shard(shard.cast_unsigned()), count(term)?);
                self.pool.detector().record_writes(shard, writes);
                leases.push(Lease { shard, holder, term });
            }
            if leases.len() < shards.len() {
                let terminate = sqlx::query(AssertSqlSafe(terminate_blockers_sql())).bind(&shards);
                let result = terminate.execute(&mut *connection).await.map_err(store_error);
                match result.map(|result| result.rows_affected()) {
                    Ok(0) => {}
                    Ok(sessions) => tracing::warn!(sessions, "terminated Postgres sessions that blocked a takeover"),
                    Err(error) => {
                        tracing::warn!(%error, "cannot terminate the sessions that block a takeover");
                        return Ok(leases);
                    }
                }
            }
            connection.done();
            Ok(leases)
        })
        .await
    }

    async fn release_leases(&self, leases: &[Lease]) -> Result<(), StoreError> {
        self.within(release(&self.pool, leases)).await.map(drop)
    }

    async fn deregister(&self, worker: Holder) -> Result<(), StoreError> {
        let query = sqlx::query(AssertSqlSafe(notifying(DEREGISTER))).bind(worker.0);
        self.within(execute(&self.pool, query)).await.map(drop)
    }

    async fn set_draining(&self, worker: Holder, is_draining: bool) -> Result<bool, StoreError> {
        let query = sqlx::query(AssertSqlSafe(notifying(SET_DRAINING))).bind(worker.0);
        self.within(execute(&self.pool, query.bind(is_draining)))
            .await
    }

    async fn cluster_snapshot(&self) -> Result<ClusterSnapshot, StoreError> {
        self.within(async {
            let mut connection = self.pool.get_for_coordination().await?;
            let rows = sqlx::query_as(snapshot::query(REMAINING)).fetch_all(&mut *connection);
            let rows = rows.await.map_err(store_error)?;
            connection.done();
            ClusterSnapshot::from_rows(self.shards, rows)
        })
        .await
    }

    async fn check_leader(&self, leader: &LeaderLease) -> Result<(), StoreError> {
        self.within(async {
            let (transaction, _) = begin_fenced(&self.pool, leader.lease(), &[]).await?;
            transaction.roll_back().await
        })
        .await
    }

    async fn notify(&self, topic: Topic) -> Result<(), StoreError> {
        self.within(async {
            let mut connection = self.pool.get().await?;
            let query = sqlx::query(AssertSqlSafe(format!("SELECT {}", notify_sql(topic))));
            query.execute(&mut *connection).await.map_err(store_error)?;
            connection.done();
            Ok(())
        })
        .await
    }

    fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener {
        self.notifications.listen(topic, poll_interval)
    }
}
