//! When the sweep searches the bucket for misnamed objects.

use std::sync::Arc;

use backup::{HostBucket, restore_records};
use billing::document::BucketSecret;
use billing::policy::Policy;
use billing::subscription::Subscription;
use control_plane::billing::SubscriptionService;
use control_plane::jobs::Sweep;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use store::{Milestone, Store, SubscriptionChange};
use testkit::flaky_bucket::FlakyBucket;

const MISNAMED: &str = "host/ledger/unfinished-copy.tmp";

fn clock() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

fn secret() -> BucketSecret {
    BucketSecret::from_host_seed(&[1; 32])
}

struct Fixture {
    _folder: tempfile::TempDir,
    store: Arc<Store>,
    objects: FlakyBucket<InMemory>,
    bucket: HostBucket,
    service: SubscriptionService,
}

impl Fixture {
    async fn new() -> Fixture {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open_sqlite(folder.path()).await.unwrap());
        let retention = store::RetentionClock::new(Arc::clone(&store), clock);
        retention.read().await.unwrap();
        let objects = FlakyBucket::without_faults(Arc::default());
        let bucket = HostBucket::new(Arc::new(objects.clone()), "").unwrap();
        let policy = Policy::paid();
        let service =
            SubscriptionService::new(Arc::clone(&store), bucket.clone(), secret(), policy, clock)
                .with_scrub_interval(std::time::Duration::from_secs(7 * 86_400));
        Fixture {
            _folder: folder,
            store,
            objects,
            bucket,
            service,
        }
    }

    /// Adds a subscription that is due, and sweeps. Returns whether the sweep deleted it.
    async fn sweep_deletes(&self, name: &str) -> bool {
        let id = SubscriptionId::Space(ContentId::of(name.as_bytes()));
        let lapsed = Subscription::new(id, 1);
        let change = SubscriptionChange::new(&lapsed, None);
        self.store.write_subscription(&change).await.unwrap();

        let report = Sweep::new(&self.service).run().await.unwrap();
        let is_deleted = self.store.subscription(&id).await.unwrap().is_none();
        assert!(report.ran && report.held_back != is_deleted, "{report:?}");
        is_deleted
    }

    async fn put(&self, key: &str) {
        self.objects.put(&key.into(), "{}".into()).await.unwrap();
    }

    /// Asserts that the misnamed object stops each sweep until it is gone.
    async fn assert_held_back(&self) {
        assert!(!self.sweep_deletes("held back").await);
        assert!(!self.sweep_deletes("held back again").await);
        self.objects.delete(&MISNAMED.into()).await.unwrap();
        assert!(self.sweep_deletes("released").await);
    }
}

#[tokio::test]
async fn a_sweep_lists_no_more_beside_large_ledgers() {
    let fixture = Fixture::new().await;
    assert!(fixture.sweep_deletes("first").await);
    fixture.objects.take_counts();
    assert!(fixture.sweep_deletes("second").await);
    let listings = fixture.objects.take_counts().lists;

    let ledger = format!("host/ledger/space%3A{}", ContentId::of(b"payer"));
    for number in 0..5_000_u32 {
        let name = ContentId::of(&number.to_be_bytes());
        fixture.put(&format!("{ledger}/{name}")).await;
    }
    fixture.objects.take_counts();
    assert!(fixture.sweep_deletes("third").await);
    println!("{listings} listings for a sweep with one due subscription");
    assert_eq!(fixture.objects.take_counts().lists, listings);
    assert!(listings <= 15);
}

#[tokio::test]
async fn nothing_is_checked_or_swept_while_references_are_unknown() {
    let fixture = Fixture::new().await;
    let store = &fixture.store;
    let id = SubscriptionId::Space(ContentId::of(b"due"));
    let lapsed = Subscription::new(id, 1);
    let change = SubscriptionChange::new(&lapsed, None);
    store.write_subscription(&change).await.unwrap();

    for (backstop, is_swept) in [(Some(""), false), (None, true)] {
        let set = store.set_host_property(store::BACKSTOP_PROGRESS, backstop);
        set.await.unwrap();
        let report = Sweep::new(&fixture.service).run().await.unwrap();
        let is_deleted = store.subscription(&id).await.unwrap().is_none();
        assert_eq!((report.ran, is_deleted), (is_swept, is_swept));
    }
}

#[tokio::test]
async fn a_restore_requires_a_new_check() {
    let fixture = Fixture::new().await;
    assert!(fixture.sweep_deletes("first").await);

    fixture.put(MISNAMED).await;
    let secret = secret();
    let policy = Policy::paid();
    let restore = restore_records(&fixture.store, &fixture.bucket, &secret, &policy, clock());
    restore.await.unwrap();
    let store = &fixture.store;
    let end_backstop = store.set_host_property(store::BACKSTOP_PROGRESS, None);
    end_backstop.await.unwrap();
    store.finish_restoring().await.unwrap();
    fixture.assert_held_back().await;
}

#[tokio::test]
async fn a_misnamed_object_that_the_scrub_finds_stops_the_sweep() {
    let fixture = Fixture::new().await;
    assert!(fixture.sweep_deletes("first").await);

    fixture.put(MISNAMED).await;
    let make_due = fixture.store.set_milestone(Milestone::RecordScrub, 1);
    make_due.await.unwrap();
    while fixture.service.scrub_page().await.unwrap() {}
    fixture.assert_held_back().await;
}

#[tokio::test]
async fn an_old_check_is_repeated() {
    let fixture = Fixture::new().await;
    fixture.put(MISNAMED).await;
    let passed = format!("[0,{}]", clock() - 9 * 86_400);
    let store = &fixture.store;
    let age = store.set_host_property("names_checked", Some(&passed));
    age.await.unwrap();
    fixture.assert_held_back().await;
}
