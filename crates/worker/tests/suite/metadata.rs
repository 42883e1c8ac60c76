//! The bucket's records of hosted spaces, and the requests that they cost.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{TestWorker, files, objects, take_lease};
use minca_record::content_id::ContentId;
use store::{NewSpace, Store};
use testkit::counted_requests::{Counted, Requests};
use testkit::pen::{key, space};
use worker::WorkerConfig;

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        flush_after: Duration::from_millis(10),
        ..WorkerConfig::default()
    }
}

/// The names of the records in the bucket.
fn listed(host: &TestWorker) -> Vec<String> {
    let folder = host.folder.path().join("bucket/host/carried");
    let all = if folder.exists() {
        files(folder)
    } else {
        Vec::new()
    };
    let name = |path: &std::path::PathBuf| path.file_stem().unwrap().to_str().unwrap().to_owned();
    let mut names: Vec<String> = all.iter().map(name).collect();
    names.sort();
    names
}

fn sorted(spaces: &[ContentId]) -> Vec<String> {
    let mut names: Vec<String> = spaces.iter().map(ToString::to_string).collect();
    names.sort();
    names
}

#[tokio::test]
async fn a_start_without_changes_makes_no_bucket_requests() {
    let host = TestWorker::start(config()).await;
    let spaces = [1, 2, 3].map(|number| space(&[&key(number)], &[]));
    for space in &spaces {
        host.carry(space).await;
    }
    host.control.flush().await.unwrap();
    assert!(host.control.stop_carrying(spaces[0].id()).await.unwrap());
    let (flushed, store, folder) = host.stop().await;
    assert!(flushed);
    store.close().await;
    drop(store);

    let counted = Counted::new(objects(&folder).await);
    let host = TestWorker::start_through(folder, config(), "db", Arc::new(counted.clone())).await;
    // The flush completes any work deferred from startup.
    host.control.flush().await.unwrap();
    assert_eq!(counted.take(), Requests::default());
    assert_eq!(listed(&host), sorted(&[spaces[1].id(), spaces[2].id()]));
    host.carry(&spaces[0]).await;
    host.control.flush().await.unwrap();
    let asked = counted.take();
    assert_eq!((asked.gets, asked.puts, asked.lists), (1, 1, 0));
}

#[tokio::test]
async fn offline_changes_reach_the_bucket_at_the_next_start() {
    let host = TestWorker::start(config()).await;
    let (stays, goes) = (space(&[&key(1)], &[]), space(&[&key(2)], &[]));
    host.carry(&goes).await;
    let (_, store, folder) = host.stop().await;
    let lease = take_lease(&*store).await;
    store.stop_carrying(&lease, &goes.id()).await.unwrap();
    let new = NewSpace {
        space: stays.id(),
        constitution: stays.canonical(),
        read_key: None,
    };
    store.carry(&lease, &new).await.unwrap();
    store.release_lease(&lease).await.unwrap();
    store.close().await;
    drop(store);

    let host = TestWorker::start_again(folder, config(), "db").await;
    host.control.flush().await.unwrap();
    assert_eq!(listed(&host), sorted(&[stays.id()]));
}

#[tokio::test]
async fn outdated_records_are_rewritten_concurrently_and_once_each() {
    const SPACES: u64 = 20;
    let host = TestWorker::start(config()).await;
    let mut spaces = Vec::new();
    for number in 0..SPACES {
        let hosted = space(&[&key(number + 1)], &[]);
        host.carry(&hosted).await;
        spaces.push(hosted.id());
    }
    let (flushed, store, folder) = host.stop().await;
    assert!(flushed);
    let lease = take_lease(&*store).await;
    for space in &spaces {
        // Marks the record as outdated.
        store.mark_listed(&lease, space, 0).await.unwrap();
    }
    store.release_lease(&lease).await.unwrap();
    store.close().await;
    drop(store);

    let counted = Counted::new(objects(&folder).await);
    let host = TestWorker::start_through(folder, config(), "db", Arc::new(counted.clone())).await;
    host.control.flush().await.unwrap();
    assert_eq!(counted.take().puts, SPACES);
    let concurrency = counted.most_gets_at_once();
    assert!((2..=8).contains(&concurrency), "{concurrency}");
    assert_eq!(listed(&host), sorted(&spaces));
}
