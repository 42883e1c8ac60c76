//! Crash test harness: kills child processes while they write, and checks that every acknowledged
//! commit survived. The child is this test binary, run with an environment variable that names its
//! store.

use std::io::Write;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use minca_record::content_id::ContentId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rows::{Batch, VersionRow};
use store::{SpaceBatch, Store, WriteOutcome};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};

use crate::conformance::files_model::{file, version_files};
use crate::conformance::hosting_helpers::{hosted_numbers, with_carry_space};
use crate::conformance::model::{Model, as_edit, insert_batch, version, waiting_writes};
use crate::conformance::subscriptions::{at_revision, id, request, write};
use crate::conformance::{host_space, new_space, space};

/// The variable that holds the child's store location.
const CHILD: &str = "HOLDFAST_TEST_CHILD_STORE";
/// The test that a child runs.
const TEST: &str = "processes::committed_data_survives_a_killed_process";
const REPORT: &str = "committed ";
const SPACES: u32 = 2;

/// The versions of batch number `batch`. Their count varies between batches.
fn batch_versions(batch: u64) -> Vec<VersionRow> {
    let count = 1 + batch * 31 % 120;
    (0..count)
        .map(|index| as_edit(version(batch * 1_000 + index)))
        .collect()
}

/// Builds batch number `batch`. It inserts its versions, one of which references files, and drops
/// the bodies of the previous batch.
fn nth_batch(batch: u64) -> Batch {
    let mut result = insert_batch(batch_versions(batch));
    result.waiting = waiting_writes(batch, 3);
    result.files = vec![version_files(
        result.inserts[0].id,
        &[file(1), file(2 + (batch % 9) as u8)],
    )];
    if let Some(before) = batch.checked_sub(1) {
        result.drop_bodies = batch_versions(before).iter().map(|row| row.id).collect();
    }
    result
}

/// The number of batches in the store. Panics unless the version count matches a prefix of complete
/// batches.
async fn complete_batches(store: &Store) -> u64 {
    let hosted = store.hosted_spaces(None, 10).await.unwrap();
    let row = hosted.iter().find(|row| row.space == space(0));
    let versions = row.map_or(0, |row| row.versions);
    let mut batches = 0;
    let mut counted = 0;
    while counted < versions {
        counted += batch_versions(batches).len() as u64;
        batches += 1;
    }
    assert_eq!(counted, versions, "a batch was partially committed");
    batches
}

/// The store location, if this process is a child.
pub(crate) fn child_store_location() -> Option<String> {
    std::env::var(CHILD).ok()
}

/// The subscription's carry space at `revision`. It changes with every revision.
fn carry_space_at(revision: u64) -> u32 {
    SPACES + (revision % 2) as u32
}

/// Atomically writes revision `batch` of a subscription, its carry space and request number
/// `batch`.
async fn write_subscription(store: &Store, batch: u64) -> WriteOutcome {
    let existing = store.subscription(&id(1)).await.unwrap();
    let existing = existing.map(|subscription| subscription.revision);
    let carry_space = new_space(carry_space_at(batch));
    let next = with_carry_space(at_revision(1, batch), Some(&carry_space));
    let accepted = request(batch, 0);
    let written = write(store, &next, existing, Some(&accepted));
    written.await.unwrap()
}

/// Checks that the subscription is at the last committed batch, or at the one before if the kill
/// came in between. Its request must be recorded, the next one must not, and only its current carry
/// space may be hosted.
async fn check_subscription(store: &Store, reported: u64, complete: u64) {
    let found = store.subscription(&id(1)).await.unwrap().unwrap();
    assert!((reported..complete).contains(&found.revision));
    for (batch, is_known) in [(found.revision, true), (found.revision + 1, false)] {
        let known = store.has_accepted(&request(batch, 0).key, 0).await;
        assert_eq!(known.unwrap(), is_known, "request {batch}");
    }
    let expected = [0, 1, carry_space_at(found.revision)];
    assert_eq!(hosted_numbers(store).await, expected);
}

/// The child's main loop: commits a batch to two spaces, writes a subscription, and reports the
/// batch number on stdout.
pub(crate) async fn commit_until_killed(store: &Store) {
    let mut lease = None;
    for number in 0..SPACES {
        lease = Some(host_space(store, number).await.1);
    }
    let lease = lease.unwrap();
    let mut out = std::io::stdout();
    for batch in complete_batches(store).await.. {
        let batches: Vec<SpaceBatch> = (0..SPACES)
            .map(|number| SpaceBatch::new(space(number), nth_batch(batch)))
            .collect();
        for result in store.commit(&[lease], &batches).await.unwrap() {
            result.unwrap();
        }
        assert_eq!(
            write_subscription(store, batch).await,
            WriteOutcome::Written
        );
        writeln!(out, "\n{REPORT}{batch}").unwrap();
        out.flush().unwrap();
    }
}

pub(crate) fn start_child(location: &str) -> (Child, BufReader<ChildStdout>) {
    let backend = if location.starts_with("postgres") {
        "postgres"
    } else {
        "sqlite"
    };
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args([
            "--include-ignored",
            "--exact",
            "--nocapture",
            &format!("{backend}::{TEST}"),
        ])
        .env(CHILD, location)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let out = BufReader::new(child.stdout.take().unwrap());
    (child, out)
}

/// The next batch number that the child reports, or `None` once it has exited.
pub(crate) async fn next_report(out: &mut BufReader<ChildStdout>) -> Option<u64> {
    loop {
        let mut line = String::new();
        if out.read_line(&mut line).await.unwrap() == 0 {
            return None;
        }
        // A line truncated by the kill has no newline.
        let report = line
            .strip_suffix('\n')
            .and_then(|line| line.strip_prefix(REPORT));
        if let Some(number) = report {
            return Some(number.parse().unwrap());
        }
    }
}

/// Starts a child, kills it at a random point, and returns the last batch number it reported.
async fn run_and_kill_child(location: &str, rng: &mut StdRng) -> u64 {
    let (mut child, mut out) = start_child(location);
    let mut last = next_report(&mut out).await.unwrap();
    for _ in 0..rng.random_range(0..6) {
        last = next_report(&mut out).await.unwrap();
    }
    tokio::time::sleep(Duration::from_micros(rng.random_range(0..15_000))).await;
    child.kill().await.unwrap();
    while let Some(report) = next_report(&mut out).await {
        last = report;
    }
    last
}

/// Kills `kills` successive children that write to the store at `location`, and checks the store
/// after each.
pub(crate) async fn kill_repeatedly(
    kills: usize,
    location: &str,
    open: impl AsyncFn() -> Arc<Store>,
) {
    let mut rng = StdRng::seed_from_u64(rand::random());
    let mut models = Vec::new();
    models.resize_with(SPACES as usize, Model::default);
    let mut applied = 0;

    for _ in 0..kills {
        let reported = run_and_kill_child(location, &mut rng).await;
        let store = open().await;
        // These writes wait for any transaction that the server is still running for the killed
        // child.
        for number in 0..SPACES {
            host_space(&store, number).await;
        }

        let complete = complete_batches(&store).await;
        assert!(
            complete > reported,
            "batch {reported} was committed but is missing"
        );
        check_subscription(&store, reported, complete).await;

        for batch in applied..complete {
            for model in &mut models {
                model.apply(&nth_batch(batch));
            }
        }
        applied = complete;
        for (number, model) in (0..).zip(&models) {
            model.check(&store, space(number)).await;
        }

        let unflushed = store
            .unflushed_versions(&space(0), usize::MAX)
            .await
            .unwrap();
        let ids: Vec<ContentId> = unflushed.iter().map(|version| version.id).collect();
        let all = (0..complete).flat_map(batch_versions).map(|row| row.id);
        assert!(
            all.eq(ids),
            "the unflushed versions differ from those written"
        );

        store.close().await;
    }
}
