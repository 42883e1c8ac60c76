//! A host that nothing happens to asks its bucket for nothing: requests are paid for.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{Running, objects};
use testkit::counted_requests::{Counted, Requests};
use testkit::eventually_eq;
use testkit::pen::{Draft, Pen, key, space};
use worker::WorkerConfig;

#[tokio::test]
async fn a_host_at_rest_asks_its_bucket_for_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let counted = Counted::new(objects(&folder).await);
    // It looks for something to do all the time.
    let config = WorkerConfig {
        verify_threads: 1,
        flush_after: Duration::from_millis(5),
        compact_after: Duration::ZERO,
        ..WorkerConfig::default()
    };
    let mut host = Running::start_through(folder, config, "db", Arc::new(counted.clone())).await;
    let held = space(&[&key(1)], &[]);
    host.carry(&held).await;
    host.front.join(1, held.id(), key(1).did()).await;
    let version = Pen::new(key(1), &held).write(&Draft::first("a", "words"));
    host.front.push(1, &version).await;
    host.front.next_stored(1).await;
    host.control.flush().await.unwrap();
    assert!(counted.take().puts > 0);
    // Work that the flush triggered may still be finishing.
    eventually_eq!(
        counted.during(Duration::from_millis(300)).await,
        Requests::default()
    );
}
