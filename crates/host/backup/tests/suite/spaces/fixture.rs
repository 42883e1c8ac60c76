//! Test fixture: a host with one space, backed by SQLite and a bucket, with fault injection.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use backup::{
    BackupError, Compaction, CompactionStats, FlushStats, HostBucket, back_up_metadata,
    delete_space, flush_space,
};
use bucket::ObjectBackend;
use futures::TryStreamExt;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hex;
use minca_record::segment::segment_versions;
use rows::{Batch, RecordRow, VersionRow};
use store::{
    AcquireOutcome, DeletionPermit, Holder, HostedSpace, Lease, NewSpace, SegmentKey, SegmentRow,
    SpaceBatch, Store, StoreError,
};
use testkit::sqlite::Database;

use super::faults::{FaultInjector, FaultMiddleware, FaultyBackend};
use crate::support::{in_folder, on_garage, on_server};
use testkit::s3_server::S3Server;
use testkit::signer;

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
    pub(crate) faults: Arc<FaultInjector>,
    pub(crate) store: Arc<Store>,
    pub(crate) objects: Arc<dyn ObjectBackend>,
    /// Keeps this host's S3 server running, if it has one.
    _server: Option<S3Server>,
    pub(crate) bucket: HostBucket,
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
    signer::space(&[&signer::key(1)], &[])
}

async fn acquire_lease(store: &Store, space: &ContentId, holder: u8) -> Lease {
    let shard = store.shard_of(space);
    let outcome = store
        .acquire_lease(shard, Holder([holder; 16]), Duration::from_secs(3_600))
        .await;
    match outcome.unwrap() {
        AcquireOutcome::Acquired(lease) => lease,
        AcquireOutcome::HeldByOther { .. } => panic!("the lease is held by another process"),
    }
}

impl Host {
    pub(crate) async fn new(backend: Backend) -> Self {
        Host::with_wrapped_backend(backend, |objects| objects).await
    }

    /// Creates a host whose object store is wrapped by `wrap`.
    pub(crate) async fn with_wrapped_backend(
        backend: Backend,
        wrap: impl FnOnce(Arc<dyn ObjectBackend>) -> Arc<dyn ObjectBackend>,
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let faults = Arc::new(FaultInjector::default());
        let store = Store::open_sqlite(&folder.path().join("data")).await;
        let middleware = Arc::new(FaultMiddleware(Arc::clone(&faults)));
        let store = store.unwrap().with_middleware(middleware);
        let (objects, server) = match backend {
            Backend::Folder => (in_folder(folder.path()).await, None),
            Backend::S3Server => {
                let server = S3Server::start().await;
                (on_server(&server), Some(server))
            }
            Backend::Garage => (on_garage(), None),
        };
        let faulty = FaultyBackend {
            objects: wrap(Arc::clone(&objects)),
            faults: Arc::clone(&faults),
        };
        let bucket = HostBucket::new(Arc::new(faulty), "backup/host-1").unwrap();

        let space = constitution().id();
        let lease = acquire_lease(&store, &space, 1).await;
        let new_space = NewSpace {
            space,
            constitution: constitution().canonical(),
            read_key: None,
        };
        store.host_space(&lease, &new_space).await.unwrap();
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

    /// Simulates another process taking over the shard.
    pub(crate) async fn take_over(&mut self) {
        assert!(self.folder.path().exists());
        self.store.release_lease(&self.lease).await.unwrap();
        self.terms += 1;
        self.lease = acquire_lease(&self.store, &self.space, self.terms).await;
    }

    pub(crate) async fn commit(&self, numbers: Range<usize>) {
        let versions: Vec<_> = numbers.map(version).collect();
        let records = versions.iter().map(|row| RecordRow {
            key: row.key.clone(),
            current: row.id,
            first: None,
        });
        let batch = Batch {
            records: records.collect(),
            inserts: versions,
            ..Batch::default()
        };
        let batches = [SpaceBatch::new(self.space, batch)];
        for result in self.store.commit(&[self.lease], &batches).await.unwrap() {
            result.unwrap();
        }
    }

    /// Drops the bodies of versions, as if they had been superseded.
    pub(crate) async fn drop_bodies(&mut self, numbers: impl IntoIterator<Item = usize>) {
        let numbers: Vec<usize> = numbers.into_iter().collect();
        let batch = Batch {
            drop_bodies: numbers.iter().map(|number| version(*number).id).collect(),
            ..Batch::default()
        };
        let batches = [SpaceBatch::new(self.space, batch)];
        for result in self.store.commit(&[self.lease], &batches).await.unwrap() {
            result.unwrap();
        }
        self.dropped.extend(numbers);
    }

    /// Runs all steps of a compaction.
    pub(crate) async fn compact(&self) -> Result<(Compaction, CompactionStats), BackupError> {
        self.compact_under(&self.lease).await
    }

    pub(crate) async fn compact_under(
        &self,
        lease: &Lease,
    ) -> Result<(Compaction, CompactionStats), BackupError> {
        let new_writer_id = [0x10 + self.terms; 16];
        let store = &*self.store;
        let bucket = &self.bucket;
        let mut compaction =
            Compaction::plan(store, bucket, lease, &self.space, NOW, SEGMENT_BYTES).await?;
        let mut total = CompactionStats::default();
        loop {
            let stats = compaction.step(store, bucket, new_writer_id, NOW).await?;
            total.written += stats.written;
            total.deleted += stats.deleted;
            if !stats.has_more {
                return Ok((compaction, total));
            }
            total.has_more = true;
        }
    }

    pub(crate) async fn delete(&self) -> Result<bool, BackupError> {
        delete_space(
            DeletionPermit::FOR_TESTS,
            &self.store,
            &self.bucket,
            &self.lease,
            &self.space,
            NOW,
        )
        .await
    }

    pub(crate) async fn execute(&self, statement: &str) {
        Database::open(self.folder.path().join("data"))
            .execute(statement)
            .await;
    }

    /// Starts hosting the space again.
    pub(crate) async fn host_again(&self) -> Result<HostedSpace, StoreError> {
        let new_space = NewSpace {
            space: self.space,
            constitution: constitution().canonical(),
            read_key: None,
        };
        self.store.host_space(&self.lease, &new_space).await
    }

    pub(crate) async fn needs_compaction(&self) -> bool {
        let pending = self
            .store
            .spaces_to_compact(self.lease.shard, Duration::ZERO, 9);
        !pending.await.unwrap().is_empty()
    }

    pub(crate) async fn flush(&self) -> Result<FlushStats, BackupError> {
        self.flush_under(&self.lease).await
    }

    pub(crate) async fn flush_under(&self, lease: &Lease) -> Result<FlushStats, BackupError> {
        let new_writer_id = [0x10 + self.terms; 16];
        flush_space(
            &self.store,
            &self.bucket,
            lease,
            &self.space,
            new_writer_id,
            NOW,
            SEGMENT_BYTES,
        )
        .await
    }

    /// Backs up all pending space metadata.
    pub(crate) async fn back_up_all_metadata(&self) -> Result<(), BackupError> {
        for pending in self
            .store
            .pending_metadata_backups(self.lease.shard, 99)
            .await?
        {
            back_up_metadata(&self.store, &self.bucket, &self.lease, &pending).await?;
        }
        Ok(())
    }

    /// Flushes until nothing is pending.
    pub(crate) async fn flush_all(&self) -> Result<FlushStats, BackupError> {
        let mut total = FlushStats::default();
        loop {
            let flushed = self.flush().await?;
            total.segments += flushed.segments;
            total.versions += flushed.versions;
            total.bytes += flushed.bytes;
            if !flushed.has_more {
                return Ok(total);
            }
        }
    }

    /// Asserts that every segment is intact, matches the store and has a writer marker. Returns the
    /// version ids.
    pub(crate) async fn check_bucket(&self) -> BTreeSet<String> {
        let keys = self.all_keys().await;
        let mut ids = BTreeSet::new();
        for segment in self.bucket.list_segments(&self.space).await.unwrap() {
            let marker_key = format!(
                "backup/host-1/host/writers/{}/{}.json",
                self.space,
                hex::encode(&segment.writer)
            );
            assert!(keys.contains(&marker_key), "{marker_key} in {keys:?}");

            let bytes = self
                .bucket
                .get_segment(&self.space, &segment.writer, &segment.name)
                .await
                .unwrap();
            assert_eq!(bytes.len() as u64, segment.bytes);

            for value in segment_versions(&bytes) {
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
                let expected_body = row.body.filter(|_| !self.dropped.contains(&number));
                assert_eq!(body, expected_body, "version {number}");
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

    /// The ids of all versions in the bucket, whole or stub.
    pub(crate) async fn ids_in_bucket(&self) -> BTreeSet<String> {
        let mut ids = BTreeSet::new();
        for segment in self.bucket.list_segments(&self.space).await.unwrap() {
            let read = self
                .bucket
                .get_segment(&self.space, &segment.writer, &segment.name);
            for value in segment_versions(&read.await.unwrap()) {
                let id = value.as_object().unwrap().get("id").unwrap();
                ids.insert(id.as_str().unwrap().to_owned());
            }
        }
        ids
    }

    /// Deletes one recorded segment from the bucket.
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

    /// Writes one of the host's own segments with a version that the store lacks, as after a
    /// database rollback.
    pub(crate) async fn put_newer_segment(&self) {
        let own = self.recorded_segments().await;
        let (writer, ..) = own.first().unwrap();
        let id = version_id(1_000);
        let bytes = format!("{{\"v\":8,\"versions\":[{{\"id\":\"{id}\",\"key\":\"key-1000\"}}]}}");
        let put = self.bucket.put_segment(&self.space, writer, 999, bytes);
        put.await.unwrap();
    }

    /// Writes a segment as a foreign store writer, as in a shared folder.
    pub(crate) async fn put_foreign_segment(&self) {
        let bytes = br#"{"v":8,"versions":[]}"#.as_slice();
        let put = self.bucket.put_segment(&self.space, &[0xee; 16], 1, bytes);
        let name = put.await.unwrap().to_string();
        // Record it, as a restore would.
        let row = SegmentRow {
            writer: [0xee; 16],
            counter: 1,
            name,
            bytes: bytes.len() as u64,
            versions: Vec::new(),
        };
        let store = &*self.store;
        let lease = &self.lease;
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

    /// Writer, name and length of each segment recorded in the store.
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
