//! Files on their way to the bucket and out of it, whatever fails and wherever a worker is
//! killed.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::giver::{Giver, named, naming, stored};
use crate::support::{Running, files, objects};
use minca_record::constitution::Constitution;
use minca_record::files::{CHUNK, FileId, NamedFile};
use minca_record::hash::sha256;
use minca_record::json::Object;
use minca_sync::message::{Asked, Message, Part, RequestId, write_want_file};
use serde_json::Value;
use store::Store;
use testkit::bad_vendor::{BadVendor, Told};
use testkit::eventually;
use testkit::pen::{Draft, Pen, id_of, key, space};
use tokio::runtime::Runtime;
use worker::WorkerConfig;

/// Bytes of a part.
const PART: usize = 20 * CHUNK as usize;

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        ..WorkerConfig::default()
    }
}

/// A worker over a bucket that does as it is told, and a device that brings files there.
struct Adding {
    host: Running,
    vendor: BadVendor<dyn bucket::Objects>,
    space: Constitution,
    pen: Pen,
    giver: Giver,
}

impl Adding {
    async fn start(config: WorkerConfig, files: &[Vec<u8>]) -> Adding {
        Adding::start_again(tempfile::tempdir().unwrap(), config, files).await
    }

    /// On what an earlier worker left in `folder`.
    async fn start_again(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        files: &[Vec<u8>],
    ) -> Adding {
        let vendor = BadVendor::without_faults(objects(&folder).await);
        Adding::start_through(folder, config, vendor, files).await
    }

    async fn start_through(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        vendor: BadVendor<dyn bucket::Objects>,
        files: &[Vec<u8>],
    ) -> Adding {
        let objects = Arc::new(vendor.clone());
        let mut host = Running::start_through(folder, config, "db", objects).await;
        let space = space(&[&key(1)], &[]);
        host.carry(&space).await;
        host.front.join(1, space.id(), key(1).did()).await;
        Adding {
            host,
            vendor,
            pen: Pen::new(key(1), &space),
            space,
            giver: Giver::has(files),
        }
    }

    /// Pushes a version that names files.
    async fn name(&mut self, record: &str, files: &[NamedFile]) -> Object {
        let version = naming(&mut self.pen, &Draft::first(record, "one"), files);
        self.host.front.push(1, &version).await;
        version
    }

    /// Pushes a version and waits until it is stored, giving files meanwhile.
    async fn write(&mut self, draft: &Draft<'_>) {
        let version = self.pen.write(draft);
        self.host.front.push(1, &version).await;
        let id = id_of(&version);
        let is_done = async |giver: &Giver| giver.stored.contains(&id);
        self.giver
            .give_until(&mut self.host.front, 1, is_done)
            .await;
    }

    /// Gives files until the host has all of these.
    async fn until_kept(&mut self, files: &[NamedFile]) {
        let (store, space) = (Arc::clone(&self.host.store), self.space.id());
        let is_done = async |_: &Giver| {
            for file in files {
                if store.kept_file(&space, &file.id).await.unwrap().is_none() {
                    return false;
                }
            }
            true
        };
        self.giver
            .give_until(&mut self.host.front, 1, is_done)
            .await;
    }

    /// Chunks of a file in parts that the store knows to be in the bucket.
    async fn chunks_noted(&self, file: &[u8]) -> usize {
        let (store, space) = (&self.host.store, self.space.id());
        let upload = store.file_upload(&space, &named(file)).await.unwrap();
        let parts = upload.map(|upload| upload.parts);
        let parts = parts.unwrap_or_default().into_keys();
        let chunks_of = |part: u32| {
            let bytes = (file.len() - part as usize * PART).min(PART);
            bytes.div_ceil(CHUNK as usize)
        };
        parts.map(chunks_of).sum()
    }

    /// What the bucket has of files, and of uploads that nobody ended.
    fn in_bucket(&self) -> (Vec<PathBuf>, usize) {
        let bucket = self.host.folder.path().join("bucket");
        let (of_files, others): (Vec<PathBuf>, Vec<PathBuf>) = files(bucket.clone())
            .into_iter()
            .partition(|path| path.starts_with(bucket.join("files")));
        let is_upload = |path: &&PathBuf| path.to_string_lossy().contains("_uploads");
        (of_files, others.iter().filter(is_upload).count())
    }

    /// Has another device ask for parts of a file, on a connection of its own.
    async fn ask(&mut self, connection: u64, file: &FileId, asked: &Asked) {
        let front = &mut self.host.front;
        let device = key(connection).did();
        front.join(connection, self.space.id(), device).await;
        let want = |out: &mut Vec<u8>| write_want_file(out, RequestId::from(7), file, asked);
        front.say_sync(connection, want).await;
    }

    /// What comes of that: bytes, and the host's word on what is missing.
    async fn answer(&mut self, connection: u64) -> (Vec<u8>, Vec<Part>) {
        let mut came = Vec::new();
        loop {
            match self.host.front.next_sync(connection).await {
                Message::File(piece) => came.extend(piece.bytes),
                Message::FileDone(done) => return (came, done.missing),
                _ => {}
            }
        }
    }

    /// Whether another device gets all of a file.
    async fn gives(&mut self, connection: u64, file: &[u8]) -> bool {
        let last = u32::try_from(file.len().div_ceil(CHUNK as usize) - 1).unwrap();
        let id = named(file).id;
        self.ask(connection, &id, &Asked::Chunks(0..=last)).await;
        let mut all = Vec::new();
        loop {
            let (came, missing) = self.answer(connection).await;
            all.extend_from_slice(&came);
            let Some(Part::Chunk(next)) = missing.first().filter(|_| !came.is_empty()) else {
                return all == file && missing.is_empty();
            };
            let rest = Asked::Chunks(*next..=last);
            let want = |out: &mut Vec<u8>| write_want_file(out, RequestId::from(7), &id, &rest);
            self.host.front.say_sync(connection, want).await;
        }
    }
}

/// Where a worker is killed: after so many steps that write to the store, or requests to the
/// bucket; the next one `takes_effect` or not.
#[derive(Clone, Copy, Debug)]
struct Kill {
    at_store: bool,
    steps: usize,
    takes_effect: bool,
}

/// Kills a worker at each step of taking in a file, and has the next one go on. Gives how many
/// steps there are.
fn killed_at_each_step(file: &[u8], at_store: bool) -> usize {
    for steps in 0.. {
        for takes_effect in [false, true] {
            let kill = Kill {
                at_store,
                steps,
                takes_effect,
            };
            // Ends everything that runs, wherever it is.
            let until_killed = Runtime::new().unwrap();
            let (folder, is_killed) = until_killed.block_on(begun_until(file, kill));
            until_killed.shutdown_timeout(Duration::from_secs(60));
            Runtime::new()
                .unwrap()
                .block_on(gone_on(folder, file, kill));
            // A last step that takes effect may be seen before the kill is.
            if !is_killed && !takes_effect {
                return steps;
            }
        }
    }
    0
}

/// Has a host take in a file until it is killed; false where it was done before.
async fn begun_until(file: &[u8], kill: Kill) -> (tempfile::TempDir, bool) {
    let mut adding = Adding::start(config(), &[file.to_vec()]).await;
    let (store, vendor) = (Arc::clone(&adding.host.store), adding.vendor.clone());
    match kill.at_store {
        true => {
            let last = &store.around.last_takes_effect;
            last.store(kill.takes_effect, Ordering::SeqCst);
            store.around.steps_left.store(kill.steps, Ordering::SeqCst);
        }
        false => vendor.fall_silent_after(kill.steps, kill.takes_effect),
    }
    let names = [named(file)];
    adding.name("a", &names).await;
    let is_killed = tokio::select! {
        () = store.around.killed.notified() => true,
        () = vendor.is_silent() => true,
        () = adding.until_kept(&names) => false,
    };
    (adding.host.folder, is_killed)
}

/// The next host goes on with the file, and ends with it and nothing else.
async fn gone_on(folder: tempfile::TempDir, file: &[u8], kill: Kill) {
    let mut adding = Adding::start_again(folder, config(), &[file.to_vec()]).await;
    let noted = adding.chunks_noted(file).await;
    let store = Arc::clone(&adding.host.store);
    let kept = store.kept_file(&adding.space.id(), &named(file).id).await;
    let all = file.len().div_ceil(CHUNK as usize);
    let lacking = match kept.unwrap() {
        Some(_) => 0,
        None => all - noted,
    };
    // As a device does that hasn't heard that it is stored.
    adding.name("a", &[named(file)]).await;
    adding.until_kept(&[named(file)]).await;
    assert_eq!(adding.giver.chunks, lacking, "{kill:?}");
    let (in_bucket, uploads) = adding.in_bucket();
    assert_eq!(in_bucket.len(), 2, "{kill:?}: {in_bucket:?}");
    assert!(adding.gives(2, file).await, "{kill:?}");
    // Only an upload that was killed before its first part may be abandoned.
    assert!(
        uploads <= usize::from(lacking == all),
        "{kill:?}: {uploads}"
    );
}

#[test]
fn a_small_file_is_whole_wherever_a_worker_is_killed() {
    let file = stored(300_000, 1);
    assert!(killed_at_each_step(&file, true) >= 3);
    assert!(killed_at_each_step(&file, false) >= 3);
}

#[test]
fn a_file_in_parts_is_whole_wherever_a_worker_is_killed_in_its_store() {
    assert!(killed_at_each_step(&stored(PART + 1, 2), true) >= 6);
}

#[test]
fn a_file_in_parts_is_whole_wherever_a_worker_is_killed_in_its_bucket() {
    assert!(killed_at_each_step(&stored(PART + 1, 3), false) >= 6);
}

/// What a case of `files.wantFile` in sync.json asks for.
fn asked_in(message: &Value) -> (FileId, Asked) {
    let file = FileId::parse(message["hash"].as_str().unwrap()).unwrap();
    // One writes its numbers in another way.
    let text = message["chunks"]["$json"].as_str();
    let chunks = text.map(|text| serde_json::from_str(text).unwrap());
    let chunks: Value = chunks.unwrap_or_else(|| message["chunks"].clone());
    let chunk = |at: usize| chunks[at].as_f64().map(|index| index as u32);
    let asked = match chunk(0).zip(chunk(1)) {
        Some((first, last)) => Asked::Chunks(first..=last),
        None => Asked::List,
    };
    (file, asked)
}

#[tokio::test]
async fn every_want_file_is_answered_as_the_vectors_have_it() {
    let vectors = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/vectors/sync.json");
    let vectors: Value = serde_json::from_slice(&std::fs::read(vectors).unwrap()).unwrap();
    let vectors = &vectors["files"];
    let raw = (0..).flat_map(|i| sha256(format!("raw|{i}").as_bytes()));
    let raw: Vec<u8> = raw.take(300_000).collect();
    assert_eq!(named(&raw).id.to_string(), vectors["raw"]["id"]);
    let mut adding = Adding::start(config(), std::slice::from_ref(&raw)).await;
    adding.name("raw", &[named(&raw)]).await;
    adding.until_kept(&[named(&raw)]).await;
    let cases = vectors["wantFile"].as_array().unwrap().iter();
    let answered = cases.filter(|case| case["does"] == "answer");
    let answered: Vec<&Value> = answered.collect();
    assert_eq!(answered.len(), 10);
    for (connection, case) in (2..).zip(answered) {
        let (file, asked) = asked_in(&case["message"]);
        adding.ask(connection, &file, &asked).await;
        let (came, missing) = adding.answer(connection).await;
        let part = |part: &Part| match part {
            Part::Chunk(index) => Value::from(*index),
            Part::List => "list".into(),
        };
        let told: Vec<Value> = missing.iter().map(part).collect();
        assert_eq!(Value::from(told), case["missing"], "{}", case["name"]);
        let is_all_missing = asked.parts().count() == missing.len();
        assert_eq!(came.is_empty(), is_all_missing, "{}", case["name"]);
    }
}

#[tokio::test]
async fn how_many_files_wait_and_since_when_is_told_until_they_come() {
    let config = WorkerConfig {
        flush_after: Duration::from_millis(20),
        ..config()
    };
    let files = [vec![1; 1_000], vec![2; 1_000]];
    let mut adding = Adding::start(config, &files).await;
    let metrics = adding.host.metrics.clone();
    let (count, oldest) = (&metrics.files_waiting, &metrics.oldest_waiting_file);
    let files = files.map(|file| named(&file));
    adding.name("one", &files).await;
    while count.get() != 2 || oldest.get() == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    adding.until_kept(&files).await;
    while count.get() > 0 || oldest.get() > 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(adding.host.stop().await.0);
}

#[tokio::test]
async fn while_the_bucket_is_gone_versions_go_in_and_files_stay_within_their_memory() {
    let all: Vec<Vec<u8>> = (0..20).map(|seed| stored(1 << 20, seed)).collect();
    let names: Vec<NamedFile> = all.iter().map(|file| named(file)).collect();
    let config = WorkerConfig {
        file_memory: 4 << 20,
        ..config()
    };
    let mut adding = Adding::start(config, &all).await;
    adding.vendor.fail_one_in(1);
    adding.vendor.misbehave();
    adding.name("a", &names[..10]).await;
    adding.name("b", &names[10..]).await;
    // Half of the memory is for other spaces, of which this one has a part all the same.
    let most = 3 << 20;
    let is_full = async |giver: &Giver| giver.bytes == most;
    let front = &mut adding.host.front;
    adding.giver.give_until(front, 1, is_full).await;
    for record in ["c", "d", "e"] {
        adding.write(&Draft::first(record, "one")).await;
    }
    assert_eq!(adding.giver.bytes, most, "no more than there is room for");
    adding.vendor.behave();
    adding.until_kept(&names).await;
    assert_eq!(adding.giver.bytes, 20 << 20, "nothing was asked for twice");
}

#[tokio::test]
async fn a_vendor_with_faults_has_every_file_whole_in_the_end() {
    for seed in 0..2 {
        let _told = Told(seed);
        let all: Vec<Vec<u8>> = (1..5)
            .map(|nth| stored(nth * PART / 3, nth as u8))
            .collect();
        let names: Vec<NamedFile> = all.iter().map(|file| named(file)).collect();
        let folder = tempfile::tempdir().unwrap();
        let vendor = BadVendor::new(objects(&folder).await, seed);
        let mut adding = Adding::start_through(folder, config(), vendor, &all).await;
        adding.name("a", &names).await;
        adding.until_kept(&names).await;
        adding.vendor.behave();
        for (connection, file) in (2..).zip(&all) {
            assert!(adding.gives(connection, file).await, "{}", file.len());
        }
        assert_eq!(adding.in_bucket().0.len(), 2 * all.len());
    }
}

#[tokio::test]
async fn an_upload_that_the_bucket_forgot_is_begun_anew() {
    let file = stored(3 * PART, 4);
    let mut adding = Adding::start(config(), std::slice::from_ref(&file)).await;
    adding.name("a", &[named(&file)]).await;
    let (store, space) = (Arc::clone(&adding.host.store), adding.space.id());
    let is_begun = async |_: &Giver| {
        let upload = store.file_upload(&space, &named(&file)).await.unwrap();
        upload.is_some_and(|upload| !upload.parts.is_empty())
    };
    let front = &mut adding.host.front;
    adding.giver.give_until(front, 1, is_begun).await;
    let uploads = adding.host.folder.path().join("bucket/_uploads.tmp");
    for upload in files(uploads) {
        std::fs::remove_file(upload).unwrap();
    }
    adding.until_kept(&[named(&file)]).await;
    assert!(adding.gives(2, &file).await);
    assert_eq!(adding.in_bucket().0.len(), 2);
}

#[tokio::test]
async fn a_read_that_breaks_off_again_and_again_is_gone_on_with() {
    let file = stored(PART + 1, 5);
    let mut adding = Adding::start(config(), std::slice::from_ref(&file)).await;
    adding.name("a", &[named(&file)]).await;
    adding.until_kept(&[named(&file)]).await;
    // Each brings half of what is left: one more than the tries there are without progress.
    adding.vendor.break_off(4);
    assert!(adding.gives(2, &file).await);
}

#[tokio::test]
async fn two_spaces_with_one_file_have_it_each_for_itself() {
    let file = stored(300_000, 6);
    let mut adding = Adding::start(config(), std::slice::from_ref(&file)).await;
    adding.name("a", &[named(&file)]).await;
    adding.until_kept(&[named(&file)]).await;

    let other = space(&[&key(3)], &[]);
    let (host, mut pen) = (&mut adding.host, Pen::new(key(3), &other));
    host.carry(&other).await;
    host.front.join(3, other.id(), key(3).did()).await;
    let version = naming(&mut pen, &Draft::first("a", "one"), &[named(&file)]);
    host.front.push(3, &version).await;
    let mut giver = Giver::has(std::slice::from_ref(&file));
    let (store, space) = (Arc::clone(&host.store), other.id());
    let is_kept = async |_: &Giver| {
        let kept = store.kept_file(&space, &named(&file).id).await;
        kept.unwrap().is_some()
    };
    giver.give_until(&mut host.front, 3, is_kept).await;
    assert_eq!(giver.chunks, 2, "what another space has is no one's here");
    assert_eq!(adding.in_bucket().0.len(), 4);
}

#[tokio::test]
async fn files_around_the_size_of_a_chunk_and_of_a_part_go_in_and_out() {
    let chunk = CHUNK as usize;
    let sizes = [1, 17, chunk - 1, chunk, chunk + 1, PART - 1, PART, PART + 1];
    let all = sizes.map(|size| stored(size, 7));
    let mut adding = Adding::start(config(), &all).await;
    let names = all.each_ref().map(|file| named(file));
    adding.name("a", &names).await;
    adding.until_kept(&names).await;
    for (connection, file) in (2..).zip(&all) {
        assert!(adding.gives(connection, file).await, "{}", file.len());
    }
}

#[tokio::test]
async fn a_file_dropped_on_its_way_is_gone_on_with_when_it_is_named_again() {
    let file = stored(3 * PART, 8);
    let names = [named(&file)];
    let mut adding = Adding::start(config(), std::slice::from_ref(&file)).await;
    let first = adding.name("a", &names).await;
    let (store, space) = (Arc::clone(&adding.host.store), adding.space.id());
    let is_begun = async |_: &Giver| {
        let upload = store.file_upload(&space, &names[0]).await.unwrap();
        upload.is_some_and(|upload| !upload.parts.is_empty())
    };
    let front = &mut adding.host.front;
    adding.giver.give_until(front, 1, is_begun).await;
    adding.write(&Draft::after(&first, Some("two"))).await;
    let wanted = store.files_to_fetch(&space, None, 9).await.unwrap();
    assert!(wanted.files.is_empty());

    adding.name("b", &names).await;
    adding.until_kept(&names).await;
    assert!(adding.gives(2, &file).await);
    let (in_bucket, uploads) = adding.in_bucket();
    assert_eq!((in_bucket.len(), uploads), (2, 0));
}

#[tokio::test]
async fn a_file_dropped_while_it_is_served_is_as_one_that_was_never_there() {
    let file = stored(2 * PART, 9);
    let (id, all) = (named(&file).id, Asked::Chunks(0..=39));
    let mut adding = Adding::start(config(), std::slice::from_ref(&file)).await;
    let first = adding.name("a", &[named(&file)]).await;
    adding.until_kept(&[named(&file)]).await;
    adding.ask(2, &id, &all).await;
    adding.write(&Draft::after(&first, Some("two"))).await;
    let (came, missing) = adding.answer(2).await;
    assert!(file.starts_with(&came));
    assert_eq!(came.len() / CHUNK as usize + missing.len(), 40);

    adding.ask(3, &id, &all).await;
    let dropped = adding.answer(3).await;
    let never_there = named(&stored(2 * PART, 10)).id;
    adding.ask(4, &never_there, &all).await;
    assert_eq!(adding.answer(4).await, dropped);
    assert_eq!((dropped.0.len(), dropped.1.len()), (0, 40));
}

#[tokio::test]
async fn what_is_dropped_leaves_the_bucket_while_the_worker_runs() {
    let file = stored(300_000, 11);
    let config = WorkerConfig {
        // It looks for what is to be deleted again and again.
        compact_after: Duration::ZERO,
        ..config()
    };
    let mut adding = Adding::start(config, std::slice::from_ref(&file)).await;
    let first = adding.name("a", &[named(&file)]).await;
    adding.until_kept(&[named(&file)]).await;
    assert_eq!(adding.in_bucket().0.len(), 2);
    adding.write(&Draft::after(&first, Some("two"))).await;
    eventually!(adding.in_bucket().0.is_empty());
}
