//! Pausing and resuming bucket maintenance.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{TestWorker, objects};
use backup::{HostBucket, scrub_space};
use minca_record::constitution::Constitution;
use minca_record::json::Object;
use store::Shard;
use testkit::flaky_bucket::{FlakyBucket, RequestCounts};
use testkit::poll::TIMEOUT;
use testkit::signer::{Draft, VersionSigner, key, space};
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

/// Enough edited records for compaction to need several steps.
const RECORDS: usize = 400;
const PER_MESSAGE: usize = 200;

/// Jobs scan continuously.
fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        segment_bytes: 4_096,
        compact_after: Duration::ZERO,
        ..WorkerConfig::default()
    }
}

async fn write_and_edit(host: &mut TestWorker, hosted: &Constitution) {
    host.host_space(hosted).await;
    host.front.join(1, hosted.id(), key(1).did()).await;
    let mut signer = VersionSigner::new(key(1), hosted);
    let firsts =
        (0..RECORDS).map(|number| signer.write(&Draft::first(&number.to_string(), "words")));
    let firsts: Vec<Object> = firsts.collect();
    let edits = firsts
        .iter()
        .map(|first| signer.write(&Draft::after(first, Some("others"))));
    let edits: Vec<Object> = edits.collect();
    for versions in [firsts, edits] {
        for chunk in versions.chunks(PER_MESSAGE) {
            host.front.send_versions(1, chunk).await;
        }
        let mut stored = 0;
        while stored < RECORDS {
            stored += host.front.next_stored(1).await.len();
        }
        host.control.flush().await.unwrap();
    }
}

/// Polls more often than `eventually!`, to catch a compaction between two steps.
async fn wait_until(mut condition: impl FnMut() -> bool) {
    let condition = async {
        while !condition() {
            tokio::time::sleep(Duration::from_micros(100)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, condition).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_pause_suspends_compaction_and_deletion_until_resumed() {
    let folder = tempfile::tempdir().unwrap();
    let counted = FlakyBucket::without_faults(objects(&folder).await);
    let backend = Arc::new(counted.clone());
    let mut host = TestWorker::start_with_bucket(folder, config(), "db", backend.clone()).await;
    host.control.pause().await.unwrap();
    let hosted = space(&[&key(1)], &[]);
    let deleted = space(&[&key(2)], &[]);
    write_and_edit(&mut host, &hosted).await;
    host.host_space(&deleted).await;
    host.control.flush().await.unwrap();
    assert!(host.control.delete(deleted.id()).await.unwrap());
    host.control.flush().await.unwrap();
    let compacted = host.metrics.compactions.with_label_values(&["ok"]);

    counted.take_counts();
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(counted.take_counts(), RequestCounts::default());
    assert_eq!(host.metrics.paused.get(), 1);

    // Paused again between two steps of a compaction.
    let before = host.metrics.segments_written.get();
    host.control.resume().await.unwrap();
    // Segments are the largest objects by far.
    wait_until(|| counted.take_counts().bytes_written > 2_000).await;
    host.control.pause().await.unwrap();
    assert_eq!(compacted.get(), 0);
    let between = host.metrics.segments_written.get();
    assert!(between > before, "the step in progress finished");
    counted.take_counts();
    tokio::time::sleep(Duration::from_millis(200)).await;
    let requests = counted.take_counts();
    assert_eq!((requests.puts, requests.deletes, requests.lists), (0, 0, 0));

    host.control.resume().await.unwrap();
    wait_until(|| {
        compacted.get() > 0 && host.metrics.deletions.count(backup::DeletionKind::Space) > 0
    })
    .await;
    assert_eq!(host.metrics.paused.get(), 0);
    eventually!(host.metrics.segments_written.get() > between);
    eventually_eq!(host.store.spaces_to_delete(Shard(0), 1).await.unwrap(), []);
    eventually_eq!(host.store.dropped_bodies(&hosted.id()).await.unwrap(), []);

    host.control.pause().await.unwrap();
    let bucket = HostBucket::new(backend, "").unwrap();
    let report = scrub_space(&host.store.handle, &bucket, &hosted.id()).await;
    let report = report.unwrap().unwrap();
    assert_eq!(report.inconsistencies, []);
    assert!(report.versions >= 2 * RECORDS as u64);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./test core"]
async fn a_pause_suspends_scrubbing() {
    let folder = tempfile::tempdir().unwrap();
    let counted = FlakyBucket::without_faults(objects(&folder).await);
    let config = WorkerConfig {
        scrub_interval: Duration::ZERO,
        ..config()
    };
    let host = TestWorker::start_with_bucket(folder, config, "db", Arc::new(counted.clone())).await;
    host.control.pause().await.unwrap();
    let scrubbed = host.metrics.scrubs.with_label_values(&["ok"]);
    host.host_space(&space(&[&key(1)], &[])).await;
    host.control.flush().await.unwrap();
    counted.take_counts();
    for _ in 0..2 {
        let before = scrubbed.get();
        // The listing of the bucket's spaces is due every second.
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        assert_eq!(
            (scrubbed.get(), counted.take_counts()),
            (before, RequestCounts::default())
        );
        host.control.resume().await.unwrap();
        wait_until(|| scrubbed.get() > before).await;
        host.control.pause().await.unwrap();
        // The scrub in progress stops reading.
        eventually_eq!(
            counted.counts_during(Duration::from_millis(100)).await,
            RequestCounts::default()
        );
    }
}
