//! A bucket outage shows in the lag metric and does not affect writers.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{TestWorker, objects};
use testkit::flaky_bucket::FlakyBucket;
use testkit::signer::{Draft, VersionSigner, key, space};
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

#[tokio::test]
async fn a_bucket_outage_raises_the_lag_and_writes_continue() {
    let folder = tempfile::tempdir().unwrap();
    let provider = FlakyBucket::without_faults(objects(&folder).await);
    let config = WorkerConfig {
        verify_threads: 1,
        flush_after: Duration::from_millis(20),
        ..WorkerConfig::default()
    };
    let mut host =
        TestWorker::start_with_bucket(folder, config, "db", Arc::new(provider.clone())).await;
    let lag = host.metrics.backup_lag.with_label_values(&["flush"]);
    let bound = host
        .metrics
        .backup_lag_threshold
        .with_label_values(&["flush"]);
    let hosted = space(&[&key(1)], &[]);
    host.host_space(&hosted).await;
    host.control.flush().await.unwrap();

    provider.fail_one_in(1);
    provider.enable_faults();
    host.front.join(1, hosted.id(), key(1).did()).await;
    let mut signer = VersionSigner::new(key(1), &hosted);
    let mut written = 0;
    // Writes are acknowledged throughout.
    while lag.get() < 2 {
        let version = signer.write(&Draft::first(&written.to_string(), "words"));
        host.front.push(1, &version).await;
        host.front.next_stored(1).await;
        written += 1;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    eventually!(bound.get() > 0);
    eventually_eq!(host.metrics.jobs.failing("flush"), 1);
    assert_eq!(host.segments(), 0);

    provider.disable_faults();
    eventually_eq!(lag.get(), 0);
    eventually!(host.segments() > 0);
    assert!(host.stop().await.0);
}
