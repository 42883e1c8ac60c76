//! An idle host makes no bucket requests, because they cost money.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{TestWorker, objects};
use testkit::eventually_eq;
use testkit::metered_bucket::{MeteredBucket, RequestCounts};
use testkit::signer::{Draft, VersionSigner, key, space};
use worker::WorkerConfig;

#[tokio::test]
async fn an_idle_host_makes_no_bucket_requests() {
    let folder = tempfile::tempdir().unwrap();
    let counted = MeteredBucket::new(objects(&folder).await);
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
    assert!(counted.take().puts > 0);
    // Work that the flush triggered may still be finishing.
    eventually_eq!(
        counted.during(Duration::from_millis(300)).await,
        RequestCounts::default()
    );
}
