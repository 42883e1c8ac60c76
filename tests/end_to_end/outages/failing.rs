//! A host whose database can be made to fail, and a device that writes there.

use std::str::FromStr;
use std::time::{Duration, Instant};

use member::client::Connection;
use member::identity::Account;
use member::replica::Replica;
use member::space::Space;
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, ConnectOptions, PgConnection, SqlSafeStr};
use store::postgres::{PostgresOptions, migrate};

use crate::kit::{Kit, WAIT, body, found, is_loud, logged, now};
use testkit::postgres_server::Server;
use testkit::postgres_server::proxy::Proxy;

pub(super) const FAILS: &str = "database operations are failing; retrying";
const WORKS: &str = "the database has recovered";
/// Written at each step of an outage.
const VERSIONS: usize = 5;

/// A host that reaches its database through a proxy, and a device level with it.
pub(super) struct Failing {
    pub(super) server: Server,
    pub(super) proxy: Proxy,
    /// Somebody else at the database.
    meddler: PgConnection,
    pub(super) kit: Kit,
    pub(super) account: Account,
    pub(super) space: Space,
    device: Replica,
    connection: Connection,
    written: Vec<ContentId>,
}

impl Failing {
    pub(super) async fn start(settings: &[&str]) -> Failing {
        Failing::start_on(Server::with(settings)).await
    }

    pub(super) async fn start_on(server: Server) -> Failing {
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
        kit.secret(url);
        let (account, space) = found(Visibility::Private);
        kit.carry(&space).await;
        let mut device = kit.device(&account, &space, true);
        let connection = kit.connect(&mut device).await;
        // It waits long, and is none of the host's.
        let meddler = PgConnectOptions::from_str(&server.url()).unwrap();
        let meddler = meddler.disable_statement_logging();
        let meddler = meddler.options([("client_min_messages", "error")]);
        let mut failing = Failing {
            meddler: meddler.connect().await.unwrap(),
            server,
            proxy,
            kit,
            account,
            space,
            device,
            connection,
            written: Vec::new(),
        };
        failing.write().await;
        failing.until_all_is_stored().await;
        failing
    }

    /// Has the device write some more.
    pub(super) async fn write(&mut self) {
        for _ in 0..VERSIONS {
            let text = format!("written as number {}", self.written.len());
            let version = self.device.create("app.note", body(&text), now()).unwrap();
            self.written.push(version.id());
            let pushed = self.connection.push(&mut self.device, &version).await;
            pushed.unwrap();
        }
    }

    pub(super) fn stored(&self) -> usize {
        let node = self.connection.node();
        let holdings = self.device.holdings();
        let is_stored = |id: &&ContentId| holdings.is_stored_by(id, &node);
        self.written.iter().filter(is_stored).count()
    }

    pub(super) async fn until_all_is_stored(&mut self) {
        let node = self.connection.node();
        let written = &self.written;
        let driven = self.connection.drive(&mut self.device, WAIT, |device| {
            let holdings = device.holdings();
            written.iter().all(|id| holdings.is_stored_by(id, &node))
        });
        driven.await.unwrap();
    }

    /// Drives the device until the log has said something so often.
    pub(super) async fn until_logged(&mut self, what: &str, times: usize) {
        let driven = self.connection.drive(&mut self.device, WAIT, |_| {
            logged().matches(what).count() >= times
        });
        driven.await.unwrap_or_else(|error| {
            panic!("{error}; not logged {times} times: {what}\n{}", loud());
        });
    }

    /// Has the device write on while the store fails, until the log says so for one of these
    /// reasons; ends it, and waits for everything to be as before.
    pub(super) async fn go_through(
        &mut self,
        reasons: &[&str],
        begin: impl AsyncFnOnce(&mut Failing),
        end: impl AsyncFnOnce(&mut Failing),
    ) {
        let times = logged().matches(FAILS).count();
        begin(self).await;
        self.write().await;
        self.until_logged(FAILS, times + 1).await;
        self.write().await;
        end(self).await;
        self.write().await;
        self.until_all_is_stored().await;
        self.until_works(times + 1).await;
        let said = logged();
        let said: Vec<&str> = said.lines().filter(|line| line.contains(FAILS)).collect();
        assert_eq!(said.len(), times + 1, "{said:?}");
        let is_right = reasons.iter().any(|reason| said[times].contains(reason));
        assert!(is_right, "{}", said[times]);
    }

    /// Has the device write until the log has said so often that the store works again: it has
    /// to for a moment first.
    pub(super) async fn until_works(&mut self, times: usize) {
        while logged().matches(WORKS).count() < times {
            self.write().await;
            self.until_all_is_stored().await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Looks at what a device finds that held nothing, and at what was logged: of each outage
    /// one error, and nothing else but what is `expected` beside.
    pub(super) async fn finish(mut self, outages: usize, expected: &[&str]) {
        let mut other = self.kit.device(&self.account, &self.space, false);
        let mut connection = self.kit.connect(&mut other).await;
        connection.sync_until_level(&mut other, WAIT).await.unwrap();
        assert!(self.written.iter().all(|id| other.holdings().holds(id)));
        connection.close(&mut other).await;
        self.connection.close(&mut self.device).await;
        let mut loud = self.kit.look_back().await;
        loud.retain(|line| !line.contains("has a new cause"));
        // Which jobs run into an outage depends on timing.
        loud.retain(|line| !line.contains("background job failed") || line.contains("panicked"));
        let (fails, others): (Vec<_>, Vec<_>) =
            loud.into_iter().partition(|line| line.contains(FAILS));
        assert_eq!(fails.len(), outages, "{fails:?}");
        assert_eq!(others.len(), expected.len(), "{others:?}");
        for (found, expected) in others.iter().zip(expected) {
            assert!(found.contains(expected), "{found}");
        }
        assert_eq!(logged().matches(WORKS).count(), outages);
    }

    /// Has somebody else do something at the database.
    pub(super) async fn run(&mut self, sql: impl SqlSafeStr) {
        let done = sqlx::raw_sql(sql).execute(&mut self.meddler).await;
        done.unwrap();
    }

    /// Has somebody else write a MiB to the log of writes, and says whether there was room.
    pub(super) async fn write_much(&mut self) -> bool {
        let write = "SELECT pg_logical_emit_message(true, '', repeat('x', 1000000))";
        let written = sqlx::raw_sql(write).execute(&mut self.meddler).await;
        written.is_ok()
    }

    /// Has the device write, and its commit stand still past the fence.
    pub(super) async fn hold_a_commit(&mut self) {
        self.run("BEGIN; LOCK TABLE to_segment").await;
        self.write().await;
        let is_held = async |meddler: &mut PgConnection| {
            let is_held = sqlx::query_scalar(IS_HELD).fetch_one(meddler).await;
            is_held.unwrap()
        };
        let begun = Instant::now();
        while !is_held(&mut self.meddler).await {
            assert!(begun.elapsed() < WAIT, "no commit stands still");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Has Postgres end each commit of versions with a SQLSTATE.
    pub(super) async fn refuse_commits(&mut self, state: &str) {
        let refuse = format!(
            "CREATE FUNCTION refuses() RETURNS trigger LANGUAGE plpgsql AS
                 $$ BEGIN RAISE EXCEPTION USING ERRCODE = '{state}'; END $$;
             CREATE TRIGGER refuses BEFORE UPDATE ON spaces EXECUTE FUNCTION refuses()"
        );
        self.run(AssertSqlSafe(refuse)).await;
    }

    /// Bytes of messages the host took in.
    pub(super) async fn bytes_in(&self) -> usize {
        let metrics = self.kit.metrics().await;
        let name = "minca_host_socket_bytes_total{direction=\"in\"} ";
        let taken = metrics.lines().find_map(|line| line.strip_prefix(name));
        taken.unwrap().parse().unwrap()
    }

    /// Has the device write until the store failed once more at what that takes.
    pub(super) async fn until_writing_fails(&mut self) {
        let before = self.failures().await;
        let begun = Instant::now();
        while self.failures().await == before {
            assert!(begun.elapsed() < WAIT, "the store fails at nothing");
            self.write().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// How often the store failed at reading, and at committing.
    pub(super) async fn failures(&self) -> Vec<String> {
        let metrics = self.kit.metrics().await;
        let of = |operation| {
            format!(
                "minca_host_database_operations_total{{operation=\"{operation}\",result=\"error\"}}"
            )
        };
        let counted = [of("read"), of("commit")];
        let is_counted = |line: &&str| counted.iter().any(|name| line.starts_with(name));
        let lines = metrics.lines().filter(is_counted);
        lines.map(str::to_owned).collect()
    }
}

/// What was logged as a warning or worse.
pub(super) fn loud() -> String {
    let logged = logged();
    let loud = logged.lines().filter(|line| is_loud(line));
    loud.collect::<Vec<_>>().join("\n")
}

/// Whether the device's commit stands still.
const IS_HELD: &str = "SELECT EXISTS (SELECT FROM pg_locks
    WHERE NOT granted AND relation = 'to_segment'::regclass)";
