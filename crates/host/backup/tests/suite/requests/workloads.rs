//! Measures the bucket requests of typical workloads. Shared by the budget tests and the benchmark.

use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::{
    Compaction, FILE_PART_BYTES, FileLocation, FlushBacklog, FlushPolicy, HostBucket, delete_space,
    flush_space,
};
use bucket::{FolderStore, ObjectBackend};
use bytes::Bytes;
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{CHUNK_SIZE, ChunkList};
use minca_record::hex;
use minca_record::version::join;
use rows::{Batch, RecordRow, VersionRow};
use store::{
    AcquireOutcome, DeletionPermit, Holder, Lease, NewSpace, SegmentReplacement, SegmentRow,
    SpaceBatch, Store,
};

use testkit::flaky_bucket::{FlakyBucket, RequestCounts};
use testkit::s3_server::{BUCKET, OWNER, S3Server};

/// The PUT budget of an active space.
pub(crate) const MAX_PUTS_PER_DAY: u64 = 300;
/// The request budget for deleting a space with `OBJECTS` segments.
pub(crate) const MAX_DELETE_REQUESTS: u64 = 20;
/// The request budgets for writing and reading a 1 GiB file.
pub(crate) const MAX_FILE_REQUESTS: (u64, u64) = (210, 1_030);
/// Bucket bytes allowed per byte of stored versions, after compaction.
pub(crate) const MAX_SPACE_AMPLIFICATION: f64 = 1.3;

pub(crate) const WRITES: u64 = 200;
pub(crate) const OBJECTS: u64 = 10_000;

const SEGMENT_BYTES: usize = 1 << 20;
const WRITER: [u8; 16] = [1; 16];
const HOUR: Duration = Duration::from_secs(3_600);
const AUTHOR: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";

/// A space in SQLite, with a bucket that counts requests.
struct Host {
    folder: tempfile::TempDir,
    store: Store,
    lease: Lease,
    space: ContentId,
}

impl Host {
    async fn new() -> Host {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open_sqlite(&folder.path().join("data"))
            .await
            .unwrap();
        let space = ContentId::of(b"a space");
        let shard = store.shard_of(&space);
        let outcome = store.acquire_lease(shard, Holder([1; 16]), HOUR).await;
        let AcquireOutcome::Acquired(lease) = outcome.unwrap() else {
            panic!("the lease is already held");
        };
        let new_space = NewSpace {
            space,
            constitution: b"{}".to_vec(),
            read_key: None,
        };
        store.host_space(&lease, &new_space).await.unwrap();
        Host {
            folder,
            store,
            lease,
            space,
        }
    }

    async fn metered_folder(&self) -> (FlakyBucket<FolderStore>, HostBucket) {
        let objects = FolderStore::open(self.folder.path().join("bucket"), "host").await;
        let metered = FlakyBucket::without_faults(Arc::new(objects.unwrap()));
        let bucket = HostBucket::new(Arc::new(metered.clone()), "").unwrap();
        (metered, bucket)
    }

    /// Writes the next version of a record, superseding the previous one.
    async fn write(&self, record: u64, seq: u64) -> VersionRow {
        let version = version(record, seq);
        let before = (seq > 0).then(|| id(record, seq - 1));
        let batch = Batch {
            records: vec![RecordRow {
                key: version.key.clone(),
                current: version.id,
                first: None,
            }],
            inserts: vec![version.clone()],
            drop_bodies: before.into_iter().collect(),
            ..Batch::default()
        };
        let batches = [SpaceBatch::new(self.space, batch)];
        let results = self.store.commit(&[self.lease], &batches).await.unwrap();
        results.into_iter().for_each(Result::unwrap);
        version
    }

    async fn flush(&self, bucket: &HostBucket) {
        let store = &self.store;
        let lease = &self.lease;
        let space = &self.space;
        let flush = || flush_space(store, bucket, lease, space, WRITER, 1, SEGMENT_BYTES);
        while flush().await.unwrap().has_more {}
    }

    async fn compact(&self, bucket: &HostBucket) {
        let store = &self.store;
        let lease = &self.lease;
        let space = &self.space;
        let plan = Compaction::plan(store, bucket, lease, space, 1, SEGMENT_BYTES);
        let mut compaction = plan.await.unwrap();
        while compaction
            .step(store, bucket, WRITER, 1)
            .await
            .unwrap()
            .has_more
        {}
    }
}

fn id(record: u64, seq: u64) -> ContentId {
    ContentId::of(format!("version {seq} of {record}").as_bytes())
}

/// A version with the size of a typical note.
fn version(record: u64, seq: u64) -> VersionRow {
    let id = id(record, seq);
    let signed = "s".repeat(500);
    VersionRow {
        id,
        collection: "app.note".to_owned(),
        timestamp: 1_700_000_000 + seq,
        key: format!("key-{record}"),
        seq,
        genesis: (seq > 0).then(|| self::id(record, 0)),
        root: Did::parse(AUTHOR).unwrap(),
        retain: false,
        deleted: false,
        envelope: format!("{{\"id\":\"{id}\",\"signed\":\"{signed}\"}}").into_bytes(),
        proof: None,
        body: Some(format!("{{\"text\":\"{}\"}}", "x".repeat(400)).into_bytes()),
    }
}

/// Simulates a day with 200 writes in eight hours, flushed by the default policy, followed by one
/// compaction.
pub(crate) async fn active_day_requests() -> RequestCounts {
    let host = Host::new().await;
    let (metered, bucket) = host.metered_folder().await;
    let policy = FlushPolicy::default();
    let start = Instant::now();
    let interval = 8 * HOUR / WRITES as u32;
    let mut backlog = FlushBacklog::default();
    for number in 0..WRITES {
        // Half of the writes edit an existing record.
        let version = host.write(number / 2, number % 2).await;
        let now = start + interval * number as u32;
        backlog.record_commit(version.stored_bytes(), now);
        // Check just before the next write.
        if backlog.is_due(&policy, now + interval) {
            host.flush(&bucket).await;
            backlog = FlushBacklog::default();
        }
    }
    host.flush(&bucket).await;
    host.compact(&bucket).await;
    metered.take_counts()
}

/// Counts the HTTP requests that delete a space with 10,000 segments from an S3 server.
pub(crate) async fn space_deletion_requests() -> u64 {
    let server = S3Server::start().await;
    let host = Host::new().await;
    let store = &host.store;
    let lease = &host.lease;
    let space = &host.space;
    let bucket = HostBucket::new(server_backend(&server), "").unwrap();
    host.write(1, 0).await;
    host.flush(&bucket).await;

    // Create the other segments directly on disk, bypassing the server.
    let folder = server.bucket_folder();
    let folder = folder.join(space.to_string()).join(hex::encode(&WRITER));
    let segments = (2..=OBJECTS).map(|counter| {
        let name = format!("{counter:06}-0011223344556677.seg");
        std::fs::write(folder.join(&name), "{}").unwrap();
        SegmentRow {
            writer: WRITER,
            counter,
            name,
            bytes: 2,
            versions: Vec::new(),
        }
    });
    let replacement = SegmentReplacement {
        new: segments.collect(),
        ..SegmentReplacement::default()
    };
    store
        .replace_segments(lease, space, &replacement)
        .await
        .unwrap();
    assert!(store.unhost_space(lease, space).await.unwrap());
    assert!(store.begin_deleting(lease, space).await.unwrap());

    let before = server.requests();
    delete_space(DeletionPermit::FOR_TESTS, store, &bucket, lease, space, 1)
        .await
        .unwrap();
    let requests = server.requests() - before;
    assert!(std::fs::read_dir(&folder).map_or(0, Iterator::count) == 0);
    requests
}

fn server_backend(server: &S3Server) -> Arc<dyn ObjectBackend> {
    crate::support::s3_config(&server.endpoint(), BUCKET, None, OWNER)
        .open_store()
        .unwrap()
}

/// Bucket bytes per stored byte for frequently edited records, before and after compaction.
pub(crate) async fn space_amplification() -> (f64, f64) {
    const RECORDS: u64 = 100;
    const EDITS: u64 = 10;
    let host = Host::new().await;
    let (_, bucket) = host.metered_folder().await;
    for seq in 0..EDITS {
        for record in 0..RECORDS {
            host.write(record, seq).await;
        }
        host.flush(&bucket).await;
    }
    let all = (0..RECORDS).flat_map(|record| (0..EDITS).map(move |seq| id(record, seq)));
    let all: Vec<ContentId> = all.collect();
    let stored = host.store.versions(&host.space, &all, usize::MAX).await;
    let stored = stored.unwrap();
    assert_eq!(stored.len(), all.len());
    let stored = stored.iter().map(|version| {
        let proof = version.proof.as_deref();
        let body = version.body.as_deref();
        join(&version.envelope, proof, body).len() as u64
    });
    let stored: u64 = stored.sum();
    let in_bucket = async || {
        let listed = bucket.list_segments(&host.space).await.unwrap();
        listed.iter().map(|segment| segment.bytes).sum::<u64>()
    };
    let before = in_bucket().await;
    host.compact(&bucket).await;
    let after = in_bucket().await;
    (before as f64 / stored as f64, after as f64 / stored as f64)
}

/// Counts the requests that write a 1 GiB file and read it one maximum-size reply at a time.
/// Measures a file an eighth of that size and scales up the size-dependent counts.
pub(crate) async fn large_file_requests() -> (u64, u64) {
    const REPLY: u64 = minca_sync::message::MAX_CHUNKS_PER_REPLY as u64 * CHUNK_SIZE;
    const EIGHTH: u64 = 128 << 20;
    let host = Host::new().await;
    let (metered, bucket) = host.metered_folder().await;
    let bytes = Bytes::from(vec![7; EIGHTH as usize]);
    let list = ChunkList::from_file(&bytes).unwrap();
    let location = FileLocation {
        space: host.space,
        writer: WRITER,
        file: list.id(),
    };
    let upload = bucket.begin_upload(&location).await.unwrap();
    let begun = metered.take_counts().total();
    let mut tags = Vec::new();
    for (index, start) in (0..).zip((0..EIGHTH).step_by(FILE_PART_BYTES as usize)) {
        let part = bytes.slice(start as usize..EIGHTH.min(start + FILE_PART_BYTES) as usize);
        let put = bucket.upload_part(&location, &upload, index, vec![part]);
        tags.push(put.await.unwrap());
    }
    let parts = metered.take_counts().total();
    bucket
        .complete_upload(&location, &upload, tags)
        .await
        .unwrap();
    bucket.put_chunk_list(&location, &list).await.unwrap();
    let parts = parts * (8 * EIGHTH).div_ceil(FILE_PART_BYTES) / EIGHTH.div_ceil(FILE_PART_BYTES);
    let to_write = begun + parts + metered.take_counts().total();

    assert!(
        bucket
            .chunk_list(&location, EIGHTH)
            .await
            .unwrap()
            .is_some()
    );
    let listed = metered.take_counts().total();
    for start in (0..EIGHTH).step_by(REPLY as usize) {
        let range = start..start + REPLY;
        let mut stream = bucket.read_file(&location, range).await.unwrap().unwrap();
        while stream.try_next().await.unwrap().is_some() {}
    }
    (to_write, listed + 8 * metered.take_counts().total())
}
