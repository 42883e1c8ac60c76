//! What a host asks of its bucket, counted: for a test that holds it to its bars, and for a
//! bench that prints it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bucket::{
    Bucket, Compaction, FILE_PART, FilePlace, FlushPolicy, FolderStore, Objects, Unflushed,
    delete_space, flush_space,
};
use bytes::Bytes;
use engine::rows::{Batch, RecordRow, VersionRow};
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{CHUNK, ChunkList};
use minca_record::hex;
use minca_record::version::join;
use store::{
    Holder, Lease, NewSpace, Replacement, SegmentRow, SpaceBatch, SqliteStore, Store, TakeLease,
};

use testkit::counted_requests::{Counted, Requests};
use testkit::s3_server::{BUCKET, OWNER, S3Server};

/// Puts that an active space may cost in a day.
pub(crate) const MOST_PUTS: u64 = 300;
/// Requests by which a space with so many objects is deleted.
pub(crate) const MOST_TO_DELETE: u64 = 20;
/// Requests by which a file of 1 GiB may be put, and read.
pub(crate) const MOST_FOR_A_FILE: (u64, u64) = (210, 1_030);
/// What a compacted bucket may have for each byte of the versions held.
pub(crate) const MOST_BYTES: f64 = 1.3;

pub(crate) const WRITES: u64 = 200;
pub(crate) const OBJECTS: u64 = 10_000;

const SEGMENT_BYTES: usize = 1 << 20;
const WRITER: [u8; 16] = [1; 16];
const AN_HOUR: Duration = Duration::from_secs(3_600);
const AUTHOR: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";

/// A space in SQLite, and a bucket that counts.
struct Host {
    folder: tempfile::TempDir,
    store: SqliteStore,
    lease: Lease,
    space: ContentId,
}

impl Host {
    async fn new() -> Host {
        let folder = tempfile::tempdir().unwrap();
        let store = SqliteStore::open(&folder.path().join("data"))
            .await
            .unwrap();
        let space = ContentId::of(b"a space");
        let shard = store.shard_of(&space);
        let taken = store.take_lease(shard, Holder([1; 16]), AN_HOUR).await;
        let TakeLease::Taken(lease) = taken.unwrap() else {
            panic!("somebody holds the lease");
        };
        let carried = NewSpace {
            space,
            constitution: b"{}".to_vec(),
            read_key: None,
        };
        store.carry(&lease, &carried).await.unwrap();
        Host {
            folder,
            store,
            lease,
            space,
        }
    }

    async fn counted_folder(&self) -> (Counted<FolderStore>, Bucket) {
        let objects = FolderStore::open(self.folder.path().join("bucket"), "host").await;
        let counted = Counted::new(Arc::new(objects.unwrap()));
        let bucket = Bucket::new(Arc::new(counted.clone()), "").unwrap();
        (counted, bucket)
    }

    /// Writes the next version of a record, which supersedes the one before it.
    async fn write(&self, record: u64, seq: u64) -> VersionRow {
        let version = version(record, seq);
        let before = (seq > 0).then(|| id(record, seq - 1));
        let batch = Batch {
            records: vec![RecordRow {
                key: version.key.clone(),
                current: version.id,
                first: None,
            }],
            keep: vec![version.clone()],
            drop_bodies: before.into_iter().collect(),
            ..Batch::default()
        };
        let batches = [SpaceBatch {
            space: self.space,
            batch: Arc::new(batch),
        }];
        let landed = self.store.commit(&self.lease, &batches).await.unwrap();
        landed.into_iter().for_each(Result::unwrap);
        version
    }

    async fn flush(&self, bucket: &Bucket) {
        let (store, lease, space) = (&self.store, &self.lease, &self.space);
        let flush = || flush_space(store, bucket, lease, space, WRITER, 1, SEGMENT_BYTES);
        while flush().await.unwrap().more {}
    }

    async fn compact(&self, bucket: &Bucket) {
        let (store, lease, space) = (&self.store, &self.lease, &self.space);
        let plan = Compaction::plan(store, bucket, lease, space, 1, SEGMENT_BYTES);
        let mut compaction = plan.await.unwrap();
        while compaction
            .step(store, bucket, WRITER, 1)
            .await
            .unwrap()
            .more
        {}
    }
}

fn id(record: u64, seq: u64) -> ContentId {
    ContentId::of(format!("version {seq} of {record}").as_bytes())
}

/// As long as versions of notes are.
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

/// A day of a space that is written to 200 times in eight hours, the flusher's clock and its
/// policy deciding when something goes to the bucket; and the night in which it is compacted.
pub(crate) async fn an_active_day() -> Requests {
    let host = Host::new().await;
    let (counted, bucket) = host.counted_folder().await;
    let (policy, start) = (FlushPolicy::default(), Instant::now());
    let between = 8 * AN_HOUR / WRITES as u32;
    let mut waiting = Unflushed::default();
    for number in 0..WRITES {
        // Half of them edit what there is.
        let version = host.write(number / 2, number % 2).await;
        let now = start + between * number as u32;
        waiting.committed(version.stored_bytes(), now);
        // The last moment before the next write.
        if waiting.is_due(&policy, now + between) {
            host.flush(&bucket).await;
            waiting = Unflushed::default();
        }
    }
    host.flush(&bucket).await;
    host.compact(&bucket).await;
    counted.take()
}

/// Requests over HTTP by which a space of 10,000 segments is deleted from an S3 server.
pub(crate) async fn deleting_a_large_space() -> u64 {
    let server = S3Server::start().await;
    let host = Host::new().await;
    let (store, lease, space) = (&host.store, &host.lease, &host.space);
    let bucket = Bucket::new(at_server(&server), "").unwrap();
    host.write(1, 0).await;
    host.flush(&bucket).await;

    // The rest as it would be there, without asking for it.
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
    let noted = Replacement {
        new: segments.collect(),
        ..Replacement::default()
    };
    store.replace_segments(lease, space, &noted).await.unwrap();
    assert!(store.stop_carrying(lease, space).await.unwrap());
    assert!(store.begin_deleting(lease, space).await.unwrap());

    let before = server.requests();
    delete_space(store, &bucket, lease, space, 1).await.unwrap();
    let requests = server.requests() - before;
    assert!(std::fs::read_dir(&folder).map_or(0, Iterator::count) == 0);
    requests
}

fn at_server(server: &S3Server) -> Arc<dyn Objects> {
    crate::support::at(&server.endpoint(), BUCKET, None, OWNER)
        .open_store()
        .unwrap()
}

/// Bytes in the bucket for each byte of the versions held, before and after a compaction, of
/// records that are edited over and over.
pub(crate) async fn bytes_kept() -> (f64, f64) {
    const RECORDS: u64 = 100;
    const EDITS: u64 = 10;
    let host = Host::new().await;
    let (_, bucket) = host.counted_folder().await;
    for seq in 0..EDITS {
        for record in 0..RECORDS {
            host.write(record, seq).await;
        }
        host.flush(&bucket).await;
    }
    let all = (0..RECORDS).flat_map(|record| (0..EDITS).map(move |seq| id(record, seq)));
    let all: Vec<ContentId> = all.collect();
    let held = host.store.versions(&host.space, &all, usize::MAX).await;
    let held = held.unwrap();
    assert_eq!(held.len(), all.len());
    let held = held.iter().map(|version| {
        let (proof, body) = (version.proof.as_deref(), version.body.as_deref());
        join(&version.envelope, proof, body).len() as u64
    });
    let held: u64 = held.sum();
    let in_bucket = async || {
        let listed = bucket.list_segments(&host.space).await.unwrap();
        listed.iter().map(|segment| segment.bytes).sum::<u64>()
    };
    let before = in_bucket().await;
    host.compact(&bucket).await;
    let after = in_bucket().await;
    (before as f64 / held as f64, after as f64 / held as f64)
}

/// Requests by which a file of 1 GiB is put, and read one capped reply at a
/// time: counted on one of an eighth of that, and what grows with the size taken as often as it
/// would come.
pub(crate) async fn a_large_file() -> (u64, u64) {
    const REPLY: u64 = minca_sync::message::MAX_CHUNKS_PER_REPLY as u64 * CHUNK;
    const EIGHTH: u64 = 128 << 20;
    let host = Host::new().await;
    let (counted, bucket) = host.counted_folder().await;
    let bytes = Bytes::from(vec![7; EIGHTH as usize]);
    let list = ChunkList::of_file(&bytes).unwrap();
    let place = FilePlace {
        space: host.space,
        writer: WRITER,
        file: list.id(),
    };
    let upload = bucket.begin_file(&place).await.unwrap();
    let begun = counted.take().all();
    let mut tags = Vec::new();
    for (index, start) in (0..).zip((0..EIGHTH).step_by(FILE_PART as usize)) {
        let part = bytes.slice(start as usize..EIGHTH.min(start + FILE_PART) as usize);
        let put = bucket.put_file_part(&place, &upload, index, vec![part]);
        tags.push(put.await.unwrap());
    }
    let parts = counted.take().all();
    bucket.complete_file(&place, &upload, tags).await.unwrap();
    bucket.put_chunk_list(&place, &list).await.unwrap();
    let parts = parts * (8 * EIGHTH).div_ceil(FILE_PART) / EIGHTH.div_ceil(FILE_PART);
    let to_write = begun + parts + counted.take().all();

    assert!(bucket.chunk_list(&place, EIGHTH).await.unwrap().is_some());
    let listed = counted.take().all();
    for start in (0..EIGHTH).step_by(REPLY as usize) {
        let range = start..start + REPLY;
        let mut stretch = bucket.read_file(&place, range).await.unwrap().unwrap();
        while stretch.try_next().await.unwrap().is_some() {}
    }
    (to_write, listed + 8 * counted.take().all())
}
