//! File uploads and downloads under faults and crashes.

mod download_memory;
mod other_writers;
mod upload_memory;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::repair::world::run_sql;
use crate::support::file_source::{FileSource, file_contents, named_file, version_with_files};
use crate::support::{TestWorker, files, objects};
use minca_record::constitution::Constitution;
use minca_record::files::{CHUNK_SIZE, FileId, FileRef};
use minca_record::hash::sha256;
use minca_record::json::Object;
use minca_sync::message::{Message, Part, PartSelection, RequestId, write_want_file};
use serde_json::Value;
use testkit::eventually;
use testkit::flaky_bucket::{FlakyBucket, SeedGuard};
use testkit::signer::{Draft, VersionSigner, key, space, version_id};
use tokio::runtime::Runtime;
use worker::WorkerConfig;

/// Bytes of a part.
const PART: usize = 20 * CHUNK_SIZE as usize;

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        ..WorkerConfig::default()
    }
}

fn config_with_spool() -> WorkerConfig {
    WorkerConfig {
        spool_folder: Some(std::env::temp_dir()),
        // The tests must also pass on a machine whose disk is nearly full.
        spool_free_percent: 0,
        ..config()
    }
}

/// A worker with a fault-injecting bucket, and a device that supplies files.
struct Fixture {
    host: TestWorker,
    provider: FlakyBucket<dyn bucket::ObjectBackend>,
    space: Constitution,
    signer: VersionSigner,
    source: FileSource,
}

impl Fixture {
    async fn start(config: WorkerConfig, files: &[Vec<u8>]) -> Fixture {
        Fixture::restart(tempfile::tempdir().unwrap(), config, files).await
    }

    /// Restarts on an earlier worker's `folder`.
    async fn restart(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        files: &[Vec<u8>],
    ) -> Fixture {
        let provider = FlakyBucket::without_faults(objects(&folder).await);
        Fixture::start_with_bucket(folder, config, provider, files).await
    }

    async fn start_with_bucket(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        provider: FlakyBucket<dyn bucket::ObjectBackend>,
        files: &[Vec<u8>],
    ) -> Fixture {
        let objects = Arc::new(provider.clone());
        let mut host = TestWorker::start_with_bucket(folder, config, "db", objects).await;
        let space = space(&[&key(1)], &[]);
        host.host_space(&space).await;
        host.front.join(1, space.id(), key(1).did()).await;
        Fixture {
            host,
            provider,
            signer: VersionSigner::new(key(1), &space),
            space,
            source: FileSource::new(files),
        }
    }

    /// Pushes a version that references files.
    async fn reference(&mut self, record: &str, files: &[FileRef]) -> Object {
        let version = version_with_files(&mut self.signer, &Draft::first(record, "one"), files);
        self.host.front.push(1, &version).await;
        version
    }

    /// Pushes a version and serves file requests until it is stored.
    async fn write(&mut self, draft: &Draft<'_>) {
        let version = self.signer.write(draft);
        self.host.front.push(1, &version).await;
        let id = version_id(&version);
        let is_done = async |source: &FileSource| source.stored.contains(&id);
        self.source
            .serve_until(&mut self.host.front, 1, is_done)
            .await;
    }

    /// Serves file requests until the host has all of `files`.
    async fn wait_until_stored(&mut self, files: &[FileRef]) {
        let store = Arc::clone(&self.host.store);
        let space = self.space.id();
        let is_done = async |_: &FileSource| {
            for file in files {
                if store.stored_file(&space, &file.id).await.unwrap().is_none() {
                    return false;
                }
            }
            true
        };
        self.source
            .serve_until(&mut self.host.front, 1, is_done)
            .await;
    }

    /// The number of chunks in the file's recorded parts.
    async fn recorded_chunks(&self, file: &[u8]) -> usize {
        let store = &self.host.store;
        let space = self.space.id();
        let upload = store.file_upload(&space, &named_file(file)).await.unwrap();
        let parts = upload.map(|upload| upload.parts);
        let parts = parts.unwrap_or_default().into_keys();
        let chunks_in_part = |part: u32| {
            let bytes = (file.len() - part as usize * PART).min(PART);
            bytes.div_ceil(CHUNK_SIZE as usize)
        };
        parts.map(chunks_in_part).sum()
    }

    /// Restarts the worker, which then looks for dropped files, and waits for their deletion.
    async fn collect_garbage(self) -> Fixture {
        let (_, store, folder) = self.host.stop().await;
        store.close().await;
        let host = TestWorker::restart(folder, config(), "db").await;
        eventually!(host.metrics.jobs.runs("delete_files", "ok") > 0);
        Fixture { host, ..self }
    }

    fn is_in_bucket(&self, contents: &[u8]) -> bool {
        let (objects, _) = self.in_bucket();
        let has_contents = |path| std::fs::read(path).is_ok_and(|bytes| bytes == contents);
        objects.iter().any(has_contents)
    }

    /// The bucket's file objects, and the number of objects of unfinished uploads.
    fn in_bucket(&self) -> (Vec<PathBuf>, usize) {
        let bucket = self.host.folder.path().join("bucket");
        let (file_objects, others): (Vec<PathBuf>, Vec<PathBuf>) = files(bucket.clone())
            .into_iter()
            .partition(|path| path.starts_with(bucket.join("files")));
        let is_upload = |path: &&PathBuf| path.to_string_lossy().contains("_uploads");
        (file_objects, others.iter().filter(is_upload).count())
    }

    /// Connects another device and requests parts of a file.
    async fn request(&mut self, connection: u64, file: &FileId, parts: &PartSelection) {
        let front = &mut self.host.front;
        let device = key(connection).did();
        front.join(connection, self.space.id(), device).await;
        let want = |out: &mut Vec<u8>| write_want_file(out, RequestId::from(7), file, parts);
        front.send_sync(connection, want).await;
    }

    /// The bytes of the reply, and the parts reported missing.
    async fn reply(&mut self, connection: u64) -> (Vec<u8>, Vec<Part>) {
        let mut received = Vec::new();
        loop {
            match self.host.front.next_sync(connection).await {
                Message::File(piece) => received.extend(piece.bytes),
                Message::FileDone(done) => return (received, done.missing),
                _ => {}
            }
        }
    }

    /// Whether another device can download the whole file.
    async fn serves(&mut self, connection: u64, file: &[u8]) -> bool {
        let last = u32::try_from(file.len().div_ceil(CHUNK_SIZE as usize) - 1).unwrap();
        let id = named_file(file).id;
        self.request(connection, &id, &PartSelection::Chunks(0..=last))
            .await;
        let mut all = Vec::new();
        loop {
            let (received, missing) = self.reply(connection).await;
            all.extend_from_slice(&received);
            let Some(Part::Chunk(next)) = missing.first().filter(|_| !received.is_empty()) else {
                return all == file && missing.is_empty();
            };
            let rest = PartSelection::Chunks(*next..=last);
            let want = |out: &mut Vec<u8>| write_want_file(out, RequestId::from(7), &id, &rest);
            self.host.front.send_sync(connection, want).await;
        }
    }
}

/// A crash after `steps` store writes or bucket requests. The interrupted one may take effect.
#[derive(Clone, Copy, Debug)]
struct CrashPoint {
    target: CrashTarget,
    steps: usize,
    takes_effect: bool,
}

/// The dependency whose requests count as the steps before a crash.
#[derive(Clone, Copy, Debug, PartialEq)]
enum CrashTarget {
    Store,
    Bucket,
}

/// Kills a worker at each step of an upload and checks recovery. Returns the number of steps.
fn crash_at_each_step(file: &[u8], target: CrashTarget) -> usize {
    for steps in 0.. {
        for takes_effect in [false, true] {
            let crash = CrashPoint {
                target,
                steps,
                takes_effect,
            };
            // Shutting down the runtime simulates a crash.
            let runtime = Runtime::new().unwrap();
            let (folder, is_killed) = runtime.block_on(run_until_crash(file, crash));
            runtime.shutdown_timeout(Duration::from_secs(60));
            Runtime::new()
                .unwrap()
                .block_on(check_recovery(folder, file, crash));
            // If the last step takes effect, completion may be observed before the crash.
            if !is_killed && !takes_effect {
                return steps;
            }
        }
    }
    0
}

/// Uploads a file until the crash. Returns false if the upload finished first.
async fn run_until_crash(file: &[u8], crash: CrashPoint) -> (tempfile::TempDir, bool) {
    let mut fixture = Fixture::start(config_with_spool(), &[file.to_vec()]).await;
    let store = Arc::clone(&fixture.host.store);
    let provider = fixture.provider.clone();
    if crash.target == CrashTarget::Store {
        let last = &store.middleware.last_takes_effect;
        last.store(crash.takes_effect, Ordering::SeqCst);
        store
            .middleware
            .steps_left
            .store(crash.steps, Ordering::SeqCst);
    } else {
        provider.hang_after(crash.steps, crash.takes_effect)
    }
    let names = [named_file(file)];
    fixture.reference("a", &names).await;
    let is_killed = tokio::select! {
        () = store.middleware.killed.notified() => true,
        () = provider.until_hung() => true,
        () = fixture.wait_until_stored(&names) => false,
    };
    (fixture.host.folder, is_killed)
}

/// Checks that a restarted host finishes the upload and leaves no extra objects.
async fn check_recovery(folder: tempfile::TempDir, file: &[u8], crash: CrashPoint) {
    let mut fixture = Fixture::restart(folder, config_with_spool(), &[file.to_vec()]).await;
    let recorded = fixture.recorded_chunks(file).await;
    let store = Arc::clone(&fixture.host.store);
    let stored_file = store
        .stored_file(&fixture.space.id(), &named_file(file).id)
        .await;
    let all = file.len().div_ceil(CHUNK_SIZE as usize);
    let missing = match stored_file.unwrap() {
        Some(_) => 0,
        None => all - recorded,
    };
    // The device resends its unacknowledged version.
    fixture.reference("a", &[named_file(file)]).await;
    fixture.wait_until_stored(&[named_file(file)]).await;
    assert_eq!(fixture.source.chunks, missing, "{crash:?}");
    let (in_bucket, uploads) = fixture.in_bucket();
    assert_eq!(in_bucket.len(), 2, "{crash:?}: {in_bucket:?}");
    assert!(fixture.serves(2, file).await, "{crash:?}");
    // Only an upload that was killed before its first part may be abandoned.
    assert!(
        uploads <= usize::from(missing == all),
        "{crash:?}: {uploads}"
    );
}

#[test]
#[ignore = "slow"]
fn a_small_upload_survives_a_crash_at_any_step() {
    let file = file_contents(300_000, 1);
    assert!(crash_at_each_step(&file, CrashTarget::Store) >= 3);
    assert!(crash_at_each_step(&file, CrashTarget::Bucket) >= 3);
}

#[test]
#[ignore = "slow"]
fn a_multipart_upload_survives_a_crash_at_any_store_write() {
    assert!(crash_at_each_step(&file_contents(PART + 1, 2), CrashTarget::Store) >= 6);
}

#[test]
#[ignore = "slow"]
fn a_multipart_upload_survives_a_crash_at_any_bucket_request() {
    assert!(crash_at_each_step(&file_contents(PART + 1, 3), CrashTarget::Bucket) >= 6);
}

/// The request of a `files.wantFile` case in sync.json.
fn parse_request(message: &Value) -> (FileId, PartSelection) {
    let file = FileId::parse(message["hash"].as_str().unwrap()).unwrap();
    // One case gives its numbers as raw JSON.
    let text = message["chunks"]["$json"].as_str();
    let chunks = text.map(|text| serde_json::from_str(text).unwrap());
    let chunks: Value = chunks.unwrap_or_else(|| message["chunks"].clone());
    let chunk = |position: usize| chunks[position].as_f64().map(|index| index as u32);
    let parts = match chunk(0).zip(chunk(1)) {
        Some((first, last)) => PartSelection::Chunks(first..=last),
        None => PartSelection::List,
    };
    (file, parts)
}

#[tokio::test]
async fn want_file_replies_match_the_vectors() {
    let vectors = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/data/vectors/sync.json"
    );
    let vectors: Value = serde_json::from_slice(&std::fs::read(vectors).unwrap()).unwrap();
    let vectors = &vectors["files"];
    let raw = (0..).flat_map(|i| sha256(format!("raw|{i}").as_bytes()));
    let raw: Vec<u8> = raw.take(300_000).collect();
    assert_eq!(named_file(&raw).id.to_string(), vectors["raw"]["id"]);
    let mut fixture = Fixture::start(config(), std::slice::from_ref(&raw)).await;
    fixture.reference("raw", &[named_file(&raw)]).await;
    fixture.wait_until_stored(&[named_file(&raw)]).await;
    let cases = vectors["wantFile"].as_array().unwrap().iter();
    let answered = cases.filter(|case| case["does"] == "answer");
    let answered: Vec<&Value> = answered.collect();
    assert_eq!(answered.len(), 10);
    for (connection, case) in (2..).zip(answered) {
        let (file, parts) = parse_request(&case["message"]);
        fixture.request(connection, &file, &parts).await;
        let (received, missing) = fixture.reply(connection).await;
        let part = |part: &Part| match part {
            Part::Chunk(index) => Value::from(*index),
            Part::List => "list".into(),
        };
        let reported: Vec<Value> = missing.iter().map(part).collect();
        assert_eq!(Value::from(reported), case["missing"], "{}", case["name"]);
        let is_all_missing = parts.parts().count() == missing.len();
        assert_eq!(received.is_empty(), is_all_missing, "{}", case["name"]);
    }
}

#[tokio::test]
async fn metrics_report_the_count_and_age_of_waiting_files() {
    let config = WorkerConfig {
        flush_after: Duration::from_millis(20),
        ..config()
    };
    let files = [vec![1; 1_000], vec![2; 1_000]];
    let mut fixture = Fixture::start(config, &files).await;
    let metrics = fixture.host.metrics.clone();
    let count = &metrics.pending_files;
    let oldest = &metrics.oldest_pending_file;
    let files = files.map(|file| named_file(&file));
    fixture.reference("one", &files).await;
    while count.get() != 2 || oldest.get() == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    fixture.wait_until_stored(&files).await;
    while count.get() > 0 || oldest.get() > 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(fixture.host.stop().await.0);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_bucket_outage_blocks_no_versions_and_uploads_stay_within_budget() {
    let all: Vec<Vec<u8>> = (0..20).map(|seed| file_contents(1 << 20, seed)).collect();
    let names: Vec<FileRef> = all.iter().map(|file| named_file(file)).collect();
    let config = WorkerConfig {
        file_memory: 4 << 20,
        ..config()
    };
    let mut fixture = Fixture::start(config, &all).await;
    fixture.provider.fail_one_in(1);
    fixture.provider.enable_faults();
    fixture.reference("a", &names[..10]).await;
    fixture.reference("b", &names[10..]).await;
    // This payer's first part, and its share of the half that is open to further parts.
    let max = 2 << 20;
    let is_full = async |source: &FileSource| source.bytes == max;
    let front = &mut fixture.host.front;
    fixture.source.serve_until(front, 1, is_full).await;
    for record in ["c", "d", "e"] {
        fixture.write(&Draft::first(record, "one")).await;
    }
    assert_eq!(fixture.source.bytes, max, "uploads stay within the budget");
    fixture.provider.disable_faults();
    fixture.wait_until_stored(&names).await;
    assert_eq!(fixture.source.bytes, 20 << 20, "no chunk was fetched twice");
}

#[tokio::test]
#[ignore = "slow"]
async fn uploads_complete_despite_bucket_faults() {
    for (seed, config) in [(0, config()), (1, config()), (1, config_with_spool())] {
        let _seed_guard = SeedGuard(seed);
        let all: Vec<Vec<u8>> = (1..5)
            .map(|nth| file_contents(nth * PART / 3, nth as u8))
            .collect();
        let names: Vec<FileRef> = all.iter().map(|file| named_file(file)).collect();
        let folder = tempfile::tempdir().unwrap();
        let provider = FlakyBucket::new(objects(&folder).await, seed);
        let mut fixture = Fixture::start_with_bucket(folder, config, provider, &all).await;
        fixture.reference("a", &names).await;
        fixture.wait_until_stored(&names).await;
        fixture.provider.disable_faults();
        for (connection, file) in (2..).zip(&all) {
            assert!(fixture.serves(connection, file).await, "{}", file.len());
        }
        assert_eq!(fixture.in_bucket().0.len(), 2 * all.len());
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_upload_that_the_bucket_lost_is_restarted() {
    let file = file_contents(3 * PART, 4);
    let mut fixture = Fixture::start(config(), std::slice::from_ref(&file)).await;
    fixture.reference("a", &[named_file(&file)]).await;
    let store = Arc::clone(&fixture.host.store);
    let space = fixture.space.id();
    let has_started = async |_: &FileSource| {
        let upload = store.file_upload(&space, &named_file(&file)).await.unwrap();
        upload.is_some_and(|upload| !upload.parts.is_empty())
    };
    let front = &mut fixture.host.front;
    fixture.source.serve_until(front, 1, has_started).await;
    let uploads = fixture.host.folder.path().join("bucket/_uploads.tmp");
    for upload in files(uploads) {
        std::fs::remove_file(upload).unwrap();
    }
    fixture.wait_until_stored(&[named_file(&file)]).await;
    assert!(fixture.serves(2, &file).await);
    assert_eq!(fixture.in_bucket().0.len(), 2);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_repeatedly_interrupted_download_resumes() {
    let file = file_contents(PART + 1, 5);
    let mut fixture = Fixture::start(config(), std::slice::from_ref(&file)).await;
    fixture.reference("a", &[named_file(&file)]).await;
    fixture.wait_until_stored(&[named_file(&file)]).await;
    // Each response delivers half of the remainder. Four exceeds the limit on attempts.
    fixture.provider.interrupt_reads(4);
    assert!(fixture.serves(2, &file).await);
}

#[tokio::test]
async fn identical_files_are_not_shared_between_spaces() {
    let file = file_contents(300_000, 6);
    let mut fixture = Fixture::start(config(), std::slice::from_ref(&file)).await;
    fixture.reference("a", &[named_file(&file)]).await;
    fixture.wait_until_stored(&[named_file(&file)]).await;

    let other = space(&[&key(3)], &[]);
    let host = &mut fixture.host;
    let mut signer = VersionSigner::new(key(3), &other);
    host.host_space(&other).await;
    host.front.join(3, other.id(), key(3).did()).await;
    let version = version_with_files(&mut signer, &Draft::first("a", "one"), &[named_file(&file)]);
    host.front.push(3, &version).await;
    let mut source = FileSource::new(std::slice::from_ref(&file));
    let store = Arc::clone(&host.store);
    let space = other.id();
    let is_stored = async |_: &FileSource| {
        let stored_file = store.stored_file(&space, &named_file(&file).id).await;
        stored_file.unwrap().is_some()
    };
    source.serve_until(&mut host.front, 3, is_stored).await;
    assert_eq!(source.chunks, 2, "each space fetches its own copy");
    assert_eq!(fixture.in_bucket().0.len(), 4);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn files_at_chunk_and_part_boundaries_round_trip() {
    let chunk = CHUNK_SIZE as usize;
    let sizes = [1, 17, chunk - 1, chunk, chunk + 1, PART - 1, PART, PART + 1];
    let all = sizes.map(|size| file_contents(size, 7));
    let mut fixture = Fixture::start(config(), &all).await;
    let names = all.each_ref().map(|file| named_file(file));
    fixture.reference("a", &names).await;
    fixture.wait_until_stored(&names).await;
    for (connection, file) in (2..).zip(&all) {
        assert!(fixture.serves(connection, file).await, "{}", file.len());
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_file_dropped_during_upload_completes_when_referenced_again() {
    let file = file_contents(3 * PART, 8);
    let names = [named_file(&file)];
    let mut fixture = Fixture::start(config(), std::slice::from_ref(&file)).await;
    let first = fixture.reference("a", &names).await;
    let store = Arc::clone(&fixture.host.store);
    let space = fixture.space.id();
    let has_started = async |_: &FileSource| {
        let upload = store.file_upload(&space, &names[0]).await.unwrap();
        upload.is_some_and(|upload| !upload.parts.is_empty())
    };
    let front = &mut fixture.host.front;
    fixture.source.serve_until(front, 1, has_started).await;
    fixture.write(&Draft::after(&first, Some("two"))).await;
    let pending = store.files_to_fetch(&space, None, 9).await.unwrap();
    assert!(pending.files.is_empty());

    fixture.reference("b", &names).await;
    fixture.wait_until_stored(&names).await;
    assert!(fixture.serves(2, &file).await);
    let (in_bucket, uploads) = fixture.in_bucket();
    assert_eq!((in_bucket.len(), uploads), (2, 0));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_file_dropped_during_download_looks_like_an_unknown_file() {
    let file = file_contents(2 * PART, 9);
    let id = named_file(&file).id;
    let all = PartSelection::Chunks(0..=39);
    let mut fixture = Fixture::start(config(), std::slice::from_ref(&file)).await;
    let first = fixture.reference("a", &[named_file(&file)]).await;
    fixture.wait_until_stored(&[named_file(&file)]).await;
    fixture.request(2, &id, &all).await;
    fixture.write(&Draft::after(&first, Some("two"))).await;
    let (received, missing) = fixture.reply(2).await;
    assert!(file.starts_with(&received));
    assert_eq!(received.len() / CHUNK_SIZE as usize + missing.len(), 40);

    fixture.request(3, &id, &all).await;
    let dropped = fixture.reply(3).await;
    let unknown = named_file(&file_contents(2 * PART, 10)).id;
    fixture.request(4, &unknown, &all).await;
    assert_eq!(fixture.reply(4).await, dropped);
    assert_eq!((dropped.0.len(), dropped.1.len()), (0, 40));
}

#[tokio::test]
async fn dropped_files_are_deleted_in_the_background() {
    let file = file_contents(300_000, 11);
    let config = WorkerConfig {
        // Garbage collection scans continuously.
        compact_after: Duration::ZERO,
        ..config()
    };
    let mut fixture = Fixture::start(config, std::slice::from_ref(&file)).await;
    let first = fixture.reference("a", &[named_file(&file)]).await;
    fixture.wait_until_stored(&[named_file(&file)]).await;
    assert_eq!(fixture.in_bucket().0.len(), 2);
    fixture.write(&Draft::after(&first, Some("two"))).await;
    eventually!(fixture.in_bucket().0.is_empty());
}

#[tokio::test]
async fn a_dropped_file_is_kept_until_its_delay_has_passed() {
    let contents = [file_contents(1_000, 1), file_contents(1_000, 2)];
    let [old, recent] = [&contents[0], &contents[1]].map(|file| named_file(file));
    let mut fixture = Fixture::start(config(), &contents).await;
    let first = fixture.reference("a", &[old]).await;
    let second = fixture.reference("b", &[recent]).await;
    fixture.wait_until_stored(&[old, recent]).await;
    fixture.write(&Draft::after(&first, Some("two"))).await;
    let backdate = "UPDATE files SET since = 1 WHERE ref_count = 0;
        UPDATE spaces SET files_to_delete_since = 1";
    run_sql(fixture.host.folder.path(), backdate).await;
    fixture.write(&Draft::after(&second, Some("two"))).await;

    let fixture = fixture.collect_garbage().await;
    assert!(!fixture.is_in_bucket(&contents[0]));
    assert!(fixture.is_in_bucket(&contents[1]));
}

#[tokio::test]
async fn a_file_in_use_is_kept_although_its_reference_count_is_zero() {
    let contents = [file_contents(1_000, 1)];
    let file = named_file(&contents[0]);
    let mut fixture = Fixture::start(config(), &contents).await;
    fixture.reference("a", &[file]).await;
    fixture.wait_until_stored(&[file]).await;
    let damage = "UPDATE files SET ref_count = 0, stage = 3, since = 1;
        UPDATE spaces SET files_to_delete_since = 1";
    run_sql(fixture.host.folder.path(), damage).await;

    let fixture = fixture.collect_garbage().await;
    assert!(fixture.is_in_bucket(&contents[0]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_or_missing_file_is_fetched_again_from_a_connected_device() {
    let config = WorkerConfig {
        scrub_interval: Duration::ZERO,
        compact_after: Duration::ZERO,
        ..config()
    };
    let contents = [file_contents(1_000, 1)];
    let file = named_file(&contents[0]);
    let mut fixture = Fixture::start(config, &contents).await;
    fixture.reference("a", &[file]).await;
    for is_missing in [false, true] {
        fixture.wait_until_stored(&[file]).await;
        let mut objects = files(fixture.host.folder.path().join("bucket")).into_iter();
        let object =
            objects.find(|path| std::fs::read(path).is_ok_and(|bytes| bytes == contents[0]));
        if is_missing {
            std::fs::remove_file(object.unwrap()).unwrap()
        } else {
            std::fs::write(object.unwrap(), [0; 1_000]).unwrap()
        }
        let chunks = fixture.source.chunks;
        let is_done = async |source: &FileSource| source.chunks > chunks;
        let front = &mut fixture.host.front;
        fixture.source.serve_until(front, 1, is_done).await;
    }
}
