//! A host of one space: SQLite and a bucket, both with faults to order.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bucket::{
    Bucket, Compacted, Compaction, FlushError, Flushed, Objects, delete_space, flush_space,
    list_space,
};
use engine::rows::{Batch, RecordRow, VersionRow};
use futures::TryStreamExt;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hex;
use minca_record::segment::read_segment;
use store::{
    CarriedSpace, Holder, Lease, NewSpace, SegmentKey, SegmentRow, SpaceBatch, SqliteStore, Store,
    StoreError, TakeLease,
};

use super::faults::{Faults, FaultyObjects, FaultySteps, FaultyStore};
use crate::support::{in_folder, on_garage, on_server};
use testkit::pen;
use testkit::s3_server::S3Server;

pub(crate) const SEGMENT_BYTES: usize = 800;
const NOW: u64 = 1_790_000_000;
const AUTHOR: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";

/// The object store behind the bucket.
#[derive(Clone, Copy)]
pub(crate) enum Backend {
    Folder,
    S3Server,
    Garage,
}

pub(crate) struct Host {
    folder: tempfile::TempDir,
    pub(crate) faults: Arc<Faults>,
    pub(crate) store: FaultyStore,
    pub(crate) objects: Arc<dyn Objects>,
    /// Where the bucket is a server's of this host's own, that.
    _server: Option<S3Server>,
    pub(crate) bucket: Bucket,
    pub(crate) space: ContentId,
    pub(crate) lease: Lease,
    terms: u8,
    /// Versions whose bodies were dropped.
    dropped: BTreeSet<usize>,
}

pub(crate) fn version_id(number: usize) -> String {
    ContentId::of(format!("version {number}").as_bytes()).to_string()
}

pub(crate) fn version(number: usize) -> VersionRow {
    let text = version_id(number);
    VersionRow {
        id: ContentId::parse(&text).unwrap(),
        collection: "app.note".to_owned(),
        timestamp: 1_700_000_000 + number as u64,
        key: format!("key-{number}"),
        seq: 0,
        genesis: None,
        root: Did::parse(AUTHOR).unwrap(),
        retain: false,
        deleted: false,
        envelope: format!("{{\"id\":\"{text}\",\"key\":\"key-{number}\"}}").into_bytes(),
        proof: number
            .is_multiple_of(3)
            .then(|| b"{\"payload\":{}}".to_vec()),
        body: Some(format!("{{\"text\":\"{}\"}}", "x".repeat(20 * (number % 9))).into_bytes()),
    }
}

pub(crate) fn constitution() -> Constitution {
    pen::space(&[&pen::key(1)], &[])
}

async fn take_lease(store: &dyn Store, space: &ContentId, holder: u8) -> Lease {
    let shard = store.shard_of(space);
    let taken = store
        .take_lease(shard, Holder([holder; 16]), Duration::from_secs(3_600))
        .await;
    match taken.unwrap() {
        TakeLease::Taken(lease) => lease,
        TakeLease::HeldByOther { .. } => panic!("the lease is another's"),
    }
}

impl Host {
    pub(crate) async fn new(backend: Backend) -> Self {
        Host::reaching_its_bucket_by(backend, |objects| objects).await
    }

    /// One that reaches its bucket through another store.
    pub(crate) async fn reaching_its_bucket_by(
        backend: Backend,
        through: impl FnOnce(Arc<dyn Objects>) -> Arc<dyn Objects>,
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let faults = Arc::new(Faults::default());
        let store = FaultyStore {
            store: Arc::new(
                SqliteStore::open(&folder.path().join("data"))
                    .await
                    .unwrap(),
            ),
            around: FaultySteps(Arc::clone(&faults)),
        };
        let (objects, server) = match backend {
            Backend::Folder => (in_folder(folder.path()).await, None),
            Backend::S3Server => {
                let server = S3Server::start().await;
                (on_server(&server), Some(server))
            }
            Backend::Garage => (on_garage(), None),
        };
        let faulty = FaultyObjects {
            objects: through(Arc::clone(&objects)),
            faults: Arc::clone(&faults),
        };
        let bucket = Bucket::new(Arc::new(faulty), "backup/host-1").unwrap();

        let space = constitution().id();
        let lease = take_lease(&store, &space, 1).await;
        let carried = NewSpace {
            space,
            constitution: b"{}".to_vec(),
            read_key: None,
        };
        store.carry(&lease, &carried).await.unwrap();
        Self {
            folder,
            faults,
            store,
            objects,
            _server: server,
            bucket,
            space,
            lease,
            terms: 1,
            dropped: BTreeSet::new(),
        }
    }

    /// Another process takes the shard over, after the one before ended.
    pub(crate) async fn take_over(&mut self) {
        assert!(self.folder.path().exists());
        self.store.release_lease(&self.lease).await.unwrap();
        self.terms += 1;
        self.lease = take_lease(&self.store, &self.space, self.terms).await;
    }

    pub(crate) async fn commit(&self, numbers: Range<usize>) {
        let keep: Vec<_> = numbers.map(version).collect();
        let records = keep.iter().map(|row| RecordRow {
            key: row.key.clone(),
            current: row.id,
            first: None,
        });
        let batch = Batch {
            records: records.collect(),
            keep,
            ..Batch::default()
        };
        let batches = [SpaceBatch {
            space: self.space,
            batch: Arc::new(batch),
        }];
        for landed in self.store.commit(&self.lease, &batches).await.unwrap() {
            landed.unwrap();
        }
    }

    /// Drops the bodies of versions, as where others supersede them.
    pub(crate) async fn drop_bodies(&mut self, numbers: impl IntoIterator<Item = usize>) {
        let numbers: Vec<usize> = numbers.into_iter().collect();
        let batch = Batch {
            drop_bodies: numbers.iter().map(|number| version(*number).id).collect(),
            ..Batch::default()
        };
        let batches = [SpaceBatch {
            space: self.space,
            batch: Arc::new(batch),
        }];
        for landed in self.store.commit(&self.lease, &batches).await.unwrap() {
            landed.unwrap();
        }
        self.dropped.extend(numbers);
    }

    /// Compacts the space, step by step.
    pub(crate) async fn compact(&self) -> Result<(Compaction, Compacted), FlushError> {
        self.compact_under(&self.lease).await
    }

    pub(crate) async fn compact_under(
        &self,
        lease: &Lease,
    ) -> Result<(Compaction, Compacted), FlushError> {
        let fresh = [0x10 + self.terms; 16];
        let (store, bucket) = (&self.store, &self.bucket);
        let mut compaction =
            Compaction::plan(store, bucket, lease, &self.space, NOW, SEGMENT_BYTES).await?;
        let mut all = Compacted::default();
        loop {
            let done = compaction.step(store, bucket, fresh, NOW).await?;
            all.written += done.written;
            all.deleted += done.deleted;
            if !done.more {
                return Ok((compaction, all));
            }
            all.more = true;
        }
    }

    pub(crate) async fn delete(&self) -> Result<bool, FlushError> {
        delete_space(&self.store, &self.bucket, &self.lease, &self.space, NOW).await
    }

    /// Has the host hold the space again.
    pub(crate) async fn carry_again(&self) -> Result<CarriedSpace, StoreError> {
        let carried = NewSpace {
            space: self.space,
            constitution: b"{}".to_vec(),
            read_key: None,
        };
        self.store.carry(&self.lease, &carried).await
    }

    /// Whether the space waits to be compacted.
    pub(crate) async fn waits_for_compaction(&self) -> bool {
        let waiting = self
            .store
            .spaces_to_compact(self.lease.shard, Duration::ZERO, 9);
        !waiting.await.unwrap().is_empty()
    }

    pub(crate) async fn flush(&self) -> Result<Flushed, FlushError> {
        self.flush_under(&self.lease).await
    }

    pub(crate) async fn flush_under(&self, lease: &Lease) -> Result<Flushed, FlushError> {
        let fresh = [0x10 + self.terms; 16];
        flush_space(
            &self.store,
            &self.bucket,
            lease,
            &self.space,
            fresh,
            NOW,
            SEGMENT_BYTES,
        )
        .await
    }

    /// Has the bucket list the spaces as they are.
    pub(crate) async fn list_all(&self) -> Result<(), FlushError> {
        for unlisted in self.store.spaces_to_list(self.lease.shard, 99).await? {
            list_space(&self.store, &self.bucket, &self.lease, &unlisted).await?;
        }
        Ok(())
    }

    /// Flushes until there is no more.
    pub(crate) async fn flush_all(&self) -> Result<Flushed, FlushError> {
        let mut all = Flushed::default();
        loop {
            let flushed = self.flush().await?;
            all.segments += flushed.segments;
            all.versions += flushed.versions;
            all.bytes += flushed.bytes;
            if !flushed.more {
                return Ok(all);
            }
        }
    }

    /// Every segment in the bucket is whole, holds the versions as they are, and is
    /// of a store writer that was announced. Gives the versions' ids.
    pub(crate) async fn check_bucket(&self) -> BTreeSet<String> {
        let keys = self.all_keys().await;
        let mut ids = BTreeSet::new();
        for segment in self.bucket.list_segments(&self.space).await.unwrap() {
            let record = format!(
                "backup/host-1/host/writers/{}/{}.json",
                self.space,
                hex::encode(&segment.writer)
            );
            assert!(keys.contains(&record), "{record} in {keys:?}");
            let bytes = self
                .bucket
                .get_segment(&self.space, &segment.writer, &segment.name)
                .await
                .unwrap();
            assert_eq!(bytes.len() as u64, segment.bytes);
            for value in read_segment(&bytes) {
                let object = value.as_object().unwrap();
                let id = object.get("id").unwrap().as_str().unwrap().to_owned();
                let number = object
                    .get("key")
                    .unwrap()
                    .as_str()
                    .unwrap()
                    .strip_prefix("key-")
                    .unwrap()
                    .parse()
                    .unwrap();
                let row = version(number);
                assert_eq!(row.id.to_string(), id);
                let body = object.get("body").map(minca_record::json::Value::canonical);
                let kept = row.body.filter(|_| !self.dropped.contains(&number));
                assert_eq!(body, kept, "version {number}");
                assert_eq!(
                    object
                        .get("proof")
                        .map(minca_record::json::Value::canonical),
                    row.proof
                );
                ids.insert(id);
            }
        }
        ids
    }

    /// The ids of all versions in the bucket, in whatever form.
    pub(crate) async fn ids_in_bucket(&self) -> BTreeSet<String> {
        let mut ids = BTreeSet::new();
        for segment in self.bucket.list_segments(&self.space).await.unwrap() {
            let read = self
                .bucket
                .get_segment(&self.space, &segment.writer, &segment.name);
            for value in read_segment(&read.await.unwrap()) {
                let id = value.as_object().unwrap().get("id").unwrap();
                ids.insert(id.as_str().unwrap().to_owned());
            }
        }
        ids
    }

    /// Deletes one of the segments that the store knows of.
    pub(crate) async fn lose_a_segment(&self) {
        let known = self.store.segments(&self.space).await.unwrap();
        let lost = known.last().unwrap();
        let lost = [SegmentKey {
            writer: lost.writer,
            counter: lost.counter,
            name: lost.name.clone(),
        }];
        let deleted = self.bucket.delete_segments(&self.space, &lost);
        deleted.await.unwrap();
    }

    /// A segment of the host's own with a version that its store has never seen, as where a
    /// database was brought back that is older than the bucket.
    pub(crate) async fn put_what_the_store_lacks(&self) {
        let own = self.recorded_segments().await;
        let (writer, ..) = own.first().unwrap();
        let id = version_id(1_000);
        let bytes = format!("{{\"v\":8,\"versions\":[{{\"id\":\"{id}\",\"key\":\"key-1000\"}}]}}");
        let put = self.bucket.put_segment(&self.space, writer, 999, bytes);
        put.await.unwrap();
    }

    /// A segment of a store writer that isn't a host's, as in a folder that others share.
    pub(crate) async fn put_as_another_client(&self) {
        let bytes = br#"{"v":8,"versions":[]}"#.as_slice();
        let put = self.bucket.put_segment(&self.space, &[0xee; 16], 1, bytes);
        let name = put.await.unwrap().to_string();
        // As where it was read back.
        let row = SegmentRow {
            writer: [0xee; 16],
            counter: 1,
            name,
            bytes: bytes.len() as u64,
            versions: Vec::new(),
        };
        let (store, lease) = (&self.store, &self.lease);
        store
            .record_segment(lease, &self.space, &row)
            .await
            .unwrap();
    }

    /// Writer, name and length of each segment in the bucket.
    pub(crate) async fn bucket_segments(&self) -> BTreeSet<([u8; 16], String, u64)> {
        let listed = self.bucket.list_segments(&self.space).await.unwrap();
        listed
            .into_iter()
            .map(|segment| (segment.writer, segment.name.to_string(), segment.bytes))
            .collect()
    }

    /// Writer, name and length of each segment the store knows of.
    pub(crate) async fn recorded_segments(&self) -> BTreeSet<([u8; 16], String, u64)> {
        let rows = self.store.segments(&self.space).await.unwrap();
        rows.into_iter()
            .map(|row| (row.writer, row.name, row.bytes))
            .collect()
    }

    pub(crate) async fn all_keys(&self) -> BTreeSet<String> {
        let objects: Vec<_> = self.objects.list(None).try_collect().await.unwrap();
        objects
            .into_iter()
            .map(|object| object.location.to_string())
            .collect()
    }
}
