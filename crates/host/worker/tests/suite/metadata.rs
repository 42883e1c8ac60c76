//! Metadata backups of hosted spaces, and the bucket requests that they cost.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{TestWorker, acquire_lease, files, objects};
use minca_record::content_id::ContentId;
use store::NewSpace;
use testkit::flaky_bucket::{FlakyBucket, RequestCounts};
use testkit::signer::{key, space};
use worker::WorkerConfig;

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        flush_after: Duration::from_millis(10),
        ..WorkerConfig::default()
    }
}

/// The ids of the spaces that have a metadata backup, sorted.
fn backed_up_spaces(host: &TestWorker) -> Vec<String> {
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
        host.host_space(space).await;
    }
    host.control.flush().await.unwrap();
    assert!(host.control.unhost_space(spaces[0].id()).await.unwrap());
    let (flushed, store, folder) = host.stop().await;
    assert!(flushed);
    store.close().await;
    drop(store);

    let counted = FlakyBucket::without_faults(objects(&folder).await);
    let host =
        TestWorker::start_with_bucket(folder, config(), "db", Arc::new(counted.clone())).await;
    // The flush completes any work deferred from startup.
    host.control.flush().await.unwrap();
    assert_eq!(counted.take_counts(), RequestCounts::default());
    assert_eq!(
        backed_up_spaces(&host),
        sorted(&[spaces[1].id(), spaces[2].id()])
    );
    host.host_space(&spaces[0]).await;
    host.control.flush().await.unwrap();
    let requests = counted.take_counts();
    assert_eq!((requests.gets, requests.puts, requests.lists), (1, 1, 0));
}

#[tokio::test]
async fn offline_changes_reach_the_bucket_at_the_next_start() {
    let host = TestWorker::start(config()).await;
    let added = space(&[&key(1)], &[]);
    let removed = space(&[&key(2)], &[]);
    host.host_space(&removed).await;
    let (_, store, folder) = host.stop().await;
    let lease = acquire_lease(&store.handle).await;
    store.unhost_space(&lease, &removed.id()).await.unwrap();
    let new = NewSpace {
        space: added.id(),
        constitution: added.canonical(),
        read_key: None,
    };
    store.host_space(&lease, &new).await.unwrap();
    store.release_lease(&lease).await.unwrap();
    store.close().await;
    drop(store);

    let host = TestWorker::restart(folder, config(), "db").await;
    host.control.flush().await.unwrap();
    assert_eq!(backed_up_spaces(&host), sorted(&[added.id()]));
}

#[tokio::test]
async fn outdated_backups_are_rewritten_concurrently_and_once_each() {
    const SPACES: u64 = 20;
    let host = TestWorker::start(config()).await;
    let mut spaces = Vec::new();
    for number in 0..SPACES {
        let hosted = space(&[&key(number + 1)], &[]);
        host.host_space(&hosted).await;
        spaces.push(hosted.id());
    }
    let (flushed, store, folder) = host.stop().await;
    assert!(flushed);
    let lease = acquire_lease(&store.handle).await;
    for space in &spaces {
        // Marks the backup as outdated.
        store
            .mark_metadata_backed_up(&lease, space, 0)
            .await
            .unwrap();
    }
    store.release_lease(&lease).await.unwrap();
    store.close().await;
    drop(store);

    let counted = FlakyBucket::without_faults(objects(&folder).await);
    let host =
        TestWorker::start_with_bucket(folder, config(), "db", Arc::new(counted.clone())).await;
    host.control.flush().await.unwrap();
    assert_eq!(counted.take_counts().puts, SPACES);
    let concurrency = counted.max_concurrent_gets();
    assert!((2..=8).contains(&concurrency), "{concurrency}");
    assert_eq!(backed_up_spaces(&host), sorted(&spaces));
}
