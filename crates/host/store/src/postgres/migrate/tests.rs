//! An incompatible migration runs only while no other process uses the database, and no migration
//! keeps others waiting behind a lock that it does not have.

use std::collections::BTreeSet;

use testkit::postgres_server::{PgBouncer, Server};

use super::*;
use crate::model::{Holder, ProcessReport};
use crate::sql::Store;

const AN_HOUR: Duration = Duration::from_secs(3_600);

fn options(url: &str) -> PostgresOptions {
    PostgresOptions::new(url, 4, Duration::from_secs(60)).unwrap()
}

/// Runs the `migrate` of a later release that has an incompatible migration.
async fn upgrade(url: &str) -> String {
    upgrade_with(url, "DROP TABLE runs", AN_HOUR, &mut |_| {}).await
}

async fn upgrade_with(
    url: &str,
    sql: &'static str,
    lock_wait: Duration,
    report: &mut dyn FnMut(&str),
) -> String {
    let breaking = (program_version() + 1, "breaking", sql);
    let later = schema::migrator([schema::POSTGRES, &[breaking]].concat().leak());
    // This program is locked out afterwards, so even a successful run ends with an error.
    let result = apply(&later, &options(url), None, lock_wait, report).await;
    let error = result.unwrap_err();
    error.to_string()
}

async fn assert_refused(server: &Server, url: &str, running: &str) {
    let refusal = upgrade(url).await;
    assert!(refusal.contains("stop all"), "{refusal}");
    assert!(refusal.contains(running), "{refusal}");
    server.run_sql("SELECT FROM runs");
}

async fn assert_migrates(url: &str) {
    let locked_out = upgrade(url).await;
    assert!(locked_out.contains("run a newer release"), "{locked_out}");
}

async fn start_server() -> Server {
    let server = Server::start();
    migrate(&options(&server.url()), Some(1)).await.unwrap();
    server
}

/// Opens a store that has a connection, and no report.
async fn start_command(url: &str) -> Store {
    let store = Store::open_postgres(&options(url)).await.unwrap();
    store.host_property("did").await.unwrap();
    store
}

async fn connect_as(server: &Server, name: &str) -> PgConnection {
    let url = format!("{}&application_name={name}", server.url());
    PgConnection::connect(&url).await.unwrap()
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_server_of_any_role_blocks_it_until_its_rows_expire() {
    let server = start_server().await;
    let url = server.url();
    let store = start_command(&url).await;
    let report = ProcessReport {
        name: "idle".to_owned(),
        links: Some(BTreeSet::new()),
        ..ProcessReport::default()
    };
    let reported = store.report_process(Holder([1; 16]), &report, "", AN_HOUR);
    reported.await.unwrap();
    store.close().await;
    assert_refused(&server, &url, "the front-end idle").await;

    server.run_sql(
        "UPDATE processes SET expires_at = now();
        INSERT INTO leases (shard, holder, term, expires_at)
        VALUES (0, 'a running worker', 1, now() + interval '1 hour')",
    );
    assert_refused(&server, &url, "running: a server (").await;
    server.run_sql(
        "UPDATE leases SET expires_at = now();
        INSERT INTO workers (id, name, version, open_spaces, connections, versions_committed, expires_at)
        VALUES ('a running worker', 'spare', '', 0, 0, 0, now() + interval '1 hour')",
    );
    assert_refused(&server, &url, "running: the worker spare (").await;

    server.run_sql("UPDATE workers SET expires_at = now()");
    assert_migrates(&url).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_command_of_another_role_blocks_it_but_other_programs_do_not() {
    let server = Server::start();
    server.run_sql("CREATE ROLE guest LOGIN; GRANT CREATE ON SCHEMA public TO guest");
    server.run_sql("CREATE DATABASE other");
    let url = server.url().replacen("holdfast@", "guest@", 1);
    migrate(&options(&url), Some(1)).await.unwrap();

    let command = start_command(&server.url()).await;
    assert_refused(&server, &url, "a command").await;
    command.close().await;

    let renamed = format!("{url}&application_name=sync");
    let command = start_command(&renamed).await;
    assert_refused(&server, &renamed, "a command").await;
    command.close().await;

    let mut others = Vec::new();
    for name in ["psql", "holdfast-exporter", ""] {
        others.push(connect_as(&server, name).await);
    }
    let other_database =
        server.url().replace("/postgres?", "/other?") + "&application_name=holdfast";
    others.push(PgConnection::connect(&other_database).await.unwrap());
    assert_migrates(&url).await;
    drop(others);
}

#[tokio::test]
#[ignore = "needs Postgres and PgBouncer"]
async fn a_pooler_blocks_it_only_while_it_has_a_client() {
    let server = start_server().await;
    let pooler = PgBouncer::start(&server, "pool_mode = session");
    let url = pooler.url();
    // Several, so that the pooler keeps more sessions than the migration takes over.
    let commands = futures::future::join_all([(); 4].map(|()| start_command(&url))).await;
    assert_refused(&server, &url, "a command").await;

    drop(commands);
    assert_migrates(&url).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_server_that_returns_at_the_last_moment_blocks_it() {
    let server = start_server().await;
    let url = server.url();
    // Holds the migration up after its first check.
    let mut reader = connect_as(&server, "psql").await;
    let read = sqlx::raw_sql("BEGIN; SELECT FROM _sqlx_migrations");
    read.execute(&mut reader).await.unwrap();

    let reconnect = async {
        let waiting = "SELECT FROM pg_locks WHERE NOT granted";
        while reader.fetch_optional(waiting).await.unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let returned = connect_as(&server, "holdfast").await;
        reader.close().await.unwrap();
        returned
    };
    tokio::join!(assert_refused(&server, &url, "pid "), reconnect);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn concurrent_runs_succeed_and_lock_out_a_process_that_they_could_not_see() {
    let server = start_server().await;
    let url = server.url();
    // A store connects on demand, so this one is as invisible as one that is cut off.
    let cut_off = Store::open_postgres(&options(&url)).await.unwrap();

    tokio::join!(assert_migrates(&url), assert_migrates(&url));
    let error = cut_off.host_property("did").await.unwrap_err().to_string();
    assert!(error.contains("run a newer release"), "{error}");
}

/// Waits until `condition` is true.
async fn until(observer: &mut PgConnection, condition: &str) {
    let sql = format!("SELECT WHERE {condition}");
    testkit::eventually!({
        let row = observer.fetch_optional(AssertSqlSafe(sql.clone())).await;
        row.unwrap().is_some()
    });
}

const IS_QUEUED: &str = "EXISTS (SELECT FROM pg_locks WHERE NOT granted)";
const HAS_LEFT: &str =
    "NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name LIKE 'holdfast%')";

#[tokio::test]
#[ignore = "needs Postgres"]
async fn behind_pg_dump_it_names_the_dump_lets_hosts_start_and_follows_when_the_dump_ends() {
    let server = start_server().await;
    let url = server.url();
    // More than a pipe holds.
    server.run_sql("INSERT INTO host_properties (name, value) VALUES ('a', repeat('a', 2000000))");
    let mut dump = server.start_dump();
    let mut observer = connect_as(&server, "psql").await;
    let has_locks = "EXISTS (SELECT FROM pg_locks JOIN pg_stat_activity USING (pid)
        WHERE application_name = 'pg_dump' AND relation = '_sqlx_migrations'::regclass)";
    until(&mut observer, has_locks).await;

    let compatible = "ALTER TABLE _sqlx_migrations ADD extra int;
        INSERT INTO schema_compatibility VALUES (9999, 1)";
    for sql in [compatible, "DROP TABLE runs"] {
        let refusal = upgrade_with(&url, sql, Duration::ZERO, &mut |_| {}).await;
        assert!(refusal.contains("(pg_dump) still holds"), "{refusal}");
    }

    // Interrupted while it waits.
    tokio::select! {
        ended = upgrade(&url) => panic!("{ended}"),
        () = until(&mut observer, IS_QUEUED) => {}
    }
    until(&mut observer, HAS_LEFT).await;

    let mut holders = Vec::new();
    let mut report = |holder: &str| holders.push(holder.to_owned());
    let meanwhile = async {
        until(&mut observer, IS_QUEUED).await;
        start_command(&url).await.close().await;
        let mut output = dump.stdout.take().unwrap();
        let copy = move || std::io::copy(&mut output, &mut std::io::sink());
        tokio::task::spawn_blocking(copy).await.unwrap().unwrap();
    };
    let upgraded = upgrade_with(&url, "DROP TABLE runs", AN_HOUR, &mut report);
    let (locked_out, ()) = tokio::join!(upgraded, meanwhile);
    assert!(locked_out.contains("run a newer release"), "{locked_out}");
    assert!(holders[0].ends_with("(pg_dump)"), "{holders:?}");
    assert!(dump.wait().unwrap().success());
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_slow_one_blocks_starts_until_it_is_interrupted_and_then_leaves_nothing() {
    let server = start_server().await;
    let url = server.url();
    let mut observer = connect_as(&server, "psql").await;
    let slow = "DROP TABLE runs; SELECT pg_sleep(3600)";
    let mut report = |holder: &str| panic!("{holder}");

    let blocked_start = async {
        let is_sleeping = "EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')";
        until(&mut observer, is_sleeping).await;
        let impatient = PostgresOptions::new(&url, 4, Duration::from_secs(5)).unwrap();
        Store::open_postgres(&impatient).await.err().unwrap()
    };
    tokio::select! {
        ended = upgrade_with(&url, slow, AN_HOUR, &mut report) => panic!("{ended}"),
        error = blocked_start => assert!(error.to_string().contains("for a lock"), "{error}"),
    }

    until(&mut observer, HAS_LEFT).await;
    server.run_sql("SELECT FROM runs");
    start_command(&url).await;
}

#[test]
fn no_migration_changes_the_lock_timeout() {
    for (version, _, sql) in schema::POSTGRES {
        assert!(!sql.contains("lock_timeout"), "migration {version}");
    }
}
