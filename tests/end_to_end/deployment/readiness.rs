//! `/live` and `/ready` while the database is not up yet, or rejects writes.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::Stdio;

use admin::space_file;
use minca_record::constitution::Visibility;
use testkit::eventually;
use testkit::postgres_server::{Server, free_port};

use crate::support::{
    Initiator, Kit, Process, captured_logs, holdfast, migrate_with_shards, new_account_with_space,
    responds_with,
};

#[tokio::test]
async fn migrate_names_the_holder_of_a_lock_and_how_long_it_tries() {
    use sqlx::{Connection, PgConnection};

    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let url = format!("{}&application_name=psql", server.url());
    let mut holder = PgConnection::connect(&url).await.unwrap();
    let lock = sqlx::raw_sql("BEGIN; LOCK _sqlx_migrations");
    lock.execute(&mut holder).await.unwrap();

    let folder = tempfile::tempdir().unwrap();
    let mut migrate = holdfast(folder.path(), "migrate --lock-wait 2s");
    let output = crate::support::expect_failure(migrate.args(["--store-url", &server.url()]));
    for text in ["(psql) holds. Trying for 2 seconds", "(psql) still holds"] {
        assert!(output.contains(text), "{output}");
    }
}

#[tokio::test]
async fn serve_and_migrate_wait_for_a_database_that_is_down_and_then_read_only() {
    const DOWN: &str = "socket does not exist";
    let mut server = Server::start();
    migrate_with_shards(&server, 1).await;
    server.run_sql("ALTER SYSTEM SET default_transaction_read_only = on");
    server.stop();
    let folder = tempfile::tempdir().unwrap();
    let url = server.url();
    let command = |command: &str| {
        let mut command = holdfast(folder.path(), command);
        command.args(["--store-url", &url]);
        command
    };
    assert!(!command("migrate --wait 1s").status().unwrap().success());
    let terminated = Process::start(folder.path(), &["--store-url", &url]);
    eventually!(terminated.logged().contains(DOWN));
    assert!(terminated.stop());

    let mut migrate = command("migrate --wait 60s")
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut progress = BufReader::new(migrate.stderr.take().unwrap()).lines();
    assert!(progress.next().unwrap().unwrap().contains(DOWN));
    let metrics = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let serve = command(&format!(
        "serve --listen 127.0.0.1:0 --metrics-listen {metrics}"
    ));
    let mut serve = tokio::process::Command::from(serve)
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    eventually!(responds_with(metrics, "/ready", 503, DOWN).await);
    assert!(responds_with(metrics, "/live", 200, "").await);
    server.start_again();
    eventually!(responds_with(metrics, "/ready", 503, "read-only").await);
    server.run_sql("ALTER SYSTEM RESET ALL");
    server.run_sql("SELECT pg_reload_conf()");
    eventually!(responds_with(metrics, "/ready", 200, "").await);
    assert!(migrate.wait().unwrap().success());
    serve.kill().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_full_disk_makes_the_host_unready_and_it_recovers_without_traffic_as_root() {
    let (server, disk) = Server::with_small_disk();
    migrate_with_shards(&server, 1).await;
    server.run_sql(&format!(
        "CREATE TABLESPACE small LOCATION '{}'",
        disk.display()
    ));
    server.run_sql(
        "ALTER TABLE spaces SET TABLESPACE small; ALTER TABLE host_properties SET TABLESPACE small",
    );
    let flags = ["--store-url", &server.url(), "--lease-ttl", "5s"];
    let mut kit = Kit::start_with(&flags).await;
    let metrics = kit.host().metrics_address();
    server.fill_small_disk();
    let (account, space) = new_account_with_space(Visibility::Private);
    let row = space_file::parse(&space.constitution_json().canonical(), None).unwrap();
    kit.host().control().host_space(&row).await.unwrap_err();
    // The worker's monitor sees one brief failure, and from then on only its own probe writes. Wait
    // for the monitor's log line: the outbox job may log the same cause, but triggers no probe.
    server.run_sql("ALTER TABLE spaces RENAME read_key TO misplaced");
    let url = kit.url();
    let mut device = kit.device(&account, &space, Initiator::Device);
    tokio::select! {
        _ = minca_client::advanced::connection::Connection::open(&url, &mut device, Default::default()) => {}
        () = async { eventually!(captured_logs().contains("a database operation failed")) } => {}
    }
    server.run_sql("ALTER TABLE spaces RENAME misplaced TO read_key");
    eventually!(responds_with(metrics, "/ready", 503, "disk is full; free space").await);
    assert!(responds_with(metrics, "/live", 200, "").await);

    server.run_sql("ALTER TABLE runs RENAME TO misplaced");
    eventually!(
        captured_logs().contains("new cause error=the database is unavailable: a table is missing")
    );
    server.run_sql("ALTER TABLE misplaced RENAME TO runs");
    server.free_small_disk();
    eventually!(responds_with(metrics, "/ready", 200, "").await);
    kit.host_space(&space).await;
    kit.finish_with_warnings().await;
}
