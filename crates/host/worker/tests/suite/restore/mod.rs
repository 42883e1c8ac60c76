//! Restoring spaces from the bucket after database loss.

pub(crate) mod fixture;
mod peers;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::store::Faults;
use crate::support::{TestWorker, acquire_lease, objects, open, version_with_file};
use backup::{FileLocation, HostBucket};
use fixture::{
    LostData, assert_restored, backed_up_space, bucket_text, config, schedule_restore, segments,
    simulate_database_loss, simulate_database_loss_with, start_restoring,
    start_restoring_with_bucket, wait_until_restored,
};
use minca_record::files::ChunkList;
use rows::RowQuery;
use store::{Holder, Shard};
use testkit::eventually;
use testkit::flaky_bucket::FlakyBucket;
use testkit::signer::{VersionSigner, key, space, version_id};
use tokio::runtime::Runtime;
use worker::WorkerConfig;

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_body_dropped_before_database_loss_is_compacted_after_the_restore() {
    let (folder, lost) = simulate_database_loss().await;
    assert!(bucket_text(&folder).contains("to be superseded"));
    let host = start_restoring(
        folder,
        &lost,
        WorkerConfig {
            compact_after: Duration::ZERO,
            segment_bytes: 1 << 20,
            ..config()
        },
    )
    .await;
    wait_until_restored(&host).await;
    eventually!(!bucket_text(&host.folder).contains("to be superseded"));
    eventually!(host.metrics.compactions.with_label_values(&["ok"]).get() > 0);
    assert_restored(&host, &lost).await;
    // Small segments are merged.
    eventually!(segments(&host.folder).len() < 5);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn versions_that_depend_on_a_damaged_segment_stay_restorable() {
    let (folder, lost) = simulate_database_loss().await;
    // The change that lets the member write.
    let membership = lost.versions[10].to_string();
    let all = segments(&folder);
    let has_membership = |path: &&PathBuf| {
        let text = std::fs::read_to_string(path).unwrap();
        text.contains(&format!("\"id\":\"{membership}\""))
    };
    let damaged = all.iter().find(has_membership).unwrap().clone();
    let original = std::fs::read(&damaged).unwrap();
    std::fs::write(&damaged, b"{}").unwrap();
    let config = || WorkerConfig {
        compact_after: Duration::ZERO,
        segment_bytes: 1 << 20,
        ..config()
    };
    let host = start_restoring(folder, &lost, config()).await;
    wait_until_restored(&host).await;
    eventually!(host.metrics.compactions.with_label_values(&["ok"]).get() > 0);
    let (_, store, folder) = host.stop().await;
    store.close().await;
    drop(store);
    std::fs::write(&damaged, original).unwrap();

    let store = open(&folder, "new").await;
    let lease = acquire_lease(&store).await;
    let scheduled = store
        .schedule_restores(
            &lease,
            &[backed_up_space(&lost)],
            store::SpacesToRestore::UnknownAndKept,
        )
        .await;
    assert_eq!(scheduled.unwrap(), 1);
    store.release_lease(&lease).await.unwrap();
    store.close().await;
    let host = TestWorker::restart(folder, config(), "new").await;
    wait_until_restored(&host).await;
    let query = RowQuery {
        versions: lost.versions.clone(),
        ..RowQuery::default()
    };
    let rows = host.store.read(&lost.space.id(), &query).await.unwrap();
    assert_eq!(rows.versions.len(), lost.versions.len());
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_background_restore_rewrites_no_segments() {
    let (folder, lost) = simulate_database_loss().await;
    let before = segments(&folder);
    let host = start_restoring(folder, &lost, config()).await;
    wait_until_restored(&host).await;
    assert_restored(&host, &lost).await;
    host.wait_for_open_spaces(0).await;
    host.control.flush().await.unwrap();
    assert_eq!(segments(&host.folder), before);
    let recorded = host.store.segments(&lost.space.id()).await.unwrap();
    assert_eq!(recorded.len(), before.len());
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_restore_resumes_after_a_stop() {
    let (folder, lost) = simulate_database_loss().await;
    let host = start_restoring(folder, &lost, config()).await;
    let permits = host.store.middleware.block_commits().await;
    host.store.middleware.wait_for_blocked_commit().await;
    let store = Arc::clone(&host.store);
    let stopping = tokio::spawn(host.stop());
    tokio::time::sleep(Duration::from_millis(50)).await;
    store.middleware.commits.add_permits(permits);
    let (_, _, folder) = stopping.await.unwrap();
    store.close().await;
    drop(store);

    let store = open(&folder, "new").await;
    let pending = store.spaces_to_restore(Shard(0), 9).await.unwrap();
    assert_eq!(pending, [lost.space.id()]);
    store.close().await;
    let host = TestWorker::restart(folder, config(), "new").await;
    wait_until_restored(&host).await;
    assert_restored(&host, &lost).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_damaged_segment_is_counted_and_affects_no_other() {
    let (folder, lost) = simulate_database_loss().await;
    let all = segments(&folder);
    let last = all.last().unwrap();
    std::fs::write(last, b"{}").unwrap();
    let host = start_restoring(folder, &lost, config()).await;
    wait_until_restored(&host).await;
    assert_eq!(host.metrics.segments_lost.get(), 1);
    let query = RowQuery {
        versions: lost.versions.clone(),
        ..RowQuery::default()
    };
    let rows = host.store.read(&lost.space.id(), &query).await.unwrap();
    assert_eq!(rows.versions.len(), lost.versions.len() - 1);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn segments_compacted_after_a_listing_are_found_by_the_next() {
    let (folder, lost) = simulate_database_loss().await;
    let provider = FlakyBucket::without_faults(objects(&folder).await);
    let space = lost.space.id().to_string();
    provider.freeze_listings(&space, 1).await;
    let config = || WorkerConfig {
        segment_bytes: 1 << 20,
        ..config()
    };
    let compacting = WorkerConfig {
        compact_after: Duration::ZERO,
        ..config()
    };
    let host = TestWorker::restart(folder, compacting, "db").await;
    eventually!(host.metrics.compactions.with_label_values(&["ok"]).get() > 0);
    let (_, store, folder) = host.stop().await;
    store.close().await;
    drop(store);

    let host =
        start_restoring_with_bucket(folder, &lost, config(), Arc::new(provider.clone())).await;
    wait_until_restored(&host).await;
    assert_eq!(provider.frozen_listings_remaining(), 0);
    assert_restored(&host, &lost).await;
    assert_eq!(host.metrics.segments_lost.get(), 0);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_segment_corrupted_in_transit_is_read_again() {
    let (folder, lost) = simulate_database_loss().await;
    let provider = FlakyBucket::without_faults(objects(&folder).await);
    provider.corrupt_reads(2);
    let host = start_restoring_with_bucket(folder, &lost, config(), Arc::new(provider)).await;
    wait_until_restored(&host).await;
    assert_restored(&host, &lost).await;
    assert_eq!(host.metrics.segments_lost.get(), 0);
}

#[test]
#[ignore = "slow"]
fn a_restore_resumes_after_a_crash_at_any_step() {
    for step in 0.. {
        // Shutting down the runtime simulates a crash.
        let runtime = Runtime::new().unwrap();
        let (folder, lost, is_killed) = runtime.block_on(run_until_crash(step));
        runtime.shutdown_timeout(Duration::from_secs(60));
        Runtime::new().unwrap().block_on(async {
            let host = TestWorker::restart(folder, config(), "new").await;
            wait_until_restored(&host).await;
            assert_restored(&host, &lost).await;
            let recorded = host.store.segments(&lost.space.id()).await.unwrap();
            assert_eq!(recorded.len(), segments(&host.folder).len(), "step {step}");
        });
        if !is_killed {
            assert!(step > 8, "only {step} steps");
            return;
        }
    }
}

/// Restores a space and crashes after `steps` writes. Returns false if the restore finished first.
async fn run_until_crash(steps: usize) -> (tempfile::TempDir, LostData, bool) {
    let (folder, lost) = simulate_database_loss_with(1, 3).await;
    schedule_restore(&folder, &lost).await;
    let store = Arc::new(Faults::wrap(Arc::new(open(&folder, "new").await)));
    store.middleware.steps_left.store(steps, Ordering::SeqCst);
    let bucket = objects(&folder).await;
    let holder = Holder([7; 16]);
    let dying = Arc::clone(&store.handle);
    let host = TestWorker::start_in(folder, config(), dying, holder, bucket).await;
    let is_killed = tokio::select! {
        () = store.middleware.killed.notified() => true,
        () = wait_until_restored(&host) => false,
    };
    (host.folder, lost, is_killed)
}

#[tokio::test]
async fn restored_files_are_adopted_and_due_for_a_scrub() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let list = ChunkList::from_file(b"a file").unwrap();
    let version = version_with_file(&mut VersionSigner::new(founder, &space), &list);
    let mut host = TestWorker::start(config()).await;
    host.host_space(&space).await;
    host.front.join(1, space.id(), key(1).did()).await;
    host.front.push(1, &version).await;
    host.front.next_stored(1).await;
    let (flushed, store, folder) = host.stop().await;
    assert!(flushed);
    store.close().await;
    let bucket = HostBucket::new(objects(&folder).await, "").unwrap();
    let own = bucket.marked_writers(&space.id()).await.unwrap();
    let location = FileLocation {
        space: space.id(),
        writer: *own.keys().next().unwrap(),
        file: list.id(),
    };
    bucket
        .put_file(&location, vec!["a file".into()])
        .await
        .unwrap();
    bucket.put_chunk_list(&location, &list).await.unwrap();

    let lost = LostData {
        versions: vec![version_id(&version)],
        superseded: (version_id(&version), version_id(&version)),
        space,
    };
    // No scrub runs during the test.
    let config = WorkerConfig {
        scrub_interval: Duration::from_secs(1 << 30),
        ..config()
    };
    let host = start_restoring(folder, &lost, config).await;
    wait_until_restored(&host).await;
    let stored = host
        .store
        .stored_file(&location.space, &location.file)
        .await;
    assert_eq!(stored.unwrap().unwrap().writer, location.writer);
    let to_scrub = host.store.spaces_to_scrub(Shard(0), 1).await.unwrap();
    let age = host.store.database_clock().await.unwrap() - to_scrub[0].1;
    assert!(age >= WorkerConfig::default().scrub_interval.as_secs());
    assert!(host.stop().await.0);
}
