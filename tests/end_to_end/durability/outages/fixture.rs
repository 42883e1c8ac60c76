//! Fixture: a host whose database can be made to fail, and a device that writes to it.

use std::str::FromStr;
use std::time::{Duration, Instant};

use minca_client::advanced::connection::Connection;
use minca_client::advanced::replica::Replica;
use minca_client::{Account, Space};
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection, SqlSafeStr};
use store::postgres::{PostgresOptions, migrate};
use testkit::postgres_server::Server;
use testkit::postgres_server::proxy::Proxy;

use crate::support::{
    Initiator, Kit, WAIT, body, captured_logs, is_warning_or_error, new_account_with_space, now,
};

pub(super) const OUTAGE_LOG: &str = "database operations are failing; retrying";
const RECOVERY_LOG: &str = "the database has recovered";
/// The number of versions written at each step of an outage.
const VERSIONS_PER_STEP: usize = 5;

/// A host that connects to its database through a proxy, and a device in sync with it.
pub(super) struct OutageFixture {
    pub(super) server: Server,
    pub(super) proxy: Proxy,
    /// A direct connection to the database, for injecting faults.
    admin: PgConnection,
    pub(super) kit: Kit,
    pub(super) account: Account,
    pub(super) space: Space,
    device: Replica,
    connection: Connection,
    written: Vec<ContentId>,
}

impl OutageFixture {
    pub(super) async fn start(settings: &[&str]) -> OutageFixture {
        OutageFixture::start_on(Server::with_settings(settings)).await
    }

    pub(super) async fn start_on(server: Server) -> OutageFixture {
        let lease = Duration::from_secs(15);
        let options = PostgresOptions::new(&server.url(), 2, lease).unwrap();
        migrate(&options, Some(2)).await.unwrap();
        let proxy = Proxy::start(&server);
        let url = proxy.url();
        // The pool must fit the smallest `max_connections` these tests set.
        let flags = [
            "--store-url",
            &url,
            "--lease-ttl=5s",
            "--store-connections=8",
        ];
        let mut kit = Kit::start_with(&flags).await;
        kit.register_secret(url);
        let (account, space) = new_account_with_space(Visibility::Private);
        kit.host_space(&space).await;
        let mut device = kit.device(&account, &space, Initiator::Device);
        let connection = kit.connect(&mut device).await;
        // This connection is not the host's, so its slow statements must not be logged.
        let admin = PgConnectOptions::from_str(&server.url()).unwrap();
        let admin = admin.disable_statement_logging();
        let admin = admin.options([("client_min_messages", "error")]);
        let mut fixture = OutageFixture {
            admin: admin.connect().await.unwrap(),
            server,
            proxy,
            kit,
            account,
            space,
            device,
            connection,
            written: Vec::new(),
        };
        fixture.write().await;
        fixture.until_all_acknowledged().await;
        fixture
    }

    /// Pushes another batch of versions.
    pub(super) async fn write(&mut self) {
        for _ in 0..VERSIONS_PER_STEP {
            self.write_one().await;
        }
    }

    async fn write_one(&mut self) {
        let text = format!("written as number {}", self.written.len());
        let version = self.device.create("app.note", body(&text), now()).unwrap();
        self.written.push(version.id());
        let pushed = self.connection.push(&mut self.device, &version).await;
        pushed.unwrap();
    }

    pub(super) fn acknowledged_count(&self) -> usize {
        let node = self.connection.node();
        let store = self.device.store();
        let is_stored = |id: &&ContentId| store.confirmations().is_stored_by(id, &node);
        self.written.iter().filter(is_stored).count()
    }

    pub(super) async fn until_all_acknowledged(&mut self) {
        let node = self.connection.node();
        let written = &self.written;
        let driven = self.connection.drive(&mut self.device, WAIT, |device| {
            let store = device.store();
            written
                .iter()
                .all(|id| store.confirmations().is_stored_by(id, &node))
        });
        driven.await.unwrap();
    }

    /// Drives the connection until `message` has been logged `times` times.
    pub(super) async fn until_logged(&mut self, message: &str, times: usize) {
        let driven = self.connection.drive(&mut self.device, WAIT, |_| {
            captured_logs().matches(message).count() >= times
        });
        driven.await.unwrap_or_else(|error| {
            panic!(
                "{error}; not logged {times} times: {message}\n{}",
                logged_warnings()
            );
        });
    }

    /// Runs one outage from `begin` to `end` while the device keeps writing, and waits for
    /// recovery. Asserts that the outage is logged once, with one of `reasons`.
    pub(super) async fn run_outage(
        &mut self,
        reasons: &[&str],
        begin: impl AsyncFnOnce(&mut OutageFixture),
        end: impl AsyncFnOnce(&mut OutageFixture),
    ) {
        let times = captured_logs().matches(OUTAGE_LOG).count();
        begin(self).await;
        self.write().await;
        self.until_logged(OUTAGE_LOG, times + 1).await;
        self.write().await;
        end(self).await;
        self.write().await;
        self.until_all_acknowledged().await;
        self.until_recovered(times + 1).await;
        let lines = captured_logs();
        let lines: Vec<&str> = lines
            .lines()
            .filter(|line| line.contains(OUTAGE_LOG))
            .collect();
        assert_eq!(lines.len(), times + 1, "{lines:?}");
        let has_reason = reasons.iter().any(|reason| lines[times].contains(reason));
        assert!(has_reason, "{}", lines[times]);
    }

    /// Keeps writing until recovery has been logged `times` times. The host only logs it once the
    /// database has worked for a while.
    pub(super) async fn until_recovered(&mut self, times: usize) {
        while captured_logs().matches(RECOVERY_LOG).count() < times {
            self.write().await;
            self.until_all_acknowledged().await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Asserts that a new device receives every version, that each outage logged one error, and
    /// that the only other warnings are the `expected` ones.
    pub(super) async fn finish(mut self, outages: usize, expected: &[&str]) {
        let mut other = self.kit.device(&self.account, &self.space, Initiator::Host);
        let mut connection = self.kit.connect(&mut other).await;
        connection.sync_until_level(&mut other, WAIT).await.unwrap();
        assert!(self.written.iter().all(|id| other.store().contains(id)));
        connection.close(&mut other).await;
        self.connection.close(&mut self.device).await;
        let mut warnings = self.kit.finish_with_warnings().await;
        warnings.retain(|line| !line.contains("has a new cause"));
        // Which jobs and health checks run into an outage depends on timing.
        warnings.retain(|line| !line.contains("this process cannot write to the database"));
        warnings
            .retain(|line| !line.contains("background job failed") || line.contains("panicked"));
        let (outage_lines, others): (Vec<_>, Vec<_>) = warnings
            .into_iter()
            .partition(|line| line.contains(OUTAGE_LOG));
        assert_eq!(outage_lines.len(), outages, "{outage_lines:?}");
        assert_eq!(others.len(), expected.len(), "{others:?}");
        for (found, expected) in others.iter().zip(expected) {
            assert!(found.contains(expected), "{found}");
        }
        assert_eq!(captured_logs().matches(RECOVERY_LOG).count(), outages);
    }

    /// Runs SQL on the admin connection.
    pub(super) async fn run_sql(&mut self, sql: impl SqlSafeStr) {
        let result = sqlx::raw_sql(sql).execute(&mut self.admin).await;
        result.unwrap();
    }

    /// Writes 1 MB to the WAL on the admin connection. Returns whether that succeeded.
    pub(super) async fn write_to_wal(&mut self) -> bool {
        let write = "SELECT pg_logical_emit_message(true, '', repeat('x', 1000000))";
        let written = sqlx::raw_sql(write).execute(&mut self.admin).await;
        written.is_ok()
    }

    /// Writes versions and blocks their commit on a table lock, after it has passed the lease
    /// fence.
    pub(super) async fn block_a_commit(&mut self) {
        self.run_sql("BEGIN; LOCK TABLE flush_queue").await;
        self.write().await;
        let is_blocked = async |admin: &mut PgConnection| {
            let is_blocked = sqlx::query_scalar(IS_COMMIT_BLOCKED).fetch_one(admin).await;
            is_blocked.unwrap()
        };
        let started = Instant::now();
        while !is_blocked(&mut self.admin).await {
            assert!(started.elapsed() < WAIT, "no commit is blocked");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Requires a synchronous standby that does not exist, or lets all commits complete.
    pub(super) fn require_standby(&self, is_required: bool) {
        let names = if is_required { "*" } else { "" };
        let set = format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'");
        self.server.run_sql(&set);
        self.server.run_sql("SELECT pg_reload_conf()");
    }

    /// Writes one version whose commit waits for a missing standby, and no other that is not
    /// acknowledged.
    pub(super) async fn write_without_standby(&mut self) {
        self.require_standby(true);
        let is_waiting = "SELECT EXISTS (SELECT FROM pg_stat_activity
            WHERE wait_event = 'SyncRep' AND query LIKE 'EXECUTE count_write%')";
        let started = Instant::now();
        let step = Duration::from_millis(20);
        while !sqlx::query_scalar::<_, bool>(is_waiting)
            .fetch_one(&mut self.admin)
            .await
            .unwrap()
        {
            assert!(started.elapsed() < WAIT, "no commit waits for the standby");
            // The server applies the setting asynchronously, so the first versions may succeed.
            if self.is_all_acknowledged() {
                self.write_one().await;
            }
            let _ = self
                .connection
                .drive(&mut self.device, step, |_| false)
                .await;
        }
    }

    pub(super) fn is_all_acknowledged(&self) -> bool {
        self.acknowledged_count() == self.written.len()
    }

    /// Makes Postgres fail every commit of versions with the given SQLSTATE.
    pub(super) async fn fail_commits(&mut self, state: &str) {
        let refuse = format!(
            "CREATE FUNCTION refuses() RETURNS trigger LANGUAGE plpgsql AS
                 $$ BEGIN RAISE EXCEPTION USING ERRCODE = '{state}'; END $$;
             CREATE TRIGGER refuses BEFORE UPDATE ON spaces EXECUTE FUNCTION refuses()"
        );
        self.run_sql(AssertSqlSafe(refuse)).await;
    }

    /// The number of message bytes that the host has read from sockets.
    pub(super) async fn bytes_in(&self) -> usize {
        let metrics = self.kit.metrics().await;
        let name = "minca_host_socket_bytes_total{direction=\"in\"} ";
        let bytes = metrics.lines().find_map(|line| line.strip_prefix(name));
        bytes.unwrap().parse().unwrap()
    }

    /// Keeps writing until another database read or commit fails.
    pub(super) async fn until_writing_fails(&mut self) {
        let before = self.failures().await;
        let started = Instant::now();
        while self.failures().await == before {
            assert!(started.elapsed() < WAIT, "no database operation failed");
            self.write().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// The metric lines that count failed database reads and commits.
    pub(super) async fn failures(&self) -> Vec<String> {
        let metrics = self.kit.metrics().await;
        let series = |operation| {
            format!(
                "minca_host_database_operations_total{{operation=\"{operation}\",result=\"error\"}}"
            )
        };
        let counted = [series("read"), series("commit")];
        let is_counted = |line: &&str| counted.iter().any(|name| line.starts_with(name));
        let lines = metrics.lines().filter(is_counted);
        lines.map(str::to_owned).collect()
    }
}

/// All warnings and errors logged so far.
pub(super) fn logged_warnings() -> String {
    let logged = captured_logs();
    let warnings = logged.lines().filter(|line| is_warning_or_error(line));
    warnings.collect::<Vec<_>>().join("\n")
}

/// Whether the device's commit is waiting for the table lock.
const IS_COMMIT_BLOCKED: &str = "SELECT EXISTS (SELECT FROM pg_locks
    WHERE NOT granted AND relation = 'flush_queue'::regclass)";
