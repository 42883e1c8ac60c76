//! Child processes that are killed while they write, or stopped between the fence and their
//! `COMMIT`. The child is this test binary, configured through environment variables.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use store::postgres::{PostgresOptions, migrate};
use store::{AcquireOutcome, Lease, StoreError};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::fencing::expire_leases;
use super::{CONNECTIONS, SqlSession, batch_for, open_store};
use crate::conformance::model::{Model, commit, insert_batch, version};
use crate::conformance::{AN_HOUR, holder, host_space, space};
use crate::crash::{child_store_location, commit_until_killed, kill_repeatedly};
use testkit::postgres_server::Server;
use testkit::signal;

/// The variable that holds the child's database URL.
const CHILD: &str = "HOLDFAST_TEST_CHILD_POSTGRES";
/// The variable that holds the child's lease term.
const TERM: &str = "HOLDFAST_TEST_CHILD_TERM";
const REPORT: &str = "commit: ";
/// An idle transaction is terminated after a third of this.
const SHORT_LEASE: Duration = Duration::from_secs(3);

fn options(url: &str) -> PostgresOptions {
    PostgresOptions::new(url, CONNECTIONS, SHORT_LEASE).unwrap()
}

/// The child's task: commits twice and prints each outcome.
async fn commit_twice(url: &str) {
    let store = open_store(&options(url)).await;
    let term = std::env::var(TERM).unwrap().parse().unwrap();
    let lease = Lease {
        shard: store.shard_of(&space(1)),
        holder: holder(1),
        term,
    };
    let mut out = std::io::stdout();
    for number in [1, 2] {
        let batches = batch_for(space(1), insert_batch(vec![version(number)]));
        let outcome = match store.commit(&[lease], &batches).await {
            Ok(_) => "committed",
            Err(StoreError::Unavailable(_)) => "unavailable",
            Err(StoreError::Fenced) => "fenced",
            Err(_) => "something else",
        };
        writeln!(out, "\n{REPORT}{outcome}").unwrap();
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_process_stopped_mid_commit_is_taken_over_and_fenced() {
    if let Ok(url) = std::env::var(CHILD) {
        return commit_twice(&url).await;
    }
    let server = Server::start();
    migrate(&options(&server.url()), None).await.unwrap();
    let store = open_store(&options(&server.url())).await;
    let (space_id, old) = host_space(&store, 1).await;
    let mut session = SqlSession::connect(&server).await;
    expire_leases(&mut session).await;

    session.block_commits().await;
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--include-ignored", "--exact", "--nocapture"])
        .arg("postgres::processes::a_process_stopped_mid_commit_is_taken_over_and_fenced")
        .env(CHILD, server.url())
        .env(TERM, old.term.to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    session.wait_for_blocked_commit().await;
    signal::send(child.id().unwrap(), "-STOP");
    session.unblock_commits().await;

    // The child's transaction is now idle, past the fence, until Postgres terminates it.
    let new = loop {
        match store.acquire_lease(old.shard, holder(2), AN_HOUR).await {
            Ok(AcquireOutcome::Acquired(lease)) => break lease,
            Err(StoreError::Unavailable(_) | StoreError::Aborted(_)) => {}
            other => panic!("expected to acquire the lease, got {other:?}"),
        }
    };
    assert_eq!(new.term, old.term + 1);
    let batch = insert_batch(vec![version(1), version(7)]);
    let mut model = Model::default();
    model.apply(&batch);
    commit(&store, &new, space_id, batch).await;

    signal::send(child.id().unwrap(), "-CONT");
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut reports = Vec::new();
    while let Some(line) = lines.next_line().await.unwrap() {
        if let Some(report) = line.strip_prefix(REPORT) {
            reports.push(report.to_owned());
        }
    }
    assert_eq!(reports, ["unavailable", "fenced"]);
    assert!(child.wait().await.unwrap().success());
    model.check(&store, space_id).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn committed_data_survives_a_killed_process() {
    let open = async |url: &str| {
        let options = PostgresOptions::new(url, CONNECTIONS, AN_HOUR).unwrap();
        open_store(&options).await
    };
    if let Some(url) = child_store_location() {
        return commit_until_killed(&*open(&url).await).await;
    }
    let server = Server::start();
    let url = server.url();
    migrate(&options(&url), Some(1)).await.unwrap();
    let kills = testkit::sample_or_all(6, 50);
    kill_repeatedly(kills, &url, async || open(&url).await).await;
}
