//! A bucket that takes nothing for a while: how far it is behind is told, and whoever writes
//! notices nothing.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{Running, objects};
use testkit::bad_vendor::BadVendor;
use testkit::pen::{Draft, Pen, key, space};
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

#[tokio::test]
async fn a_bucket_that_takes_nothing_falls_behind_and_devices_write_on() {
    let folder = tempfile::tempdir().unwrap();
    let vendor = BadVendor::without_faults(objects(&folder).await);
    let config = WorkerConfig {
        verify_threads: 1,
        flush_after: Duration::from_millis(20),
        ..WorkerConfig::default()
    };
    let mut host = Running::start_through(folder, config, "db", Arc::new(vendor.clone())).await;
    let behind = host.metrics.bucket_lag.with_label_values(&["write"]);
    let bound = host.metrics.bucket_lag_bound.with_label_values(&["write"]);
    let held = space(&[&key(1)], &[]);
    host.carry(&held).await;
    host.control.flush().await.unwrap();

    vendor.fail_one_in(1);
    vendor.misbehave();
    host.front.join(1, held.id(), key(1).did()).await;
    let mut pen = Pen::new(key(1), &held);
    let mut written = 0;
    // Stored all the while.
    while behind.get() < 2 {
        let version = pen.write(&Draft::first(&written.to_string(), "words"));
        host.front.push(1, &version).await;
        host.front.next_stored(1).await;
        written += 1;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    eventually!(bound.get() > 0);
    eventually_eq!(host.metrics.jobs.failing("flush"), 1);
    assert_eq!(host.segments(), 0);

    vendor.behave();
    eventually_eq!(behind.get(), 0);
    eventually!(host.segments() > 0);
    assert!(host.stop().await.0);
}
