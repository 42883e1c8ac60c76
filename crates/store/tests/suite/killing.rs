//! Processes that are killed while they write. Each is the test program again, told by a
//! variable what to write to.

use std::io::Write;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use engine::rows::{Batch, VersionRow};
use minca_record::content_id::ContentId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::{SpaceBatch, Store, Written};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};

use crate::conformance::files_model::{file, names};
use crate::conformance::hosting::{held, with_carry_space};
use crate::conformance::model::{Model, as_edit, keeping, version, waiting_writes};
use crate::conformance::subscriptions::{at_revision, id, request, write};
use crate::conformance::{Database, carry, new_space, space};

/// Where a child is to write until it is killed.
const CHILD: &str = "HOLDFAST_TEST_CHILD_STORE";
/// The test that is a child's.
const TEST: &str = "processes::what_was_committed_outlives_a_killed_process";
const REPORT: &str = "committed ";
const SPACES: u32 = 2;
/// Set to kill more of them.
const SLOW_TESTS: &str = "HOLDFAST_SLOW_TESTS";

/// The versions of batch number `batch`, of any batch a different number.
fn versions_of(batch: u64) -> Vec<VersionRow> {
    let count = 1 + batch * 31 % 120;
    (0..count)
        .map(|place| as_edit(version(batch * 1_000 + place)))
        .collect()
}

/// Batch number `batch`: keeps its versions, of which one names files, and drops the bodies of the one before.
fn batch_number(batch: u64) -> Batch {
    let mut made = keeping(versions_of(batch));
    made.waiting = waiting_writes(batch, 3);
    made.files = vec![names(
        made.keep[0].id,
        &[file(1), file(2 + (batch % 9) as u8)],
    )];
    if let Some(before) = batch.checked_sub(1) {
        made.drop_bodies = versions_of(before).iter().map(|row| row.id).collect();
    }
    made
}

/// How many batches of this test a store holds, which must all be whole and in a row.
async fn whole_batches(store: &dyn Store) -> u64 {
    let carried = store.carried(None, 10).await.unwrap();
    let row = carried.iter().find(|row| row.space == space(0));
    let versions = row.map_or(0, |row| row.versions);
    let (mut batches, mut counted) = (0, 0);
    while counted < versions {
        counted += versions_of(batches).len() as u64;
        batches += 1;
    }
    assert_eq!(counted, versions, "a batch is there in part");
    batches
}

/// Whether there is time for more than a few.
pub(crate) fn has_time() -> bool {
    std::env::var_os(SLOW_TESTS).is_some()
}

/// Where this process is to write, if it is a child.
pub(crate) fn told() -> Option<String> {
    std::env::var(CHILD).ok()
}

/// The carry space that a subscription has at a revision: another one than before.
fn carry_space_at(revision: u64) -> u32 {
    SPACES + (revision % 2) as u32
}

/// Writes revision `batch` of a subscription, with its carry space, and the request number `batch`, in
/// one step.
async fn write_subscription(store: &dyn Database, batch: u64) -> Written {
    let there = store.subscription(&id(1)).await.unwrap();
    let there = there.map(|subscription| subscription.revision);
    let carry_space = new_space(carry_space_at(batch));
    let next = with_carry_space(at_revision(1, batch), Some(&carry_space));
    let asked = request(batch, 0);
    let written = write(store, &next, there, Some(&asked));
    written.await.unwrap()
}

/// Of which batch the subscription is: the last one, or the one before if there was no time for
/// more. Its request must be known and the next one's not, and its carry space held alone.
async fn check_subscription(store: &dyn Database, reported: u64, whole: u64) {
    let found = store.subscription(&id(1)).await.unwrap().unwrap();
    assert!((reported..whole).contains(&found.revision));
    for (batch, is_known) in [(found.revision, true), (found.revision + 1, false)] {
        let known = store.has_accepted(&request(batch, 0).key, 0).await;
        assert_eq!(known.unwrap(), is_known, "request {batch}");
    }
    let expected = [0, 1, carry_space_at(found.revision)];
    assert_eq!(held(store).await, expected);
}

/// What a child does: commits batch after batch to two spaces at once, writes a subscription,
/// and says so.
pub(crate) async fn commit_until_killed(store: &dyn Database) {
    let mut lease = None;
    for number in 0..SPACES {
        lease = Some(carry(store, number).await.1);
    }
    let lease = lease.unwrap();
    let mut out = std::io::stdout();
    for batch in whole_batches(store).await.. {
        let batches: Vec<SpaceBatch> = (0..SPACES)
            .map(|number| SpaceBatch {
                space: space(number),
                batch: Arc::new(batch_number(batch)),
            })
            .collect();
        for answer in store.commit(&lease, &batches).await.unwrap() {
            answer.unwrap();
        }
        assert_eq!(write_subscription(store, batch).await, Written::Now);
        writeln!(out, "\n{REPORT}{batch}").unwrap();
        out.flush().unwrap();
    }
}

pub(crate) fn start_child(place: &str) -> (Child, BufReader<ChildStdout>) {
    let backend = if place.starts_with("postgres") {
        "postgres"
    } else {
        "sqlite"
    };
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "--nocapture", &format!("{backend}::{TEST}")])
        .env(CHILD, place)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let out = BufReader::new(child.stdout.take().unwrap());
    (child, out)
}

/// The number of the next batch a child says it committed; `None` once it is gone.
pub(crate) async fn next_report(out: &mut BufReader<ChildStdout>) -> Option<u64> {
    loop {
        let mut line = String::new();
        if out.read_line(&mut line).await.unwrap() == 0 {
            return None;
        }
        // A line cut short by the kill has no end.
        let report = line
            .strip_suffix('\n')
            .and_then(|line| line.strip_prefix(REPORT));
        if let Some(number) = report {
            return Some(number.parse().unwrap());
        }
    }
}

/// Starts a child, kills it at a random point, and says which batch was the last it reported.
async fn killed_at_random(place: &str, random: &mut StdRng) -> u64 {
    let (mut child, mut out) = start_child(place);
    let mut last = next_report(&mut out).await.unwrap();
    for _ in 0..random.random_range(0..6) {
        last = next_report(&mut out).await.unwrap();
    }
    tokio::time::sleep(Duration::from_micros(random.random_range(0..15_000))).await;
    child.kill().await.unwrap();
    while let Some(report) = next_report(&mut out).await {
        last = report;
    }
    last
}

/// Kills so many processes, one after the other, over the store at a place, and checks what each left.
pub(crate) async fn kill_again_and_again(
    kills: usize,
    place: &str,
    open: impl AsyncFn() -> Arc<dyn Database>,
) {
    let mut random = StdRng::seed_from_u64(rand::random());
    let mut models = Vec::new();
    models.resize_with(SPACES as usize, Model::default);
    let mut applied = 0;
    for _ in 0..kills {
        let reported = killed_at_random(place, &mut random).await;
        let store = open().await;
        // What a server still does for the killed process comes before.
        for number in 0..SPACES {
            carry(&*store, number).await;
        }
        let whole = whole_batches(&*store).await;
        assert!(
            whole > reported,
            "batch {reported} was committed and is gone"
        );
        check_subscription(&*store, reported, whole).await;
        for batch in applied..whole {
            for model in &mut models {
                model.apply(&batch_number(batch));
            }
        }
        applied = whole;
        for (number, model) in (0..).zip(&models) {
            model.check(&*store, space(number)).await;
        }
        let waiting = store.unsegmented(&space(0), usize::MAX).await.unwrap();
        let ids: Vec<ContentId> = waiting.iter().map(|version| version.id).collect();
        let all = (0..whole).flat_map(versions_of).map(|row| row.id);
        assert!(
            all.eq(ids),
            "what waits for a segment is not what was written"
        );
        store.close().await;
    }
}
