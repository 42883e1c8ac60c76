//! Files that other store writers put in a shared bucket are copied (05 §16.6).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engine::EngineConfig;
use minca_record::files::{CHUNK_SIZE, ChunkList};
use minca_sync::message::{PartSelection, RequestId, write_want_file};
use testkit::eventually;
use testkit::flaky_bucket::FlakyBucket;
use testkit::signer::{VersionSigner, key, space};
use tokio::runtime::Runtime;
use worker::WorkerConfig;

use super::{Fixture, PART};
use crate::hosting::fixture as hosting;
use crate::restore::fixture::{LostData, start_restoring};
use crate::support::file_source::{file_contents, named_file};
use crate::support::{TestWorker, files, objects, version_with_file};

fn config() -> WorkerConfig {
    WorkerConfig {
        idle_timeout: Duration::from_millis(50),
        pull_interval: Some(Duration::from_millis(20)),
        ..super::config()
    }
}

/// The folder of another store writer's files.
fn writer_folder(root: &Path, writer: u8) -> PathBuf {
    let space = space(&[&key(1)], &[]).id();
    let writer = format!("{writer:02x}").repeat(16);
    root.join(format!("bucket/files/{space}/{writer}"))
}

/// Stores `content` and `list` as another writer's copy of `file`.
fn put_copy(root: &Path, writer: u8, file: &[u8], content: &[u8], list: &[u8]) {
    let folder = writer_folder(root, writer);
    let id = named_file(file).id;
    std::fs::create_dir_all(&folder).unwrap();
    for (name, bytes) in [(format!("{id}.list"), list), (id.to_string(), content)] {
        std::fs::write(root.join("staged"), bytes).unwrap();
        std::fs::rename(root.join("staged"), folder.join(name)).unwrap();
    }
}

fn put_intact(root: &Path, writer: u8, file: &[u8]) {
    put_copy(root, writer, file, file, &chunk_list(file));
}

fn chunk_list(file: &[u8]) -> Vec<u8> {
    ChunkList::from_file(file).unwrap().as_bytes().to_vec()
}

fn corrupt(bytes: &[u8], offset: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[offset] ^= 1;
    bytes
}

async fn is_stored(host: &TestWorker, file: &[u8]) -> bool {
    let space = space(&[&key(1)], &[]).id();
    let id = named_file(file).id;
    host.store.stored_file(&space, &id).await.unwrap().is_some()
}

impl Fixture {
    /// Stores a version that references `files`, and waits until the space has closed.
    async fn reference_and_leave(&mut self, files: &[&[u8]]) {
        let files: Vec<_> = files.iter().map(|file| named_file(file)).collect();
        self.reference("a", &files).await;
        self.host.front.next_stored(1).await;
        self.host.front.disconnect(1).await;
        self.host.wait_for_open_spaces(0).await;
    }

    async fn file_bytes(&self) -> u64 {
        self.host.store.hosted_spaces(None, 1).await.unwrap()[0].file_bytes
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_late_file_is_assembled_from_damaged_copies_without_a_peer() {
    let file = file_contents(PART + 10, 1);
    let mut fixture = Fixture::start(config(), &[]).await;
    fixture.reference_and_leave(&[&file]).await;
    let root = fixture.host.folder.path().to_owned();
    let list = chunk_list(&file);
    put_copy(&root, 1, &file, &file[..PART], &list);
    put_copy(&root, 2, &file, &corrupt(&file, PART), &list);
    eventually!(fixture.recorded_chunks(&file).await == PART / CHUNK_SIZE as usize);
    assert!(!is_stored(&fixture.host, &file).await);
    put_copy(&root, 3, &file, &corrupt(&file, 0), &corrupt(&list, 0));
    eventually!(is_stored(&fixture.host, &file).await);
    assert_eq!(
        fixture.file_bytes().await,
        named_file(&file).size_with_list()
    );

    for writer in 1..=3 {
        assert_eq!(files(writer_folder(&root, writer)).len(), 2);
        std::fs::remove_dir_all(writer_folder(&root, writer)).unwrap();
    }
    assert!(fixture.serves(2, &file).await);
}

#[tokio::test]
async fn a_peer_supplies_a_file_whose_only_copy_is_corrupt() {
    let damaged = file_contents(300_000, 2);
    let intact = file_contents(10, 3);
    let mut fixture = Fixture::start(config(), std::slice::from_ref(&damaged)).await;
    let root = fixture.host.folder.path().to_owned();
    put_copy(
        &root,
        1,
        &damaged,
        &corrupt(&damaged, 299_999),
        &chunk_list(&damaged),
    );
    put_intact(&root, 1, &intact);
    fixture.reference_and_leave(&[&damaged, &intact]).await;
    eventually!(is_stored(&fixture.host, &intact).await);
    eventually!(fixture.host.metrics.damaged_file_copies.get() > 0);
    let device = key(1).did();
    fixture
        .host
        .front
        .join_as_source(2, fixture.space.id(), device)
        .await;
    let front = &mut fixture.host.front;
    let is_sent = async |source: &super::FileSource| source.chunks == 2;
    fixture.source.serve_until(front, 2, is_sent).await;
    eventually!(is_stored(&fixture.host, &damaged).await);
    assert!(fixture.serves(3, &damaged).await);
}

#[tokio::test]
async fn copies_stay_within_the_file_quota() {
    let files = [4, 5, 6].map(|seed| file_contents(1_000, seed));
    let engine = Arc::new(EngineConfig {
        file_quota: Some(2_500),
        ..EngineConfig::default()
    });
    let mut fixture = Fixture::start(WorkerConfig { engine, ..config() }, &[]).await;
    let root = fixture.host.folder.path().to_owned();
    let last = file_contents(10, 7);
    for file in &files {
        put_intact(&root, 1, file);
    }
    fixture
        .reference_and_leave(&[&files[0], &files[1], &files[2], &last])
        .await;
    let size = named_file(&files[0]).size_with_list();
    eventually!(fixture.file_bytes().await >= 2 * size);
    // Once this file is stored, an earlier run has considered all the others.
    put_intact(&root, 1, &last);
    eventually!(is_stored(&fixture.host, &last).await);
    assert_eq!(
        fixture.file_bytes().await,
        2 * size + named_file(&last).size_with_list()
    );
}

#[tokio::test]
async fn nothing_is_copied_while_the_subscriber_is_over_quota() {
    let file = file_contents(10, 11);
    let folder = tempfile::tempdir().unwrap();
    let metered = Arc::new(FlakyBucket::without_faults(objects(&folder).await));
    let start = hosting::Fixture::start_with_bucket(folder, config(), true, metered.clone());
    let mut fixture = start.await;
    let mut account = hosting::Account::new(1);
    let space = space(&[&key(1)], &[]);
    fixture.host_space(&mut account, &space).await;
    let mut signer = VersionSigner::new(key(1), &space);
    let version = version_with_file(&mut signer, &ChunkList::from_file(&file).unwrap());
    fixture
        .host
        .front
        .join_as_source(2, space.id(), key(1).did())
        .await;
    fixture.host.front.push(2, &version).await;
    fixture.host.front.next_stored(2).await;
    fixture.host.front.disconnect(2).await;
    fixture.host.wait_for_open_spaces(0).await;

    fixture.set_quota(&account, Some(1)).await;
    put_intact(fixture.host.folder.path(), 1, &file);
    metered.take_counts();
    // A run that considers the file lists the bucket once.
    let mut runs = 0;
    eventually!({
        runs += metered.take_counts().lists;
        runs >= 5
    });
    assert!(!is_stored(&fixture.host, &file).await);
    fixture.set_quota(&account, None).await;
    eventually!(is_stored(&fixture.host, &file).await);
}

#[tokio::test]
async fn peers_cause_no_listings() {
    let file = file_contents(10, 8);
    let folder = tempfile::tempdir().unwrap();
    let provider = FlakyBucket::without_faults(objects(&folder).await);
    let config = WorkerConfig {
        pull_interval: Some(Duration::from_secs(3_600)),
        ..config()
    };
    let mut fixture = Fixture::start_with_bucket(folder, config, provider.clone(), &[]).await;
    let named = named_file(&file);
    let id = RequestId::from(7);
    for number in 0..30 {
        fixture.reference(&format!("r{number}"), &[named]).await;
        fixture.host.front.next_stored(1).await;
        let want = |out: &mut Vec<u8>| write_want_file(out, id, &named.id, &PartSelection::List);
        fixture.host.front.send_sync(1, want).await;
        fixture.reply(1).await;
    }
    // Starting the worker and opening the space may list the bucket.
    let lists = provider.take_counts().lists;
    assert!(lists < 10, "{lists}");
}

#[tokio::test]
async fn a_restore_copies_files_even_if_the_bucket_is_not_polled() {
    let file = file_contents(10, 9);
    let config = || WorkerConfig {
        pull_interval: None,
        ..config()
    };
    let mut fixture = Fixture::start(config(), &[]).await;
    put_intact(fixture.host.folder.path(), 1, &file);
    fixture.reference_and_leave(&[&file]).await;
    let (_, store, folder) = fixture.host.stop().await;
    store.close().await;
    let id = fixture.space.id();
    let lost = LostData {
        space: fixture.space,
        versions: Vec::new(),
        superseded: (id, id),
    };
    let host = start_restoring(folder, &lost, config()).await;
    eventually!(is_stored(&host, &file).await);
}

#[tokio::test]
async fn a_new_lease_copies_files_even_if_the_bucket_is_not_polled() {
    let file = file_contents(10, 12);
    let config = || WorkerConfig {
        pull_interval: None,
        ..config()
    };
    let mut fixture = Fixture::start(config(), &[]).await;
    fixture.reference_and_leave(&[&file]).await;
    let (_, store, folder) = fixture.host.stop().await;
    store.close().await;
    put_intact(folder.path(), 1, &file);
    let fixture = Fixture::restart(folder, config(), &[]).await;
    eventually!(is_stored(&fixture.host, &file).await);
}

#[tokio::test]
async fn listings_back_off_while_no_file_is_found() {
    let file = file_contents(10, 13);
    let folder = tempfile::tempdir().unwrap();
    let provider = FlakyBucket::without_faults(objects(&folder).await);
    let mut fixture = Fixture::start_with_bucket(folder, config(), provider.clone(), &[]).await;
    fixture.reference_and_leave(&[&file]).await;
    let runs = || fixture.host.metrics.jobs.runs("copy_files", "ok");
    let before = runs();
    provider.take_counts();
    eventually!(runs() >= before + 30);
    let lists = provider.take_counts().lists;
    assert!(lists < (runs() - before) / 2, "{lists}");
    put_intact(fixture.host.folder.path(), 1, &file);
    eventually!(is_stored(&fixture.host, &file).await);
}

#[test]
#[ignore = "slow: ./test core"]
fn a_copy_survives_a_crash_at_any_bucket_request() {
    let file = file_contents(10, 10);
    for steps in 0.. {
        // Shutting down the runtime simulates a crash.
        let runtime = Runtime::new().unwrap();
        let (folder, is_killed) = runtime.block_on(async {
            let unshared = WorkerConfig {
                pull_interval: None,
                ..config()
            };
            let mut fixture = Fixture::start(unshared, &[]).await;
            fixture.reference_and_leave(&[&file]).await;
            let (_, store, folder) = fixture.host.stop().await;
            store.close().await;
            put_intact(folder.path(), 1, &file);
            let provider = FlakyBucket::without_faults(objects(&folder).await);
            provider.hang_after(steps, true);
            let objects = Arc::new(provider.clone());
            let host = TestWorker::start_with_bucket(folder, config(), "db", objects).await;
            let is_killed = tokio::select! {
                () = provider.until_hung() => true,
                () = async { eventually!(is_stored(&host, &file).await) } => false,
            };
            (host.folder, is_killed)
        });
        runtime.shutdown_timeout(Duration::from_secs(60));
        Runtime::new().unwrap().block_on(async {
            let mut fixture = Fixture::restart(folder, config(), &[]).await;
            eventually!(is_stored(&fixture.host, &file).await);
            assert_eq!(fixture.in_bucket().0.len(), 4, "after {steps} requests");
            assert!(fixture.serves(2, &file).await);
        });
        if !is_killed {
            return assert!(steps >= 4, "{steps}");
        }
    }
}
