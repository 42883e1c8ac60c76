//! An idle host makes no bucket requests, because they cost money, and an idle socket causes no
//! database query.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::support::{TestWorker, objects, open};
use minca_sync::message::{Holds, write_hello};
use parking_lot::Mutex;
use store::{Holder, Middleware, Next, Operation, StoreResult};
use testkit::eventually_eq;
use testkit::flaky_bucket::{FlakyBucket, RequestCounts};
use testkit::signer::{Draft, VersionSigner, key, space};
use worker::WorkerConfig;

#[tokio::test]
async fn an_idle_host_makes_no_bucket_requests() {
    let folder = tempfile::tempdir().unwrap();
    let counted = FlakyBucket::without_faults(objects(&folder).await);
    // Jobs scan continuously.
    let config = WorkerConfig {
        verify_threads: 1,
        flush_after: Duration::from_millis(5),
        compact_after: Duration::ZERO,
        ..WorkerConfig::default()
    };
    let mut host =
        TestWorker::start_with_bucket(folder, config, "db", Arc::new(counted.clone())).await;
    let hosted = space(&[&key(1)], &[]);
    host.host_space(&hosted).await;
    host.front.join(1, hosted.id(), key(1).did()).await;
    let version = VersionSigner::new(key(1), &hosted).write(&Draft::first("a", "words"));
    host.front.push(1, &version).await;
    host.front.next_stored(1).await;
    host.control.flush().await.unwrap();
    assert!(counted.take_counts().puts > 0);
    // Work that the flush triggered may still be finishing.
    eventually_eq!(
        counted.counts_during(Duration::from_millis(300)).await,
        RequestCounts::default()
    );
}

/// The groups of operations that background jobs run per worker or shard, with or without sockets.
const BACKGROUND: [&str; 6] = [
    "backup",
    "cluster",
    "control",
    "maintenance",
    "probe",
    "recovery",
];

/// Records the names of all other store operations.
#[derive(Default)]
struct Recorder(Mutex<BTreeSet<&'static str>>);

#[async_trait::async_trait]
impl Middleware for Recorder {
    async fn call(&self, operation: Operation, next: Next<'_>) -> StoreResult<()> {
        if !BACKGROUND.contains(&operation.group) {
            self.0.lock().insert(operation.name);
        }
        next.await
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn hours_of_hellos_cause_no_store_operation() {
    let folder = tempfile::tempdir().unwrap();
    let recorder = Arc::new(Recorder::default());
    let store = open(&folder, "db").await.with_middleware(recorder.clone());
    let config = WorkerConfig {
        verify_threads: 1,
        lease: Duration::from_secs(86_400),
        ..WorkerConfig::default()
    };
    let mut host = TestWorker::start_on(config, store, Holder([7; 16])).await;
    let hosted = space(&[&key(1)], &[]);
    host.host_space(&hosted).await;
    host.front.join(1, hosted.id(), key(1).did()).await;
    host.front.next_hello(1).await;
    assert!(std::mem::take(&mut *recorder.0.lock()).contains("open_space"));

    for _ in 0..2 * 60 * 2 {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(30)).await;
        tokio::time::resume();
        let hello = |out: &mut Vec<u8>| write_hello(out, &Holds::All, [], false);
        host.front.send_sync(1, hello).await;
        while !host.front.next_hello(1).await.reply {}
    }
    assert_eq!(*recorder.0.lock(), BTreeSet::new());
}
