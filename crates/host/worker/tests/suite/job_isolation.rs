//! Flushes are bounded, and a failure in one space does not affect the others.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::json::Object;
use store::Store;
use testkit::flaky_bucket::{FlakyBucket, PutFault};
use testkit::signer::{Draft, VersionSigner, key, space};
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

use crate::support::{Front, TestWorker, objects};

const SOON: Duration = Duration::from_millis(10);
const NEVER: Duration = Duration::from_secs(3_600);

async fn start(flush_after: Duration) -> (TestWorker, FlakyBucket<dyn bucket::ObjectBackend>) {
    let config = WorkerConfig {
        verify_threads: 1,
        flush_after,
        segment_bytes: 8_000,
        compact_after: Duration::ZERO,
        ..WorkerConfig::default()
    };
    let folder = tempfile::tempdir().unwrap();
    let bucket = FlakyBucket::without_faults(objects(&folder).await);
    let host = TestWorker::start_with_bucket(folder, config, "db", Arc::new(bucket.clone()));
    let host = host.await;
    host.control.pause().await.unwrap();
    (host, bucket)
}

/// A device connected to a space of its own.
struct Tenant {
    connection: u64,
    space: ContentId,
    signer: VersionSigner,
    records: usize,
}

impl Tenant {
    async fn join(host: &mut TestWorker, connection: u64) -> Tenant {
        let hosted = space(&[&key(connection)], &[]);
        host.host_space(&hosted).await;
        host.control.flush().await.unwrap();
        host.front
            .join(connection, hosted.id(), key(connection).did())
            .await;
        Tenant {
            connection,
            space: hosted.id(),
            signer: VersionSigner::new(key(connection), &hosted),
            records: 0,
        }
    }

    async fn write(&mut self, front: &mut Front, bytes: usize) -> Object {
        self.records += 1;
        let version = self
            .signer
            .write(&Draft::first(&self.records.to_string(), &"x".repeat(bytes)));
        front.push(self.connection, &version).await;
        front.next_stored(self.connection).await;
        version
    }

    async fn unflushed(&self, store: &Store) -> usize {
        store
            .unflushed_versions(&self.space, usize::MAX)
            .await
            .unwrap()
            .len()
    }
}

#[tokio::test]
async fn a_flush_ends_although_the_space_commits_during_every_upload() {
    let (mut host, _) = start(NEVER).await;
    let mut busy = Tenant::join(&mut host, 1).await;
    busy.write(&mut host.front, 1).await;
    let gate = &host.store.middleware;
    gate.segments.forget_permits(usize::MAX);
    let commit_during_uploads = async {
        for upload in 1..5 {
            eventually!(gate.segments_waiting.load(Ordering::SeqCst) == 1);
            busy.write(&mut host.front, 1).await;
            gate.segments.add_permits(1);
            eventually_eq!(host.metrics.segments_written.get(), upload);
        }
    };
    tokio::select! {
        flushed = host.control.flush() => flushed.unwrap(),
        () = commit_during_uploads => panic!("the flush chases new commits"),
    }
    assert_eq!(
        (host.segments(), busy.unflushed(&host.store.handle).await),
        (1, 1)
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_failing_panicking_or_hanging_space_delays_no_other_and_recovers() {
    for fault in [PutFault::Error, PutFault::Panic, PutFault::Hang] {
        let (mut host, bucket) = start(SOON).await;
        let mut broken = Tenant::join(&mut host, 1).await;
        let mut healthy = Tenant::join(&mut host, 2).await;
        bucket.break_puts(&broken.space.to_string(), fault);
        broken.write(&mut host.front, 1).await;
        eventually!(bucket.broken_puts() > 0);
        healthy.write(&mut host.front, 1).await;
        eventually_eq!(healthy.unflushed(&host.store.handle).await, 0);
        assert_eq!(broken.unflushed(&host.store.handle).await, 1, "{fault:?}");
        bucket.release();
        eventually_eq!(broken.unflushed(&host.store.handle).await, 0);
    }
}

#[tokio::test]
async fn shutdown_flushes_the_healthy_spaces_and_reports_the_failing_one() {
    let (mut host, bucket) = start(NEVER).await;
    let mut broken = Tenant::join(&mut host, 1).await;
    let mut healthy = Tenant::join(&mut host, 2).await;
    healthy.write(&mut host.front, 1).await;
    bucket.break_puts(&broken.space.to_string(), PutFault::Error);
    broken.write(&mut host.front, 9_000).await;
    eventually_eq!(host.metrics.jobs.failing("flush"), 1);
    assert_eq!(
        healthy.unflushed(&host.store.handle).await,
        1,
        "the flush is not due yet"
    );
    let (is_flushed, store, _folder) = host.stop().await;
    assert!(!is_flushed);
    assert_eq!(healthy.unflushed(&store.handle).await, 0);
}

#[tokio::test]
async fn oversized_versions_upload_two_at_a_time_without_blocking_others() {
    let (mut host, bucket) = start(SOON).await;
    let mut tenants = Vec::new();
    for connection in 1..=4 {
        tenants.push(Tenant::join(&mut host, connection).await);
    }
    for large in &mut tenants[..3] {
        bucket.break_puts(&large.space.to_string(), PutFault::Hang);
        large.write(&mut host.front, 9_000).await;
    }
    tenants[3].write(&mut host.front, 1).await;
    eventually_eq!(host.segments(), 1);
    eventually_eq!(bucket.broken_puts(), 2);
    bucket.release();
    eventually_eq!(host.segments(), 4);
}

#[tokio::test]
async fn hanging_compaction_and_deletion_block_only_their_own_spaces() {
    let (mut host, bucket) = start(SOON).await;
    let mut compacted = Tenant::join(&mut host, 1).await;
    let stuck = Tenant::join(&mut host, 2).await;
    let mut healthy = Tenant::join(&mut host, 3).await;
    let first = compacted.write(&mut host.front, 1).await;
    host.control.flush().await.unwrap();
    let edit = compacted
        .signer
        .write(&Draft::after(&first, Some("edited")));
    host.front.push(1, &edit).await;
    host.front.next_stored(1).await;
    assert!(host.control.delete(stuck.space).await.unwrap());
    host.control.flush().await.unwrap();
    for space in [compacted.space, stuck.space] {
        bucket.break_puts(&space.to_string(), PutFault::Hang);
    }
    host.control.resume().await.unwrap();
    eventually_eq!(bucket.broken_puts(), 2);

    compacted.write(&mut host.front, 1).await;
    healthy.write(&mut host.front, 1).await;
    eventually_eq!(healthy.unflushed(&host.store.handle).await, 0);
    assert!(host.control.delete(healthy.space).await.unwrap());
    eventually_eq!(host.metrics.deletions.count(backup::DeletionKind::Space), 1);
    assert_eq!(
        bucket.broken_puts(),
        2,
        "a flush overlapped its space's compaction"
    );
    bucket.release();
    eventually_eq!(compacted.unflushed(&host.store.handle).await, 0);
    eventually_eq!(host.metrics.deletions.count(backup::DeletionKind::Space), 2);
}

#[tokio::test]
async fn a_worker_reports_that_its_router_has_ended() {
    let (host, _) = start(NEVER).await;
    assert!(!host.worker.has_failed());
    drop(host.front);
    eventually!(host.worker.has_failed());
}
