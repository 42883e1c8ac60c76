//! One space on a running worker, with the means to damage its objects and rows.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backup::{Findings, ScrubResult, SegmentEntry, parse_segment};
use bucket::ObjectBackend;
use link::ToFront;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::files::CHUNK_SIZE;
use minca_record::json::Object;
use minca_record::segment::SegmentName;
use minca_sync::message::{Message, PartSelection, RequestId, write_want_file};
use store::NewSpace;
use testkit::eventually;
use testkit::flaky_bucket::FlakyBucket;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};
use testkit::sqlite::Database;
use worker::WorkerConfig;

use crate::support::file_source::{FileSource, named_file, version_with_files};
use crate::support::{TestWorker, decode_sync, files, objects};

/// Longer than the backoff of every job after a few failures.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(300);

pub fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        segment_bytes: 2_000,
        file_cache_bytes: 0,
        scrub_rate: u64::MAX,
        compact_after: Duration::from_secs(1),
        // Many workers share the machine, and none has a successor.
        lease: Duration::from_secs(600),
        ..WorkerConfig::default()
    }
}

pub struct World {
    pub host: TestWorker,
    pub provider: FlakyBucket<dyn ObjectBackend>,
    pub space: Constitution,
    pub signer: VersionSigner,
    connections: u64,
    records: u64,
}

impl World {
    /// `seed` determines the bucket's random faults, which are disabled at first.
    pub async fn start(seed: u64) -> World {
        let world = World::open(tempfile::tempdir().unwrap(), seed).await;
        world.host_space().await;
        world
    }

    /// Starts on the database and the bucket in `folder`.
    pub async fn open(folder: tempfile::TempDir, seed: u64) -> World {
        let provider = FlakyBucket::new(objects(&folder).await, seed);
        provider.disable_faults();
        let objects = Arc::new(provider.clone());
        let space = space(&[&key(1)], &[]);
        World {
            host: TestWorker::start_with_bucket(folder, config(), "db", objects).await,
            provider,
            signer: VersionSigner::new(key(1), &space),
            space,
            connections: 0,
            records: 0,
        }
    }

    /// Stops the worker, lets `change` alter its folder, and starts another.
    pub async fn restart(self, change: impl AsyncFnOnce(&Path)) -> World {
        let (_, store, folder) = self.host.stop().await;
        store.close().await;
        change(folder.path()).await;
        let objects = Arc::new(self.provider.clone());
        World {
            host: TestWorker::start_with_bucket(folder, config(), "db", objects).await,
            ..self
        }
    }

    /// Waits for a deletion of the space to finish, if one is in progress.
    pub async fn host_space(&self) {
        let space = NewSpace {
            space: self.space.id(),
            constitution: self.space.canonical(),
            read_key: None,
        };
        eventually!(self.host.control.host_space(&space).await.is_ok());
    }

    pub async fn delete_space(&self) {
        let id = self.space.id();
        self.host.control.delete(id).await.unwrap();
        eventually!(self.host.store.space_revision(&id).await.unwrap().is_none());
    }

    /// A new record that references `file`, unless that is empty.
    pub fn record(&mut self, file: &[u8]) -> Object {
        self.records += 1;
        let name = format!("record{}", self.records);
        let draft = Draft::first(&name, "text");
        match file {
            [] => self.signer.write(&draft),
            _ => version_with_files(&mut self.signer, &draft, &[named_file(file)]),
        }
    }

    /// Sends a version and its file on a new connection. False if the host closes that or falls
    /// silent.
    pub async fn try_write(&mut self, version: &Object, file: &[u8], patience: Duration) -> bool {
        self.connections += 1;
        let connection = self.connections;
        let space = self.space.id();
        let front = &mut self.host.front;
        let files: Vec<_> = (!file.is_empty())
            .then(|| file.to_vec())
            .into_iter()
            .collect();
        let mut source = FileSource::new(&files);
        let mut is_stored = false;

        front.admit(connection, space, key(connection).did()).await;
        let deadline = tokio::time::Instant::now() + patience;
        let is_written = loop {
            match front
                .next_within(connection, Duration::from_millis(5))
                .await
            {
                Some(ToFront::Admitted { .. }) => front.push(connection, version).await,
                Some(sent @ (ToFront::Send { .. } | ToFront::SendPriority { .. })) => {
                    match decode_sync(sent) {
                        Some(Message::WantFile(want)) => {
                            source.respond(front, connection, &want).await
                        }
                        Some(Message::Stored(stored)) => {
                            is_stored |= stored.ids.contains(&version_id(version))
                        }
                        _ => {}
                    }
                }
                Some(_) => break false,
                None if is_stored && file.is_empty() => break true,
                None if is_stored
                    && self
                        .host
                        .store
                        .stored_file(&space, &named_file(file).id)
                        .await
                        .unwrap()
                        .is_some() =>
                {
                    break true;
                }
                None if tokio::time::Instant::now() > deadline => break false,
                None => {}
            }
        };

        front.disconnect(connection).await;
        is_written
    }

    /// Stores and flushes a version and its file.
    pub async fn write(&mut self, version: &Object, file: &[u8]) -> ContentId {
        eventually!(self.try_write(version, file, testkit::poll::TIMEOUT).await);
        self.host.control.flush().await.unwrap();
        version_id(version)
    }

    pub async fn write_record(&mut self, file: &[u8]) -> ContentId {
        let version = self.record(file);
        self.write(&version, file).await
    }

    /// The bytes of a file that a new device receives, up to the first missing chunk.
    pub async fn download(&mut self, file: &[u8]) -> Vec<u8> {
        self.connections += 1;
        let connection = self.connections;
        let front = &mut self.host.front;
        front
            .join(connection, self.space.id(), key(connection).did())
            .await;
        let last = u32::try_from(file.len().div_ceil(CHUNK_SIZE as usize) - 1).unwrap();
        let id = named_file(file).id;
        let mut received = Vec::new();
        for index in 0..=last {
            let chunk = PartSelection::Chunks(index..=index);
            let want = |out: &mut Vec<u8>| write_want_file(out, RequestId::from(7), &id, &chunk);
            front.send_sync(connection, want).await;
            let is_missing = loop {
                match front.next_sync(connection).await {
                    Message::File(piece) => received.extend(piece.bytes),
                    Message::FileDone(done) => break !done.missing.is_empty(),
                    _ => {}
                }
            };
            if is_missing {
                break;
            }
        }
        front.disconnect(connection).await;
        received
    }

    /// Requests a repair of everything and waits for it. Returns what the scrub found and left.
    pub async fn repair(&self) -> ScrubResult {
        let requested_at = self.host.control.request_scrub(&[]).await.unwrap();
        let finished = async {
            loop {
                let status = self
                    .host
                    .store
                    .scrub_status(requested_at, &[])
                    .await
                    .unwrap();
                if status.pending_shards + status.pending_spaces == 0 {
                    return status;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let status = tokio::time::timeout(REPAIR_TIMEOUT, finished).await;
        let result = status.expect("the repair finishes").results.pop();
        result.map_or_else(ScrubResult::default, |(_, json)| {
            serde_json::from_str(&json).unwrap()
        })
    }

    pub fn scrubs(&self, result: &str) -> u64 {
        self.host.metrics.scrubs.with_label_values(&[result]).get()
    }

    pub fn root(&self) -> &Path {
        self.host.folder.path()
    }

    pub async fn sql(&self, sql: &str) {
        run_sql(self.root(), sql).await;
    }

    /// The ids of the space's versions that the host can serve.
    pub async fn served(&self) -> BTreeSet<ContentId> {
        let store = &self.host.store;
        let space = self.space.id();
        let ids = store.version_ids(&space, None, 10_000).await.unwrap();
        let versions = store.versions(&space, &ids, usize::MAX).await.unwrap();
        let intact = versions.iter().filter(|version| !version.is_damaged());
        intact.map(|version| version.id).collect()
    }

    /// The ids in the segments that match their hashes.
    pub fn backed_up(&self) -> BTreeSet<ContentId> {
        segments(self.root())
            .iter()
            .flat_map(|path| segment_ids(path))
            .collect()
    }

    pub fn document(&self) -> PathBuf {
        self.root()
            .join(format!("bucket/host/carried/{}.json", self.space.id()))
    }

    /// The objects that hold the content of `file`, whether intact or not.
    pub fn copies_of(&self, file: &[u8]) -> Vec<PathBuf> {
        let mut found = files(self.root().join("bucket/files"));
        found.retain(|path| path.ends_with(named_file(file).id.to_string()));
        found
    }
}

pub fn connect(root: &Path) -> Database {
    Database::open_unchecked(root.join("db"))
}

pub async fn run_sql(root: &Path, sql: &str) {
    connect(root).execute(sql).await;
}

/// The bucket's segments, in the order in which one store writer wrote them.
pub fn segments(root: &Path) -> Vec<PathBuf> {
    let mut found = files(root.join("bucket"));
    found.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    found.sort();
    found
}

/// The ids in a segment. Empty if it is gone or does not match its hash.
pub fn segment_ids(path: &Path) -> Vec<ContentId> {
    let name = SegmentName::parse(path.file_name().unwrap().to_str().unwrap());
    let bytes = std::fs::read(path)
        .ok()
        .filter(|bytes| name.is_some_and(|name| name.matches(bytes)));
    let versions = bytes
        .and_then(|bytes| parse_segment(&bytes))
        .unwrap_or_default();
    versions
        .iter()
        .filter_map(SegmentEntry::from_json)
        .map(|entry| entry.id)
        .collect()
}

/// Does nothing if a job has just deleted the object.
pub fn flip_bit(path: &Path) {
    use std::os::unix::fs::FileExt;

    let opened = std::fs::File::options().read(true).write(true).open(path);
    if let Ok(file) = opened {
        let mut byte = [0];
        let offset = file.metadata().unwrap().len() / 2;
        file.read_at(&mut byte, offset).unwrap();
        // Two flips must not cancel each other.
        file.write_at(&[byte[0].wrapping_add(1)], offset).unwrap();
    }
}

/// The path and content of every object.
pub fn snapshot(root: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut paths = files(root.join("bucket"));
    paths.retain(|path| !path.to_string_lossy().contains("/bucket/."));
    let read = |path: PathBuf| std::fs::read(&path).ok().map(|bytes| (path, bytes));
    paths.into_iter().filter_map(read).collect()
}

/// Puts the objects of a snapshot back, except those that exist.
pub fn copy_back(objects: &[(PathBuf, Vec<u8>)]) {
    for (path, bytes) in objects.iter().filter(|(path, _)| !path.exists()) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }
}

/// The findings as `kind/source`.
pub fn kinds(findings: &Findings) -> Vec<String> {
    let counts = findings.counts.iter();
    let pairs = counts
        .flat_map(|(kind, sources)| sources.keys().map(move |source| format!("{kind}/{source}")));
    pairs.collect()
}
