//! The merge of the bucket's spaces into a lost or rolled-back database: its requests, its store
//! operations and its memory.

use std::alloc::System;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use backup::{
    HostBucket, Restore, RestoreError, RestorePhase, RestoreProgress, RestoreSummary, SpaceMetadata,
};
use billing::document::BucketSecret;
use billing::policy::Policy;
use minca_record::content_id::ContentId;
use object_store::memory::InMemory;
use parking_lot::Mutex;
use rows::Batch;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use store::postgres::{PostgresOptions, migrate};
use store::{
    Holder, Lease, Middleware, NewSpace, Next, Operation, Shard, SpaceBatch, Store, StoreError,
    StoreResult,
};
use tempfile::TempDir;
use testkit::flaky_bucket::FlakyBucket;
use testkit::postgres_server::new_database;
use testkit::signer;

use crate::spaces::fixture::version;
use crate::support::in_folder;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const TTL: Duration = Duration::from_secs(600);
/// The time of every merge. It is later than any write.
const NOW: u64 = 9_000_000_000;

fn heap_bytes() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

/// Records the store's operations, and can fail one of them.
#[derive(Default)]
struct Observer(Mutex<Observed>);

#[derive(Default)]
struct Observed {
    names: Vec<&'static str>,
    running: usize,
    max_running: usize,
    max_heap: usize,
    /// The name of the operation that fails, and how many calls of it succeed first.
    failure: Option<(&'static str, usize)>,
}

impl Observed {
    fn calls(&self, name: &str) -> usize {
        self.names.iter().filter(|called| **called == name).count()
    }
}

#[async_trait]
impl Middleware for Observer {
    async fn call(&self, operation: Operation, next: Next<'_>) -> StoreResult<()> {
        {
            let mut seen = self.0.lock();
            if seen.failure == Some((operation.name, seen.calls(operation.name))) {
                seen.failure = None;
                return Err(StoreError::Unavailable("injected".to_owned()));
            }
            seen.names.push(operation.name);
            seen.running += 1;
            seen.max_running = seen.max_running.max(seen.running);
            seen.max_heap = seen.max_heap.max(heap_bytes());
        }
        let result = next.await;
        self.0.lock().running -= 1;
        result
    }
}

struct Setup {
    folder: TempDir,
    store: Arc<Store>,
    observer: Arc<Observer>,
    objects: FlakyBucket<InMemory>,
    bucket: HostBucket,
    progress: RestoreProgress,
}

impl Setup {
    async fn on_sqlite() -> Setup {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open_sqlite(&folder.path().join("data")).await;
        Setup::new(folder, &store.unwrap())
    }

    /// A database with `shards` shards, and a pool with two general connections.
    async fn on_postgres(shards: u32) -> Setup {
        let options = PostgresOptions::new(&new_database(), 5, TTL).unwrap();
        migrate(&options, Some(shards)).await.unwrap();
        let store = Store::open_postgres(&options).await.unwrap();
        Setup::new(tempfile::tempdir().unwrap(), &store)
    }

    fn new(folder: TempDir, store: &Store) -> Setup {
        let observer = Arc::new(Observer::default());
        let objects = FlakyBucket::without_faults(Arc::new(InMemory::new()));
        Setup {
            folder,
            store: store.with_middleware(Arc::<Observer>::clone(&observer)),
            observer,
            bucket: HostBucket::new(Arc::new(objects.clone()), "").unwrap(),
            objects,
            progress: RestoreProgress::default(),
        }
    }

    fn restore(&self) -> Restore<'_> {
        Restore {
            store: &self.store,
            bucket: &self.bucket,
            lease_ttl: TTL,
            policy: Policy::paid(),
            ledgers: backup::LedgerScope::OfChangedSubscriptions,
            read_secret: Box::new(|| Ok(BucketSecret::from_host_seed(&[1; 32]))),
            clock: || NOW,
            progress: self.progress.clone(),
        }
    }

    /// Begins a recovery, as a host does that finds the bucket ahead of the database.
    async fn begin_recovery(&self) {
        let epoch = self.store.watermark().await.unwrap().epoch;
        self.store.begin_recovery(epoch, 1).await.unwrap();
        // A real host would reopen the store, because an earlier recovery has armed the detector.
        let watermark = self.store.watermark().await.unwrap();
        self.store.detector().arm(watermark);
        self.objects.take_listings();
        *self.observer.0.lock() = Observed::default();
    }

    async fn recover(&self) -> Result<RestoreSummary, RestoreError> {
        let recovered = self.restore().recover(Holder([1; 16])).await?;
        Ok(recovered.unwrap())
    }

    async fn back_up(&self, documents: &[SpaceMetadata]) {
        for document in documents {
            self.bucket.put_metadata(document).await.unwrap();
        }
    }

    /// The lease of shard 0, which has every space on SQLite.
    async fn lease(&self) -> Lease {
        let leases = self.store.acquire_leases(Holder([2; 16]), &[Shard(0)], TTL);
        leases.await.unwrap()[0]
    }

    /// Hosts a space and backs it up. Returns the backup.
    async fn host(&self, lease: &Lease, document: &SpaceMetadata) -> SpaceMetadata {
        let space = NewSpace {
            space: document.space,
            constitution: document.constitution.clone(),
            read_key: None,
        };
        let row = self.store.host_space(lease, &space).await.unwrap();
        let backup = SpaceMetadata::from(&row);
        self.bucket.put_metadata(&backup).await.unwrap();
        let marked = self
            .store
            .mark_metadata_backed_up(lease, &row.space, row.revision);
        marked.await.unwrap();
        backup
    }

    async fn restore_order(&self) -> Vec<ContentId> {
        let spaces = self.store.spaces_to_restore(Shard(0), usize::MAX);
        spaces.await.unwrap()
    }

    fn has_listed_all_markers(&self) -> bool {
        let listings = self.objects.take_listings();
        listings.iter().any(|prefix| prefix == "host/writers")
    }
}

/// The metadata backups of `count` different spaces.
fn documents(count: usize) -> Vec<SpaceMetadata> {
    let side = count.isqrt() + 1;
    let keys: Vec<_> = (0..2 * side as u64).map(signer::key).collect();
    let document = |number: usize| {
        let founders = [&keys[number % side], &keys[side + number / side]];
        let constitution = signer::space(&founders, &[]);
        SpaceMetadata {
            space: constitution.id(),
            constitution: constitution.canonical(),
            read_key: None,
            revision: 1,
            by_operator: true,
        }
    };
    (0..count).map(document).collect()
}

#[tokio::test]
async fn documents_are_read_concurrently_within_the_descriptors() {
    let documents = documents(140);
    for (descriptors, expected) in [(32, 32), (1_024, 128)] {
        let mut setup = Setup::on_sqlite().await;
        setup.back_up(&documents).await;
        setup.bucket = setup.bucket.with_descriptors(descriptors);

        setup.begin_recovery().await;
        assert_eq!(setup.recover().await.unwrap().scheduled, 140);
        assert_eq!(setup.objects.max_concurrent_gets(), expected);
    }
}

#[tokio::test]
async fn a_lost_database_takes_priorities_from_the_markers_even_after_an_interruption() {
    let setup = Setup::on_sqlite().await;
    let documents = documents(5);
    setup.back_up(&documents).await;
    let written = documents[2].space;
    let marker = setup.bucket.put_writer_marker(&written, &[1; 16], 1, None);
    marker.await.unwrap();

    setup.begin_recovery().await;
    setup.observer.0.lock().failure = Some(("finish_recovery", 0));
    setup.recover().await.unwrap_err();
    assert!(setup.has_listed_all_markers());

    assert_eq!(setup.recover().await.unwrap().scheduled, 5);
    assert!(setup.has_listed_all_markers());
    assert_eq!(setup.restore_order().await[0], written);
}

#[tokio::test]
async fn a_rollback_takes_priorities_from_the_database() {
    let setup = Setup::on_sqlite().await;
    let documents = documents(3);
    let [written, idle, lost] = [0, 1, 2].map(|index| documents[index].space);
    let lease = setup.lease().await;
    setup.host(&lease, &documents[0]).await;
    setup.host(&lease, &documents[1]).await;
    setup.back_up(&documents[2..]).await;
    let batch = Batch {
        inserts: vec![version(1)],
        ..Batch::default()
    };
    let batches = [SpaceBatch::new(written, batch)];
    let results = setup.store.commit(&[lease], &batches).await.unwrap();
    assert!(results[0].is_ok());

    setup.begin_recovery().await;
    setup.recover().await.unwrap();
    assert!(!setup.has_listed_all_markers());
    assert_eq!(setup.restore_order().await, [lost, written, idle]);
}

#[tokio::test]
async fn a_backup_that_a_stale_listing_omits_is_merged() {
    let setup = Setup::on_sqlite().await;
    setup.objects.freeze_listings("host/carried", 9).await;
    let mut backup = setup.host(&setup.lease().await, &documents(1)[0]).await;
    backup.revision += 1;
    backup.read_key = Some(signer::key(9).did());
    setup.bucket.put_metadata(&backup).await.unwrap();

    setup.begin_recovery().await;
    setup.recover().await.unwrap();
    let policy = setup.store.read_policy(&backup.space).await.unwrap();
    assert_eq!(policy.unwrap().read_key, backup.read_key);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_interrupted_invalidation_is_repeated() {
    let setup = Setup::on_sqlite().await;
    let lease = setup.lease().await;
    // The spaces have no backup, so only the invalidation can schedule them.
    for number in 0..501_u32 {
        let space = NewSpace {
            space: ContentId::of(&number.to_be_bytes()),
            constitution: b"{}".to_vec(),
            read_key: None,
        };
        setup.store.host_space(&lease, &space).await.unwrap();
    }

    setup.begin_recovery().await;
    setup.observer.0.lock().failure = Some(("invalidate_spaces", 1));
    setup.recover().await.unwrap_err();
    let status = setup.progress.status().unwrap();
    assert_eq!(
        (status.phase, status.count),
        (RestorePhase::Invalidation, 500)
    );
    assert_eq!(setup.restore_order().await.len(), 500);

    assert_eq!(setup.recover().await.unwrap().released, 0);
    assert_eq!(setup.restore_order().await.len(), 501);
}

#[tokio::test]
async fn a_process_that_waits_for_another_recovery_says_so() {
    let setup = Setup::on_sqlite().await;
    setup.begin_recovery().await;
    let lease = setup.lease().await;

    let release = async {
        while setup.progress.status().is_none() {
            tokio::task::yield_now().await;
        }
        assert_eq!(
            setup.progress.status().unwrap().phase,
            RestorePhase::Waiting
        );
        setup.store.release_lease(&lease).await.unwrap();
    };
    let (recovered, ()) = tokio::join!(setup.recover(), release);
    recovered.unwrap();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn the_number_of_operations_does_not_depend_on_the_shards() {
    let mut documents = documents(600);
    let mut operations = Vec::new();
    for shards in [1, 1_024] {
        let setup = Setup::on_postgres(shards).await;
        // The first round fills an empty database. The second finds a newer backup of every space.
        for _ in 0..2 {
            for document in &mut documents {
                document.revision += 1;
            }
            setup.back_up(&documents).await;
            setup.begin_recovery().await;
            assert_eq!(setup.recover().await.unwrap().scheduled, 600);
            operations.push(setup.observer.0.lock().names.len());
        }

        let rows = setup.store.hosted_spaces(None, 999).await.unwrap();
        assert_eq!(rows.len(), 600);
        assert!(rows.iter().all(|row| row.revision == documents[0].revision));
        let space = rows[0].space;
        let in_shard = setup
            .store
            .spaces_to_restore(setup.store.shard_of(&space), 999);
        assert!(in_shard.await.unwrap().contains(&space));
    }
    assert_eq!(operations[..2], operations[2..]);
    assert!(operations.iter().all(|count| *count < 60), "{operations:?}");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn concurrent_checks_never_wait_in_the_connection_pool() {
    let setup = Setup::on_postgres(8).await;
    for number in 0..140_u32 {
        let space = ContentId::of(&number.to_be_bytes());
        let marker = setup.bucket.put_purge_marker(&space, [].iter(), 1);
        marker.await.unwrap();
    }

    setup.begin_recovery().await;
    assert_eq!(setup.recover().await.unwrap().deleting, 140);
    assert_eq!(setup.objects.max_concurrent_gets(), 128);
    assert_eq!(setup.observer.0.lock().max_running, 2);
}

/// Returns the highest growth of the heap at the start of a store operation, while `count` spaces
/// are restored from a folder. A folder's listing needs more memory than a cloud bucket's, because
/// it holds all names of a directory.
async fn heap_of_restore(count: usize) -> usize {
    let mut setup = Setup::on_sqlite().await;
    let objects = in_folder(setup.folder.path()).await;
    let root = setup.folder.path().join("bucket");
    for document in documents(count) {
        let key = format!("host/carried/{}.json", document.space);
        let members = std::str::from_utf8(&document.constitution[1..]).unwrap();
        let json = format!(r#"{{"v":1,"space":{{"id":"{}",{members}}}"#, document.space);
        let marker = format!("host/writers/{}/{}.json", document.space, "ab".repeat(16));
        // Write the files directly, because the folder backend would sync each one.
        for (key, bytes) in [(key, json), (marker, "{}".to_owned())] {
            let path = root.join(key);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, bytes).unwrap();
        }
    }
    setup.bucket = HostBucket::new(objects, "").unwrap();
    let progress = RestoreProgress::default();
    setup.bucket.latest_marker_times(&progress).await.unwrap();
    assert_eq!(progress.status().unwrap().count, count as u64);

    setup.begin_recovery().await;
    let before = heap_bytes();
    assert_eq!(setup.recover().await.unwrap().scheduled, count as u64);
    setup.observer.0.lock().max_heap - before
}

#[tokio::test]
#[ignore = "measures memory, so it needs its own process"]
async fn a_restore_needs_at_most_150_bytes_per_space() {
    let small = heap_of_restore(3_000).await;
    let large = heap_of_restore(12_000).await;
    let per_space = large.saturating_sub(small) / 9_000;
    println!("{per_space} bytes per space; {small} and {large} bytes in all");
    assert!(per_space <= 150);
}
