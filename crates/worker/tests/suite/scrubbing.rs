//! Spaces that are proven in the background.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{Running, files, naming, objects, open, take_lease};
use ::store::Store;
use bucket::{Bucket, FilePlace, FolderStore, Pace, Progress, prove_space};
use minca_record::constitution::Constitution;
use minca_record::files::{ChunkList, NamedFile};
use testkit::pen::{Draft, Pen, key, space};
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        segment_bytes: 4_000,
        ..WorkerConfig::default()
    }
}

/// All the time.
fn scrubbing() -> WorkerConfig {
    WorkerConfig {
        scrub_interval: Duration::ZERO,
        ..config()
    }
}

/// A host that stored some versions and was stopped, in its folder.
async fn store_some() -> (tempfile::TempDir, Constitution, Pen) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut founder = Pen::new(founder, &space);
    let mut host = Running::start(config()).await;
    host.carry(&space).await;
    host.front.join(1, space.id(), key(1).did()).await;
    for number in 0..20 {
        let name = number.to_string();
        let version = founder.write(&Draft::first(&name, "text"));
        host.front.push(1, &version).await;
        host.front.next_stored(1).await;
    }
    let (flushed, store, folder) = host.stop().await;
    assert!(flushed);
    store.close().await;
    (folder, space, founder)
}

fn proofs(host: &Running, outcome: &str) -> u64 {
    host.metrics.scrubs.with_label_values(&[outcome]).get()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_that_is_written_to_meanwhile_differs_in_nothing() {
    let (folder, space, mut founder) = store_some().await;
    let mut host = Running::start_again(folder, config(), "db").await;
    host.front.join(1, space.id(), key(1).did()).await;
    let folder = host.folder.path().join("bucket");
    let objects = FolderStore::open(folder, "prover").await.unwrap();
    let bucket = Bucket::new(Arc::new(objects), "").unwrap();
    let mut last = founder.write(&Draft::first("changes", "text"));
    for _ in 0..5 {
        let (store, progress) = (Arc::clone(&host.store), Progress::default());
        let (id, bucket) = (space.id(), bucket.clone());
        let proving = tokio::spawn(async move {
            prove_space(&*store, &bucket, &id, Pace::full(), &progress).await
        });
        // Bodies are dropped and segments written while it is gone through.
        while !proving.is_finished() {
            host.front.push(1, &last).await;
            host.front.next_stored(1).await;
            last = founder.write(&Draft::after(&last, Some("text")));
        }
        let proof = proving.await.unwrap().unwrap().unwrap();
        assert_eq!(proof.differences, []);
        assert!(proof.versions >= 20);
    }
    assert!(host.stop().await.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_is_proven_in_the_background_and_its_age_told() {
    let (folder, _, _) = store_some().await;
    let host = Running::start_again(folder, scrubbing(), "db").await;
    eventually!(proofs(&host, "good") >= 2);
    assert_eq!(proofs(&host, "differs") + proofs(&host, "failed"), 0);
    eventually!(host.metrics.oldest_scrub.get() < 600);
    assert!(host.stop().await.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_segment_is_found_in_the_background_and_counted() {
    let (folder, _, _) = store_some().await;
    let mut segments = files(folder.path().join("bucket"));
    segments.retain(|path| path.extension().is_some_and(|it| it == "seg"));
    assert!(segments.len() > 1);
    std::fs::write(&segments[0], "{}").unwrap();
    let host = Running::start_again(folder, scrubbing(), "db").await;
    eventually!(proofs(&host, "differs") > 0);
    assert_eq!(proofs(&host, "good"), 0);
    assert!(host.stop().await.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_set_aside_of_a_space_goes_once_it_was_read_back_and_proven() {
    let (folder, space, _) = store_some().await;
    let store = open(&folder, "db").await;
    let lease = take_lease(&store).await;
    let before = store.tally(&space.id()).await.unwrap().unwrap();
    store.set_aside(&lease, &space.id()).await.unwrap();
    store.release_lease(&lease).await.unwrap();
    store.close().await;

    let config = WorkerConfig {
        compact_after: Duration::ZERO,
        ..scrubbing()
    };
    let host = Running::start_again(folder, config, "db").await;
    eventually!(host.metrics.deletions.count(bucket::DeletionKind::Space) > 0);
    eventually_eq!(host.metrics.restored.get(), 1);
    let after = host.store.tally(&space.id()).await.unwrap().unwrap();
    assert_eq!(
        (after.versions, after.bytes),
        (before.versions, before.bytes)
    );
    let good = proofs(&host, "good");
    eventually!(proofs(&host, "good") != good);
    assert_eq!(proofs(&host, "differs"), 0);
    // Its segments may have been put together, and nothing went with what was set aside.
    let (flushed, store, folder) = host.stop().await;
    assert!(flushed);
    let bucket = Bucket::new(objects(&folder).await, "").unwrap();
    let (id, progress) = (space.id(), Progress::default());
    let proof = prove_space(&*store, &bucket, &id, Pace::full(), &progress).await;
    assert_eq!(proof.unwrap().unwrap().differences, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_file_is_found_in_the_background_and_is_to_be_fetched_again() {
    damage_a_file(scrubbing()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_a_space_too_large_to_be_proven_the_files_are_all_the_same() {
    let host = damage_a_file(WorkerConfig {
        space_memory: 4,
        ..scrubbing()
    });
    let host = host.await;
    eventually!(proofs(&host, "too_large") > 0);
    assert_eq!(proofs(&host, "good"), 0);
}

/// A host by this configuration, once it found a file that is damaged in its bucket.
async fn damage_a_file(scrubbing: WorkerConfig) -> Running {
    let (folder, space, mut founder) = store_some().await;
    let list = ChunkList::of_file(b"a file").unwrap();
    let version = naming(&mut founder, &list);
    let mut host = Running::start_again(folder, config(), "db").await;
    host.front.join(1, space.id(), key(1).did()).await;
    host.front.push(1, &version).await;
    host.front.next_stored(1).await;
    let (_, store, folder) = host.stop().await;
    store.close().await;

    let place = FilePlace {
        space: space.id(),
        writer: [7; 16],
        file: list.id(),
    };
    let bucket = Bucket::new(objects(&folder).await, "").unwrap();
    bucket
        .put_file(&place, vec!["a life".into()])
        .await
        .unwrap();
    bucket.put_chunk_list(&place, &list).await.unwrap();
    let store = open(&folder, "db").await;
    let lease = take_lease(&store).await;
    let named = NamedFile {
        id: list.id(),
        size: list.size(),
    };
    let kept = store.keep_file(&lease, &place.space, &named, place.writer);
    assert!(kept.await.unwrap());
    store.release_lease(&lease).await.unwrap();
    store.close().await;

    let host = Running::start_again(folder, scrubbing, "db").await;
    eventually!(proofs(&host, "mended") > 0);
    let kept = host.store.kept_file(&space.id(), &list.id()).await;
    assert_eq!(kept.unwrap(), None);
    assert_eq!(proofs(&host, "differs"), 0);
    host
}
