//! Damage to the checkpoints or the owner record, and faulty reads of them, start no
//! host-wide action. Only the installation that the owner record names can change the bucket.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use backup::{
    BucketGuard, DatabaseSharing, FileLocation, FolderIdentity, HostBucket, LastRun, OWNER_KEY,
    OwnerRecord, Restore, StorageLocation,
};
use billing::document::BucketSecret;
use billing::policy::Policy;
use bucket::{BucketError, ReadOutcome};
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use object_store::memory::InMemory;
use store::{Holder, Milestone, Store};
use tempfile::TempDir;
use testkit::flaky_bucket::FlakyBucket;

/// More reads than one request retries, and fewer than the confirmation of damage takes.
const FAULTY_READS: usize = 12;

struct Setup {
    _folder: TempDir,
    store: Arc<Store>,
    objects: FlakyBucket<InMemory>,
    bucket: HostBucket,
}

impl Setup {
    /// A database and a bucket that are both at checkpoint `count`.
    async fn new(count: u64) -> Setup {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open_sqlite(folder.path()).await.unwrap());
        store.detector().arm(store.watermark().await.unwrap());
        let objects = FlakyBucket::without_faults(Arc::new(InMemory::new()));
        let bucket = HostBucket::new(Arc::new(objects.clone()), "").unwrap();
        let guarded = bucket
            .clone()
            .with_checkpoints(Arc::clone(&store), DatabaseSharing::Exclusive);
        for _ in 0..count {
            guarded.checkpoint().await.unwrap();
        }
        Setup {
            _folder: folder,
            store,
            objects,
            bucket,
        }
    }

    async fn read(&self, key: &str) -> String {
        let bytes = self
            .bucket
            .objects()
            .get(key, 4_096)
            .await
            .unwrap()
            .unwrap();
        String::from_utf8(bytes.into()).unwrap()
    }

    async fn write(&self, key: &str, text: String) {
        self.bucket.objects().put(key, text).await.unwrap();
    }

    /// Whether a starting host recovers.
    async fn recovers(&self) -> bool {
        let restore = Restore {
            store: &self.store,
            bucket: &self.bucket,
            lease_ttl: Duration::from_secs(60),
            policy: Policy::paid(),
            ledgers: backup::LedgerScope::OfChangedSubscriptions,
            read_secret: Box::new(|| Ok(BucketSecret::from_host_seed(&[1; 32]))),
            clock: || 1,
            progress: backup::RestoreProgress::default(),
        };
        Box::pin(restore.recover(Holder([1; 16])))
            .await
            .unwrap()
            .is_some()
    }

    /// The bucket behind a guard that checks before every change. `folder` identifies the database.
    fn guarded(&self, folder: &str) -> HostBucket {
        self.guarded_with_period(folder, Duration::ZERO)
    }

    /// The bucket behind a guard whose check permits changes for `period`.
    fn guarded_with_period(&self, folder: &str, period: Duration) -> HostBucket {
        let location = StorageLocation {
            folder: Some(FolderIdentity {
                inode: folder.to_owned(),
                mount: String::new(),
            }),
            ..StorageLocation::default()
        };
        let bucket = self.bucket.clone();
        let store = Arc::clone(&self.store);
        let guard = BucketGuard::new(bucket, store, location, LastRun::default(), period);
        let bucket = self.bucket.clone().with_guard(Arc::new(guard));
        bucket.with_checkpoints(Arc::clone(&self.store), DatabaseSharing::Exclusive)
    }

    async fn is_scrub_requested(&self) -> bool {
        self.store
            .milestone(Milestone::ScrubRequest)
            .await
            .unwrap()
            .is_some()
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_damaged_checkpoint_is_rewritten_and_starts_a_recovery_only_if_it_may_hide_a_rollback() {
    let check = async |key, is_running, expects_recovery| {
        let setup = Setup::new(3).await;
        setup.write(key, String::new()).await;
        let recovers = if is_running {
            setup
                .bucket
                .repair_checkpoints(&setup.store)
                .await
                .unwrap()
                .needs_recovery()
        } else {
            setup.recovers().await
        };
        assert_eq!(recovers, expects_recovery, "{key}");
        assert!(setup.read(key).await.starts_with("3 "));
        assert!(!setup.recovers().await);
    };
    tokio::join!(
        check("host/checkpoint/2", true, false),
        check("host/checkpoint/4", true, false),
        check("host/checkpoint/2", false, false),
        check("host/checkpoint/4", false, true),
    );
}

#[tokio::test]
async fn faulty_reads_of_checkpoints_neither_start_nor_hide_a_recovery() {
    let setup = Setup::new(1).await;
    setup.objects.corrupt_reads(FAULTY_READS);
    assert!(!setup.recovers().await);

    let rolled_back = Setup::new(0).await;
    setup.objects.corrupt_reads(FAULTY_READS);
    let status = setup.bucket.repair_checkpoints(&rolled_back.store).await;
    assert!(status.unwrap().needs_recovery());
}

#[tokio::test]
#[ignore = "slow"]
async fn lasting_faulty_reads_overwrite_no_checkpoint() {
    let setup = Setup::new(1).await;
    let rolled_back = Setup::new(0).await;
    setup.objects.corrupt_reads(usize::MAX);
    assert!(
        setup
            .bucket
            .repair_checkpoints(&rolled_back.store)
            .await
            .is_err()
    );
    setup.objects.corrupt_reads(0);
    assert!(setup.read("host/checkpoint/1").await.starts_with("1 "));
}

#[tokio::test]
async fn faulty_reads_of_the_owner_record_start_no_scrub_but_its_loss_does() {
    let setup = Setup::new(0).await;
    let bucket = setup.guarded("original");
    bucket.checkpoint().await.unwrap();
    let record = setup.read(OWNER_KEY).await;
    setup.objects.corrupt_reads(FAULTY_READS);
    bucket.checkpoint().await.unwrap();
    assert!(!setup.is_scrub_requested().await);
    setup.bucket.objects().delete(OWNER_KEY).await.unwrap();
    let refused = setup.guarded("copy").checkpoint().await;
    assert_matches!(refused, Err(BucketError::OtherOwner(_)));
    bucket.checkpoint().await.unwrap();
    assert!(setup.is_scrub_requested().await);
    assert_eq!(setup.read(OWNER_KEY).await, record);
}

#[tokio::test]
async fn a_bucket_that_goes_back_in_time_starts_a_scrub() {
    let setup = Setup::new(0).await;
    let bucket = setup.guarded("original");
    for _ in 0..2 {
        bucket.checkpoint().await.unwrap();
    }
    assert!(!setup.is_scrub_requested().await);
    setup
        .bucket
        .objects()
        .delete("host/checkpoint/2")
        .await
        .unwrap();
    bucket.checkpoint().await.unwrap();
    assert!(setup.is_scrub_requested().await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_damaged_owner_record_is_rewritten_and_is_not_another_installations() {
    let setup = Setup::new(0).await;
    let bucket = setup.guarded("original");
    bucket.checkpoint().await.unwrap();
    let record = setup.read(OWNER_KEY).await;
    setup
        .write(OWNER_KEY, record.replace(r#""run":""#, r#""run":"x"#))
        .await;
    bucket.checkpoint().await.unwrap();
    assert_eq!(setup.read(OWNER_KEY).await, record);
    assert!(!setup.is_scrub_requested().await);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_altered_owner_record_is_damaged_and_a_faulty_read_is_not() {
    let setup = Setup::new(1).await;
    let owner = OwnerRecord {
        store: "SQLite".into(),
        database: "first".into(),
        host: "did".into(),
        ..OwnerRecord::default()
    };
    setup.bucket.put_owner(&owner).await.unwrap();
    setup.objects.corrupt_reads(FAULTY_READS);
    assert!(
        matches!(setup.bucket.get_owner().await, Ok(ReadOutcome::Valid(found)) if found == owner)
    );
    setup
        .write(
            OWNER_KEY,
            setup.read(OWNER_KEY).await.replace("first", "other"),
        )
        .await;
    assert!(matches!(
        setup.bucket.get_owner().await,
        Ok(ReadOutcome::Corrupt)
    ));
    assert!(setup.bucket.matches_database(&setup.store).await.unwrap());
    assert!(
        !setup
            .bucket
            .matches_database(&Setup::new(0).await.store)
            .await
            .unwrap()
    );
}

fn file_location() -> FileLocation {
    FileLocation {
        space: ContentId::of(b"a space"),
        writer: [1; 16],
        file: FileId::parse(&"cd".repeat(32)).unwrap(),
    }
}

/// Tries every kind of change through `bucket`, and returns the errors. Asserts that no object
/// changes.
async fn refused_changes(setup: &Setup, bucket: &HostBucket) -> Vec<BucketError> {
    let location = file_location();
    let upload = setup.bucket.begin_upload(&location).await.unwrap();
    let list = || setup.bucket.objects().list("host").try_collect::<Vec<_>>();
    let before = list().await.unwrap();
    let objects = bucket.objects();
    let mut results = Vec::new();
    let put = bucket.put_file(&location, vec!["x".into()]);
    results.push(put.await);
    results.push(bucket.begin_upload(&location).await.map(drop));
    let part = bucket.upload_part(&location, &upload, 0, vec!["x".into()]);
    results.push(part.await.map(drop));
    results.push(bucket.complete_upload(&location, &upload, Vec::new()).await);
    results.push(bucket.abort_upload(&location, &upload).await);
    results.push(objects.put("host/new", "x").await);
    results.push(objects.copy(OWNER_KEY, "host/copy").await);
    results.push(objects.delete(OWNER_KEY).await);
    objects.probe().await.unwrap_err();

    assert_eq!(list().await.unwrap(), before);
    let files = setup.bucket.list_files(&location.space).await.unwrap();
    assert!(files.is_empty());
    results.into_iter().map(Result::unwrap_err).collect()
}

#[tokio::test]
async fn another_installation_cannot_change_the_bucket_in_any_way() {
    let setup = Setup::new(0).await;
    setup.guarded("original").checkpoint().await.unwrap();
    for error in refused_changes(&setup, &setup.guarded("copy")).await {
        assert_matches!(error, BucketError::OtherOwner(_), "{error}");
    }
}

#[tokio::test]
async fn an_unverified_host_reads_but_treats_changes_as_an_outage() {
    let setup = Setup::new(0).await;
    let bucket = setup.guarded("original");
    bucket.checkpoint().await.unwrap();
    setup.store.detector().set_unverified();
    for error in refused_changes(&setup, &bucket).await {
        assert_matches!(error, BucketError::Unavailable(_), "{error}");
    }
    let owner = bucket.get_owner().await.unwrap();
    assert!(matches!(owner, ReadOutcome::Valid(_)));
}

#[tokio::test]
async fn writes_within_one_period_share_an_ownership_check() {
    let setup = Setup::new(0).await;
    let bucket = setup.guarded_with_period("original", Duration::from_secs(3_600));
    bucket.checkpoint().await.unwrap();
    // Another check would notice that the record is missing, and write it again.
    setup.bucket.objects().delete(OWNER_KEY).await.unwrap();
    let location = file_location();
    bucket.put_file(&location, vec!["x".into()]).await.unwrap();
    let owner = bucket.get_owner().await.unwrap();
    assert!(matches!(owner, ReadOutcome::Missing));
}

#[tokio::test]
async fn a_take_over_or_another_bucket_requires_a_new_check_of_the_names() {
    let Setup { store, bucket, .. } = &Setup::new(0).await;
    let check = || backup::check_names(store, bucket, backup::StrayScope::Host);
    let is_checked = async || backup::are_names_checked(store).await.unwrap();
    let open = |location| backup::record_bucket_location(store, location);

    open("first").await.unwrap();
    check().await.unwrap();
    open("first").await.unwrap();
    assert!(is_checked().await, "a restart changes nothing");

    open("second").await.unwrap();
    assert!(!is_checked().await);

    check().await.unwrap();
    let location = StorageLocation::default();
    let last_run = LastRun::default();
    let bucket = bucket.clone();
    let store = Arc::clone(store);
    let guard = BucketGuard::new(bucket, store, location, last_run, Duration::ZERO);
    guard.take_over().await.unwrap();
    assert!(!is_checked().await);
}
