//! `holdfast doctor` on new, running, stopped and broken hosts.

use std::path::Path;
use std::process::Command;

use minca_record::constitution::Visibility;
use minca_sync::handshake::Nonce;
use sqlx::{Connection, PgConnection};
use testkit::postgres_server::Server;
use testkit::raw_client::{RawChallenge, RawHello, RawSocket, UpgradeRequest};

use crate::support::{
    Kit, WAIT, expect_success, holdfast, migrate_with_shards, new_account_with_space, output_text,
    run_command,
};

/// Asserts that every check printed one line and that exactly `failing` failed.
#[track_caller]
fn doctor(data: &Path, flags: &[&str], failing: &[&str]) -> String {
    let text = run_command(holdfast(data, "doctor").args(flags), failing.is_empty());
    let failed = text
        .lines()
        .filter_map(|line| line.strip_prefix("fail  ")?.split("  ").next());
    assert_eq!(failed.collect::<Vec<_>>(), failing, "{text}");
    let is_optional = |line: &str| {
        ["vacuum", "deletions", "spool"]
            .iter()
            .any(|name| line[6..].starts_with(name))
    };
    assert_eq!(
        text.lines().filter(|line| !is_optional(line)).count(),
        14,
        "{text}"
    );
    text
}

/// All paths below `folder`, with the checksums of files.
fn snapshot(folder: &Path) -> String {
    let script = "find . -print -type f -exec cksum {} + | sort";
    expect_success(Command::new("sh").args(["-c", script]).current_dir(folder))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_passes_before_and_during_a_run_and_changes_nothing() {
    let new = tempfile::tempdir().unwrap();
    doctor(&new.path().join("data"), &[], &[]);
    assert_eq!(snapshot(new.path()), ".\n");

    let mut kit = Kit::start().await;
    let data = kit.config().data;
    let text = doctor(&data, &[&format!("--listen={}", kit.host().address())], &[]);
    assert!(text.contains("while the host runs"), "{text}");
    assert!(text.contains("is supported; it takes"), "{text}");
    kit.stop().await;
    let before = snapshot(&data);
    doctor(&data, &[], &["host"]);
    assert_eq!(snapshot(&data), before);

    std::fs::remove_file(data.join("host.key")).unwrap();
    doctor(&data, &[], &["host", "key"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_every_fault_and_does_not_migrate_postgres() {
    let server = Server::start();
    let data = tempfile::tempdir().unwrap();
    let store = format!("--store-url={}", server.url());
    let flags = [
        &store,
        "--hosting-accounts=x",
        "--bucket-folder=/dev/null/bucket",
        "--host-key=/dev/null",
    ];
    doctor(
        data.path(),
        &flags,
        &["configuration", "database", "bucket", "key"],
    );
    doctor(data.path(), &["--store-url="], &["configuration"]);
    assert!(doctor(data.path(), &[&store], &["database"]).contains("holdfast migrate"));
    migrate_with_shards(&server, 1).await;
    let text = doctor(data.path(), &[&store], &[]);
    assert!(text.contains("ok    database"), "{text}");
    assert!(text.contains("its largest partition"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_names_a_long_snapshot_and_a_deletion_without_progress() {
    let server = Server::start();
    migrate_with_shards(&server, 4).await;
    let data = tempfile::tempdir().unwrap();
    let store = format!("--store-url={}", server.url());
    let line = |name: &str| {
        let text = doctor(data.path(), &[&store], &[]);
        let line = text.lines().find(|line| line[6..].starts_with(name));
        line.unwrap_or_default().to_owned()
    };
    assert!(line("vacuum").starts_with("ok"));
    assert_eq!(line("deletions"), "");

    // Another role's session, whose start the host's role cannot see.
    server.run_sql("CREATE ROLE dumper LOGIN");
    let url = server.url().replace("holdfast@", "dumper@") + "&application_name=pg_dump";
    let mut dump = PgConnection::connect(&url).await.unwrap();
    let begin = sqlx::raw_sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1");
    begin.execute(&mut dump).await.unwrap();
    server.run_sql(
        "DO $$ BEGIN FOR n IN 0..100000 LOOP PERFORM pg_current_xact_id(); ROLLBACK; END LOOP; END $$",
    );
    let vacuum = line("vacuum");
    assert!(
        vacuum.starts_with("warn") && vacuum.contains("(pg_dump)"),
        "{vacuum}"
    );
    sqlx::raw_sql("COMMIT").execute(&mut dump).await.unwrap();
    assert!(line("vacuum").starts_with("ok"));

    let mut database = PgConnection::connect(&server.url()).await.unwrap();
    let deletion =
        "INSERT INTO spaces (id, shard, revision, is_hosted, by_operator, deleting_since)
        VALUES (sha256(''), 3, 1, false, false, now() - interval '3 hours')";
    sqlx::raw_sql(deletion)
        .execute(&mut database)
        .await
        .unwrap();
    // The row makes this look like a used host without its key, so other checks may fail.
    let text = output_text(
        &holdfast(data.path(), "doctor")
            .arg(&store)
            .output()
            .unwrap(),
    );
    assert!(text.contains("warn  deletions      the erasure"), "{text}");
}

#[test]
fn doctor_warns_of_a_spool_folder_that_is_missing() {
    let folder = tempfile::tempdir().unwrap();
    let flag = format!("--files-spool-folder={}/typo", folder.path().display());
    let text = doctor(&folder.path().join("data"), &[&flag], &[]);
    assert!(text.contains("typo is not a writable folder"), "{text}");
}

#[test]
fn doctor_warns_of_a_worker_whose_spool_is_off() {
    let folder = tempfile::tempdir().unwrap();
    let spool = format!("--files-spool-folder={}", folder.path().display());
    let flags = [&spool, "--files-spool-size=0"];
    let text = doctor(&folder.path().join("data"), &flags, &[]);
    assert!(text.contains("warn  spool          it is off"), "{text}");
}

#[test]
fn a_check_that_blocks_times_out() {
    let data = tempfile::tempdir().unwrap();
    let pipe = data.path().join("pipe");
    expect_success(Command::new("mkfifo").arg(&pipe));
    let flag = format!("--store-url-file={}", pipe.display());
    assert!(doctor(data.path(), &[&flag], &["database"]).contains("timed out"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_and_the_console_name_an_unknown_sync_version() {
    const FINDING: &str =
        "sync version 99 within the last day, but this build speaks versions 8 and 9";
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Public);
    kit.host_space(&space).await;
    let id = space.id().to_string();
    let upgrade = UpgradeRequest::for_space(&id);
    let socket = RawSocket::open(kit.host().address(), &upgrade, WAIT).await;
    let mut socket = socket.unwrap();
    let hello = |challenge: &RawChallenge| {
        let RawChallenge { node, nonce } = challenge;
        RawHello::new(&id, node, nonce, account.root_key(), &Nonce([7; 16]))
    };
    socket.handshake(WAIT, hello).await.unwrap();
    let hello = br#"{"type":"sync","payload":{"v":99,"type":"hello","sums":{}}}"#;
    socket.send_binary(hello).await.unwrap();

    let data = kit.config().data;
    let mut doctor = holdfast(&data, "doctor");
    doctor.arg(format!("--listen={}", kit.host().address()));
    testkit::eventually!(output_text(&doctor.output().unwrap()).contains(FINDING));

    let console = format!("http://{}/console", kit.host().admin_address());
    let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
    let client = client.build().unwrap();
    let token = expect_success(&mut holdfast(&data, "admin-token"));
    let login = client
        .post(format!("{console}/login"))
        .header("sec-fetch-site", "same-origin")
        .header("content-type", "application/x-www-form-urlencoded")
        .body(format!("token={}", token.trim()));
    let login = login.send().await.unwrap();
    let cookie = login.headers()["set-cookie"].to_str().unwrap();
    let request = client.get(format!("{console}/"));
    let request = request.header("cookie", cookie.split(';').next().unwrap());
    let page = request.send().await.unwrap().text().await.unwrap();
    assert!(page.contains(FINDING), "{page}");
}
