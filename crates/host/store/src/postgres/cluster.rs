//! [`Coordinator`] on Postgres.
//!
//! Each change to the leases or the worker registry is one statement, so no lock is held between
//! round trips. Group commits never lock a row of `leases` or `workers`, so they cannot delay such
//! a change.

use std::time::Duration;

use async_trait::async_trait;
use sqlx::PgConnection;

use super::fence::{SHARD_LOCKS, shard_number};
use super::notifications::notify_sql;
use super::pool::{Traffic, check_counters};
use super::{PostgresBackend, query};
use crate::codec::to_milliseconds;
use crate::error::StoreResult;
use crate::model::{Holder, Lease, Listener, Shard, Topic, WorkerInfo, WorkerLoad};
use crate::sql::backend::{Coordinator, ReleaseKind};
use crate::sql::dialect::Sql;
use crate::sql::param::Params;
use crate::sql::row;

/// An SQL expression for the milliseconds until a lease or a worker's heartbeat expires. If the
/// row's `renewed_at` is more than a minute in the future, the database's clock must have been set
/// back since the renewal. The expression is then 0, so the row counts as expired.
pub(super) const REMAINING_TTL: &str =
    "CASE WHEN renewed_at > clock_timestamp() + interval '1 minute' THEN 0
    ELSE (extract(epoch FROM expires_at - clock_timestamp()) * 1000)::bigint END";

/// The `FROM` and `WHERE` clauses that restrict an update of `leases l` to a list of leases.
/// [`lease_columns`] builds the list's parameters `$1` to `$3`.
const LISTED_LEASES: &str =
    "FROM unnest($1::int[], $2::bytea[], $3::bigint[]) AS listed (shard, holder, term)
    WHERE (l.shard, l.holder, l.term) = (listed.shard, listed.holder, listed.term)";

/// An SQL `SET` clause that renews a row, such as a lease, so that it expires in `$4` milliseconds.
const RENEW: &str =
    "SET renewed_at = DEFAULT, expires_at = clock_timestamp() + $4 * interval '1 millisecond'";

fn heartbeat_sql() -> String {
    let notify = notify_sql(Topic::Cluster);
    format!(
        "WITH extended AS (
            UPDATE leases l {RENEW} {LISTED_LEASES} RETURNING l.shard, l.term
        ), registered AS (
            INSERT INTO workers
                (expires_at, id, name, address, version, open_spaces, connections, versions_committed)
            VALUES (clock_timestamp() + $4 * interval '1 millisecond', $5, $6, $7, $8, $9, $10, $11)
            ON CONFLICT (id) DO UPDATE {RENEW},
                open_spaces = $9, connections = $10, versions_committed = $11
            RETURNING id, CASE WHEN NOT EXISTS (SELECT FROM workers WHERE id = $5 AND {REMAINING_TTL} > 0)
                THEN {notify} END
        ), pruned AS (
            DELETE FROM workers WHERE id IN (
                SELECT id FROM workers
                WHERE id <> (SELECT id FROM registered) AND {REMAINING_TTL} <= 0
                    AND abs(extract(epoch FROM renewed_at - clock_timestamp())) > 3600
                FOR UPDATE SKIP LOCKED)
        )
        SELECT shard, term FROM extended"
    )
}

/// Returns the statement that acquires or renews the leases of the shards `$2` for the holder `$1`,
/// for `$3` milliseconds. Starting a new term needs the shard's exclusive advisory lock. If another
/// transaction holds that lock, the statement does not acquire the shard, but still revokes the old
/// lease by clearing its holder. New transactions of the old term then fail the fence, so they
/// cannot keep blocking the next attempt.
fn acquire_sql() -> String {
    let notify = notify_sql(Topic::Cluster);
    let try_lock = format!("pg_try_advisory_xact_lock({SHARD_LOCKS}, shard)");
    let expiry = "clock_timestamp() + $3 * interval '1 millisecond'";
    format!(
        "WITH available AS MATERIALIZED (
            SELECT shard, (holder = $1 AND {REMAINING_TTL} > 0) IS TRUE AS is_own FROM leases
            WHERE shard = ANY($2::int[]) AND (holder IS NULL OR holder = $1 OR {REMAINING_TTL} <= 0)
            FOR UPDATE SKIP LOCKED
        ), attempts AS MATERIALIZED (
            SELECT shard, is_own, CASE WHEN is_own THEN false ELSE {try_lock} END AS is_new
            FROM available
        ), updated AS (
            UPDATE leases l SET holder = CASE WHEN is_own OR is_new THEN $1 END,
                writer_term = CASE WHEN is_own OR holder IS NULL THEN writer_term ELSE term + 1 END,
                term = term + is_new::int, renewed_at = DEFAULT, expires_at = {expiry}
            FROM attempts a WHERE l.shard = a.shard
            RETURNING l.shard, term, is_new, holder
        ), created AS (
            INSERT INTO leases (shard, holder, term, expires_at)
            SELECT shard, $1, 1, {expiry} FROM unnest($2::int[]) AS requested (shard)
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

/// Returns the statement that terminates the Postgres sessions that block the takeover of the
/// unowned shards in `$1`. A session blocks a takeover if it holds the shard's advisory lock or has
/// locked the lease's row. Postgres's timeouts do not end the session of a client that froze during
/// a COPY or while sending a statement, so without this statement such a session would keep its
/// locks. Transactions younger than a second are spared, because after a planned handover they end
/// by themselves.
fn terminate_blockers_sql() -> String {
    format!(
        "WITH unowned AS MATERIALIZED (
            SELECT shard, l.xmax AS locker FROM unnest($1::int[]) AS requested (shard)
            LEFT JOIN leases l USING (shard) WHERE holder IS NULL OR {REMAINING_TTL} <= 0
        )
        SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE datname = current_database() AND abs(extract(epoch FROM now() - xact_start)) > 1
            AND (pid IN (SELECT pid FROM pg_locks JOIN unowned ON objid = shard::oid
                    WHERE locktype = 'advisory' AND classid = {SHARD_LOCKS} AND objsubid = 2)
                OR (wait_event_type = 'Client' AND backend_xid IN (SELECT locker FROM unowned)))"
    )
}

/// The parameters of [`LISTED_LEASES`], in shard order so that concurrent updates cannot deadlock.
fn lease_columns(leases: &[Lease]) -> (Vec<Shard>, Vec<Holder>, Vec<u64>) {
    let mut leases = leases.to_vec();
    leases.sort_by_key(|lease| lease.shard);
    let rows = leases
        .iter()
        .map(|lease| (lease.shard, lease.holder, lease.term));
    rows.collect()
}

/// Extends `statement` so that it sends a notification on [`Topic::Cluster`] if it changes a row.
fn notifying(statement: &str) -> Sql {
    Sql::generated(format!(
        "{statement} RETURNING {}",
        notify_sql(Topic::Cluster)
    ))
}

impl PostgresBackend {
    /// Runs a statement on the connection that is reserved for lease and worker registry changes.
    /// Returns whether the statement changed a row.
    async fn coordinate(&self, sql: Sql, params: Params<'_>) -> StoreResult<bool> {
        Ok(query::execute_pooled(&self.pool, Traffic::Coordination, sql, params).await? > 0)
    }
}

#[async_trait]
impl Coordinator for PostgresBackend {
    async fn heartbeat(
        &self,
        worker: &WorkerInfo,
        load: WorkerLoad,
        leases: &[Lease],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>> {
        let (shards, holders, terms) = lease_columns(leases);
        let params: Params = &[
            &shards,
            &holders,
            &terms,
            &to_milliseconds(ttl),
            &worker.id,
            &worker.name,
            &worker.address,
            &worker.version,
            &load.open_spaces,
            &load.connections,
            &load.versions_committed,
        ];
        let renew = async move |connection: &mut PgConnection| {
            let rows = query::fetch(connection, Sql::generated(heartbeat_sql()), params).await?;
            let renewed: Vec<(Shard, u64)> = row::all(rows)?;
            let mut current = leases.to_vec();
            current.retain(|lease| renewed.contains(&(lease.shard, lease.term)));
            if current.len() < leases.len() {
                // A lease was not renewed. Either another worker took it over, or the database was
                // rolled back. Check the rollback detector's counters, so that a rollback is
                // reported as an error.
                check_counters(connection, self.pool.detector()).await?;
            }
            Ok(current)
        };
        self.pool.with_connection(Traffic::Heartbeat, renew).await
    }

    async fn acquire_leases(
        &self,
        holder: Holder,
        shards: &[Shard],
        ttl: Duration,
    ) -> StoreResult<Vec<Lease>> {
        for shard in shards {
            shard_number(*shard)?;
        }

        let detector = self.pool.detector();
        let acquire = async move |connection: &mut PgConnection| {
            check_counters(connection, detector).await?;
            let params: Params = &[&holder, &shards, &to_milliseconds(ttl)];
            query::fetch(connection, Sql::generated(acquire_sql()), params).await
        };
        let mut leases = Vec::new();
        for row in self
            .pool
            .with_connection(Traffic::Coordination, acquire)
            .await?
        {
            let shard = row.get(0)?;
            let term = row.get(1)?;
            detector.record_writes(shard, row.get(2)?);
            leases.push(Lease {
                shard,
                holder,
                term,
            });
        }

        if leases.len() < shards.len() {
            let sql = Sql::generated(terminate_blockers_sql());
            match query::execute_pooled(&self.pool, Traffic::Coordination, sql, &[&shards]).await {
                Ok(0) => {}
                Ok(sessions) => tracing::warn!(
                    sessions,
                    "terminated Postgres sessions that blocked a takeover"
                ),
                Err(error) => {
                    tracing::warn!(%error, "cannot terminate the sessions that block a takeover")
                }
            }
        }

        Ok(leases)
    }

    async fn renew_lease(&self, lease: &Lease, ttl: Duration) -> StoreResult<bool> {
        let (shards, holders, terms) = lease_columns(&[*lease]);
        let sql = Sql::generated(format!("UPDATE leases l {RENEW} {LISTED_LEASES}"));
        self.coordinate(sql, &[&shards, &holders, &terms, &to_milliseconds(ttl)])
            .await
    }

    async fn release_leases(&self, leases: &[Lease], kind: ReleaseKind) -> StoreResult<bool> {
        let is_handover = kind == ReleaseKind::Handover;
        let (shards, holders, terms) = lease_columns(leases);
        let sql = format!(
            "UPDATE leases l SET holder = NULL, expires_at = clock_timestamp(),
                writer_term = CASE WHEN $4 THEN writer_term ELSE l.term + 1 END {LISTED_LEASES}"
        );
        self.coordinate(notifying(&sql), &[&shards, &holders, &terms, &is_handover])
            .await
    }

    async fn update_registry(&self, sql: &'static str, params: Params<'_>) -> StoreResult<bool> {
        self.coordinate(notifying(sql), params).await
    }

    fn remaining_ttl_sql(&self) -> &'static str {
        REMAINING_TTL
    }

    fn report_sql(&self) -> Sql {
        Sql::generated(format!(
            "INSERT INTO processes (id, report, settings, expires_at)
            VALUES ($1, $2, $3, clock_timestamp() + $4 * interval '1 millisecond')
            ON CONFLICT (id) DO UPDATE {RENEW}, report = $2, settings = $3"
        ))
    }

    async fn notify(&self, topic: Topic) -> StoreResult<()> {
        let sql = Sql::generated(format!("SELECT {}", notify_sql(topic)));
        query::execute_pooled(&self.pool, Traffic::Read, sql, &[]).await?;
        Ok(())
    }

    fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener {
        self.notifications.listen(topic, poll_interval)
    }
}
