//! Peers that join during a restore.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use link::ToFront;
use minca_record::content_id::ContentId;
use minca_sync::close::Close;
use rows::RowQuery;
use store::Shard;
use tokio::time::timeout;
use worker::WorkerConfig;

use super::fixture::{
    LostData, assert_restored, config, segments, simulate_database_loss, start_restoring,
    start_restoring_with_bucket, wait_until_restored,
};
use crate::support::{TestWorker, objects};
use testkit::eventually;
use testkit::flaky_bucket::FlakyBucket;
use testkit::poll::TIMEOUT;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

/// How long the worker keeps a joining peer waiting for the end of a restore.
const SHORT_RESTORE: Duration = Duration::from_secs(1);

#[tokio::test]
async fn a_peer_waits_for_a_short_restore() {
    let (folder, lost) = super::fixture::simulate_database_loss_with(1, 3).await;
    let started = Instant::now();
    let mut host = start_restoring(folder, &lost, config()).await;
    host.front.join(1, lost.space.id(), key(2).did()).await;
    // On a busy machine the restore may take longer, and the worker then admits the peer before its
    // end.
    if started.elapsed() >= SHORT_RESTORE {
        wait_until_restored(&host).await;
    }
    assert_restored(&host, &lost).await;
    let hello = host.front.next_hello(1).await;
    assert!(!hello.sums.is_empty());
}

/// Starts a restore, and waits until it has read the access history and is blocked on the last
/// segment.
async fn start_blocked(
    folder: tempfile::TempDir,
    lost: &LostData,
    provider: &FlakyBucket<dyn bucket::ObjectBackend>,
) -> TestWorker {
    provider.block_reads(&last_segment(&folder), 1);
    let backend = Arc::new(provider.clone());
    let host = start_restoring_with_bucket(folder, lost, config(), backend).await;
    let blocked = timeout(TIMEOUT, provider.until_hung()).await;
    blocked.expect("the restore reaches the last segment");
    host
}

/// Makes the last step of every restore fail, and waits for the first failure. That attempt has
/// read all segments, so later attempts are short.
async fn fail_restores(host: &TestWorker) {
    let faults = &host.store.middleware;
    faults.fails_restores.store(true, Ordering::SeqCst);
    eventually!(host.metrics.jobs.runs("restore", "error") > 0);
}

/// The name of the segment that was written last.
fn last_segment(folder: &tempfile::TempDir) -> String {
    let counter = |name: &String| name.split('-').next().unwrap().parse::<u64>().unwrap();
    let names = segments(folder).into_iter().map(|path| {
        let name = path.file_name().unwrap();
        name.to_str().unwrap().to_owned()
    });
    names.max_by_key(counter).unwrap()
}

async fn has_version(host: &TestWorker, lost: &LostData, id: ContentId) -> bool {
    let query = RowQuery {
        versions: vec![id],
        ..RowQuery::default()
    };
    let rows = host.store.read(&lost.space.id(), &query).await.unwrap();
    rows.versions.contains_key(&id)
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn peers_exchange_writes_during_a_restore() {
    let (folder, lost) = simulate_database_loss().await;
    let before = segments(&folder).len();
    let provider = FlakyBucket::without_faults(objects(&folder).await);
    let mut host = start_blocked(folder, &lost, &provider).await;
    host.front.join(1, lost.space.id(), key(1).did()).await;
    host.front.join(2, lost.space.id(), key(2).did()).await;
    let last = *lost.versions.last().unwrap();
    assert!(!has_version(&host, &lost, last).await);

    let mut founder = VersionSigner::new(key(1), &lost.space);
    let new = founder.write(&Draft::first("new", "meanwhile"));
    host.front.push(1, &new).await;
    assert_eq!(host.front.next_stored(1).await, [version_id(&new)]);
    assert_eq!(host.front.next_pushed(2).await, version_id(&new));
    let pending = host.store.spaces_to_restore(Shard(0), 9).await.unwrap();
    assert_eq!(pending, [lost.space.id()]);

    provider.release();
    wait_until_restored(&host).await;
    assert!(has_version(&host, &lost, version_id(&new)).await);
    host.control.flush().await.unwrap();
    let after = segments(&host.folder).len();
    assert_eq!(after, before + 1, "only the new version is flushed");
    assert_restored(&host, &lost).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_late_failure_admits_peers_and_is_retried_on_the_next_join() {
    let (folder, lost) = simulate_database_loss().await;
    let mut host = start_restoring(folder, &lost, config()).await;
    fail_restores(&host).await;
    host.front.join(1, lost.space.id(), key(2).did()).await;
    let pending = host.store.spaces_to_restore(Shard(0), 9).await.unwrap();
    assert_eq!(pending, [lost.space.id()]);
    host.store
        .middleware
        .fails_restores
        .store(false, Ordering::SeqCst);
    host.front.join(2, lost.space.id(), key(2).did()).await;
    wait_until_restored(&host).await;
    assert_restored(&host, &lost).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn no_peer_is_admitted_while_the_access_history_is_unreadable() {
    let (folder, lost) = simulate_database_loss().await;
    let provider = FlakyBucket::without_faults(objects(&folder).await);
    let backend = Arc::new(provider.clone());
    provider.fail_one_in(1);
    provider.enable_faults();
    let mut host = start_restoring_with_bucket(folder, &lost, config(), backend).await;
    host.front.admit(1, lost.space.id(), key(2).did()).await;
    let code = host.front.next_code(1).await;
    // The peer is authenticated, so it is told to retry.
    assert_eq!(code, Close::TryAgainLater.code());
    provider.disable_faults();
    host.front
        .join_with_redial(lost.space.id(), key(2).did())
        .await;
    wait_until_restored(&host).await;
    assert_restored(&host, &lost).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn no_peer_is_admitted_while_an_unread_segment_may_hold_a_removal() {
    let (folder, lost) = simulate_database_loss().await;
    let provider = FlakyBucket::without_faults(objects(&folder).await);
    // Corrupts every retry of the first few segments while the access history is read.
    provider.corrupt_reads(24);
    let mut host = start_blocked(folder, &lost, &provider).await;
    host.front.admit(1, lost.space.id(), key(2).did()).await;
    // The peer keeps waiting, or is told to redial if the restore has already taken long.
    let early_reply = host.front.next_within(1, 2 * SHORT_RESTORE).await;
    assert!(!matches!(early_reply, Some(ToFront::Admitted { .. })));
    provider.release();
    host.front
        .join_with_redial(lost.space.id(), key(1).did())
        .await;
    assert_restored(&host, &lost).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_pending_restore_blocks_deletion() {
    let (folder, lost) = simulate_database_loss().await;
    let config = WorkerConfig {
        compact_after: Duration::ZERO,
        ..config()
    };
    let mut host = start_restoring(folder, &lost, config).await;
    fail_restores(&host).await;
    let other = space(&[&key(3)], &[]);
    host.host_space(&other).await;
    assert!(host.control.delete(other.id()).await.unwrap());
    // If the first scan started the deletion, the later ones leave it time to finish.
    let scans = || host.metrics.jobs.runs("delete_space_scan", "ok");
    let before = scans();
    eventually!(scans() >= before + 20);
    let waiting = host.store.spaces_to_delete(Shard(0), 9).await.unwrap();
    assert_eq!(waiting, [other.id()]);
    host.store
        .middleware
        .fails_restores
        .store(false, Ordering::SeqCst);
    // A join retries the restore without waiting for the job's backoff.
    host.front.admit(1, lost.space.id(), key(2).did()).await;
    eventually!(host.metrics.deletions.count(backup::DeletionKind::Space) > 0);
}
