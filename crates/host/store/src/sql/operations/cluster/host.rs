//! Host-wide properties, and handles on the store that add middleware or a fence.

use std::sync::Arc;

use futures::future::BoxFuture;
use store_macros::operation;

use crate::error::StoreResult;
use crate::middleware::Middleware;
use crate::model::{IntegrityCheck, LeaderLease, ServerIdentity};
use crate::sql::Store;
use crate::sql::dialect::Sql;
use crate::sql::row::{self, Row};

const PROBE_BYTES: u64 = 128 << 10;

/// Inserts a property unless it exists, and returns the stored value. The no-op update makes
/// `RETURNING` yield an existing row.
const INIT_PROPERTY: &str = "INSERT INTO host_properties (name, value) VALUES ($1, $2)
    ON CONFLICT (name) DO UPDATE SET value = host_properties.value
    RETURNING value";

/// Records that changed passes are waiting to be processed at the time `$1`, and returns when that
/// backlog began. The stored start becomes the earlier of its old value and `$1`. So if the old
/// value lies in the future, because the clock was ahead when it was stored, `$1` replaces it.
const RECORD_BACKLOG: &str = "INSERT INTO host_properties (name, value)
    VALUES ('pass_backlog_since', CAST($1 AS text))
    ON CONFLICT (name) DO UPDATE SET value = CASE
        WHEN CAST(host_properties.value AS bigint) < $1 THEN host_properties.value
        ELSE excluded.value END
    RETURNING CAST(value AS bigint)";

const CLEAR_BACKLOG: &str = "DELETE FROM host_properties WHERE name = 'pass_backlog_since'";

/// Counts at most `$1` spaces that await a restore. Both databases use the index
/// `spaces_to_restore`, for which SQLite needs `shard = 0`.
const COUNT_TO_RESTORE: &str = "SELECT count(*) FROM (
        SELECT 1 FROM spaces WHERE is_kept AND restore_priority IS NOT NULL /*sqlite AND shard = 0*/
        LIMIT $1
    ) AS counted";

/// Selects the names of the synchronous standbys, if a commit has waited five seconds for them.
const STUCK_STANDBY: Sql = Sql::PerDatabase {
    postgres: "SELECT current_setting('synchronous_standby_names') WHERE EXISTS (
        SELECT FROM pg_stat_activity
        WHERE wait_event = 'SyncRep' AND query_start < now() - interval '5 seconds')",
    sqlite: "SELECT '' WHERE false",
};

/// Selects a [`ServerIdentity`]. The timeline is left empty on Amazon Aurora, which exposes no WAL
/// position and loses no commits in a failover.
const SERVER_IDENTITY: Sql = Sql::PerDatabase {
    postgres: "SELECT concat_ws(' ', system_identifier, current_database(), current_schema()),
            CASE WHEN to_regproc('aurora_version') IS NULL
                THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) ELSE '' END,
            extract(epoch FROM pg_postmaster_start_time())::text
        FROM pg_control_system()",
    sqlite: "SELECT '', '', ''",
};

/// The host-wide tables that [`Store::missing_table`] checks. Each entry has the table's name, a
/// `FROM` clause for its rows, and a `FROM` clause for other rows that can exist only if the table
/// is not empty. Tables of a space's contents are not listed, because they are rebuilt from the
/// bucket.
const DEPENDENT_ROWS: [(&str, &str, &str); 7] = [
    ("spaces", "spaces", "collections"),
    // SQLite has no table `constitutions`: it keeps the constitution in `spaces`.
    (
        "constitutions",
        "spaces /*postgres*/ JOIN constitutions USING (space) /*end*/",
        "spaces WHERE deleting_since IS NULL",
    ),
    ("subscriptions", "subscriptions", "carry_spaces"),
    (
        "carry_spaces",
        "carry_spaces",
        "subscriptions WHERE carry_space IS NOT NULL",
    ),
    (
        "passes",
        "passes",
        "spaces WHERE is_hosted AND NOT (by_operator OR is_unclaimed OR is_carry_space)",
    ),
    ("balances", "balances", "ledger_entries"),
    (
        "ledger_entries",
        "ledger_entries",
        "subscriptions WHERE depleted_at > 0",
    ),
];

impl Store {
    /// Returns the identity of the server and the database that this store is connected to now.
    #[operation("cluster")]
    pub async fn server_identity(&self) -> StoreResult<ServerIdentity> {
        let row: Row = self.read_one(SERVER_IDENTITY, &[]).await?;
        Ok(ServerIdentity {
            lineage: row.get(0)?,
            timeline: u64::from_str_radix(row.get(1)?, 16).unwrap_or(0),
            started_at: row.get(2)?,
        })
    }

    /// Returns the name of a host-wide table that is empty although other rows depend on it, as
    /// after loading a dump in which that table failed.
    #[operation("recovery")]
    pub async fn missing_table(&self) -> StoreResult<Option<&'static str>> {
        for (table, rows, dependents) in DEPENDENT_ROWS {
            let sql = format!(
                "SELECT CASE WHEN EXISTS (SELECT 1 FROM {rows}) THEN false
                    ELSE EXISTS (SELECT 1 FROM {dependents}) END"
            );
            if self.read_one(Sql::generated(sql), &[]).await? {
                return Ok(Some(table));
            }
        }
        Ok(None)
    }

    /// Sets a property, or removes it if `value` is `None`.
    #[operation("control")]
    pub async fn set_host_property(&self, name: &str, value: Option<&str>) -> StoreResult<()> {
        let set = "INSERT INTO host_properties (name, value) VALUES ($1, $2)
            ON CONFLICT (name) DO UPDATE SET value = excluded.value";
        let remove = "DELETE FROM host_properties WHERE name = $1";
        match value {
            Some(value) => self.write(set, &[&name, &value]).await.map(drop),
            None => self.write(remove, &[&name]).await.map(drop),
        }
    }

    /// Returns a handle on the same connections whose operations also pass through `middleware`,
    /// which runs outside any middleware that this handle already has.
    pub fn with_middleware(&self, middleware: Arc<dyn Middleware>) -> Arc<Store> {
        let mut store = self.clone();
        store.middleware.push(middleware);
        Arc::new(store)
    }

    /// Returns a host-wide property, such as the host's DID.
    #[operation("control", Read)]
    pub async fn host_property(&self, name: &str) -> StoreResult<Option<String>> {
        let sql = "SELECT value FROM host_properties WHERE name = $1";
        self.read_optional(sql, &[&name]).await
    }

    /// Sets a property unless it exists, and returns the stored value.
    #[operation("control", Space)]
    pub async fn init_host_property(&self, name: &str, value: &str) -> StoreResult<String> {
        let mut stored = self
            .write_returning(INIT_PROPERTY, &[&name, &value])
            .await?;
        row::required(stored.pop())
    }

    /// Checks that the database accepts new data, by writing and deleting 128 KiB. Needs no lease.
    #[operation("probe", Commit)]
    pub async fn probe(&self) -> StoreResult<()> {
        self.ensure_room(PROBE_BYTES).await?;
        self.backend.probe().await
    }

    /// Fails unless the disk has room for `bytes` of new data.
    pub(in crate::sql) async fn ensure_room(&self, bytes: u64) -> StoreResult<()> {
        self.backend.ensure_room(bytes).await
    }

    /// On SQLite, erases deleted contents from the database's files and returns the freed pages to
    /// the disk. The method is cheap if nothing has changed, so call it often. It does nothing on
    /// Postgres, which has its own vacuum.
    #[operation("maintenance")]
    pub async fn reclaim_disk(&self) -> StoreResult<()> {
        self.backend.reclaim_disk().await
    }

    /// Whether the SQLite database file passes an integrity check of the given `depth`, which reads
    /// the whole file. Always true on Postgres.
    #[operation("maintenance")]
    pub async fn is_file_intact(&self, depth: IntegrityCheck) -> StoreResult<bool> {
        self.backend.is_file_intact(depth).await
    }

    /// Waits until all rows that were read so far are as durable as the database is configured to
    /// make them. Call this method before acknowledging data that another process may have written.
    /// If that process was interrupted during its commit, the data can be visible before it has
    /// reached the synchronous standby, and a failover could still lose it.
    #[operation("probe")]
    pub async fn confirm_durable(&self) -> StoreResult<()> {
        self.backend.confirm_durable().await
    }

    /// Returns Postgres's `synchronous_standby_names` if a commit has been waiting for a standby
    /// for five seconds. Writes nothing, because a test write would wait too. Without the role
    /// `pg_read_all_stats`, the store sees only the commits of its own role.
    #[operation("cluster")]
    pub async fn stuck_standby(&self) -> StoreResult<Option<String>> {
        self.read_optional(STUCK_STANDBY, &[]).await
    }

    /// Counts the spaces that await a restore, up to `limit`. Reads no other space's row.
    #[operation("recovery")]
    pub async fn count_spaces_to_restore(&self, limit: u64) -> StoreResult<u64> {
        self.read_one(COUNT_TO_RESTORE, &[&limit]).await
    }

    /// Waits for operations in flight, then closes the database.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.backend.close().await;
        })
    }
}

/// Support for the leader's jobs.
impl Store {
    /// Returns a handle on the same connections for the leader's jobs. Every write of that handle
    /// checks the leader's term inside its transaction, and fails with
    /// [`StoreError::Fenced`](crate::StoreError::Fenced) once the term is over. An operation on a
    /// lease, such as a renewal, checks only that lease.
    pub fn fenced(&self, leader: LeaderLease) -> Arc<Store> {
        self.fenced_by(*leader.lease())
    }

    /// Like [`Store::fenced`], but the writes are fenced by the lease of any shard instead of the
    /// leader's lease.
    pub fn fenced_by(&self, lease: crate::model::Lease) -> Arc<Store> {
        Arc::new(Store {
            fence: Some(lease),
            // A batch is one transaction, so handles with different fences cannot share it.
            backup_batches: Arc::default(),
            ..self.clone()
        })
    }

    /// Records that changed passes were waiting to be processed at the time `seen_at` or, with
    /// `None`, that no pass is waiting. Returns the time since which passes have been waiting
    /// without a break. Times are in seconds since 1970.
    #[operation("maintenance")]
    pub async fn track_pass_backlog(&self, seen_at: Option<u64>) -> StoreResult<Option<u64>> {
        let mut tx = self.begin_hosting().await?;
        let since = match seen_at {
            Some(now) => tx.fetch_optional(RECORD_BACKLOG, &[&now]).await?,
            None => tx.fetch_optional(CLEAR_BACKLOG, &[]).await?,
        };
        tx.commit().await?;
        Ok(since)
    }
}
