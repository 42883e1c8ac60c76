//! A subscription's backup waits neither for maintenance nor for another subscription, and a shard
//! that moves fails no job.

use std::sync::Arc;
use std::time::Duration;

use backup::HostBucket;
use billing::document::BucketSecret;
use billing::policy::Policy;
use billing::subscription::Subscription;
use bucket::FolderStore;
use control_plane::billing::SubscriptionService;
use control_plane::jobs::LeaderJobs;
use jobs::JobMetrics;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::{Holder, Shard, Store, SubscriptionChange, Topic};
use testkit::eventually;
use testkit::flaky_bucket::{FlakyBucket, PutFault};
use tokio::sync::watch;

fn now() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

#[tokio::test]
async fn a_backup_completes_while_the_sweep_and_another_backup_hang() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(
        Store::open_sqlite(&folder.path().join("data"))
            .await
            .unwrap(),
    );
    let objects = FolderStore::open(folder.path().join("bucket"), "host").await;
    let objects = FlakyBucket::without_faults(Arc::new(objects.unwrap()));
    let retention = Arc::new(store::RetentionClock::new(Arc::clone(&store), now));
    retention.read().await.unwrap();
    let subscribe = async |space, paid_until| {
        let id = SubscriptionId::Space(space);
        let subscription = Subscription {
            paid_until,
            ..Subscription::new(id, 1)
        };
        let change = SubscriptionChange::new(&subscription, None);
        store.write_subscription(&change).await.unwrap();
        (id, subscription.revision)
    };
    let [lapsed, stuck, healthy] = [1, 2, 3].map(|number| ContentId::of(&[number]));
    let (lapsed, revision) = subscribe(lapsed, 2).await;
    store
        .mark_backed_up(
            &store::RecordKey::subscription(&lapsed),
            revision,
            store::BackupKind::Revision,
        )
        .await
        .unwrap();
    // The sweep reads this backup to confirm the lapse.
    let name = billing::document::document_name(&lapsed);
    objects.block_reads(name.rsplit('/').next().unwrap(), 0);
    let (stuck, stuck_revision) = subscribe(stuck, now() + 86_400).await;
    let name = billing::document::document_name(&stuck);
    objects.break_puts(&name, PutFault::Hang);
    let service = Arc::new(SubscriptionService::new(
        Arc::clone(&store),
        HostBucket::new(Arc::new(objects.clone()), "").unwrap(),
        BucketSecret::from_host_seed(&[1; 32]),
        Policy::paid(),
        now,
    ));
    let (_leadership, lease) = watch::channel(Some(super::acquire_leadership(&store).await));
    let metrics = JobMetrics::register(&instrumentation::Registry::new()).unwrap();
    let jobs = LeaderJobs::start(Arc::clone(&service), lease, metrics);
    eventually!(objects.broken_puts() > 0);

    let (healthy, revision) = subscribe(healthy, now() + 86_400).await;
    store.notify(Topic::Subscriptions).await.unwrap();
    eventually!(
        store
            .is_subscription_backed_up(&healthy, revision)
            .await
            .unwrap()
    );
    assert!(store.subscription(&lapsed).await.unwrap().is_some());
    objects.release();
    eventually!(
        store
            .is_subscription_backed_up(&stuck, stuck_revision)
            .await
            .unwrap()
    );
    eventually!(store.subscription(&lapsed).await.unwrap().is_none());
    jobs.stop().await;
}

#[tokio::test]
async fn the_reviews_of_a_shard_that_moved_are_left_to_its_new_owner() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open_sqlite(&folder.path().join("data")).await;
    let store = Arc::new(store.unwrap());
    let objects = FolderStore::open(folder.path().join("bucket"), "host").await;
    let service = SubscriptionService::new(
        Arc::clone(&store),
        HostBucket::new(Arc::new(objects.unwrap()), "").unwrap(),
        BucketSecret::from_host_seed(&[1; 32]),
        Policy::paid(),
        now,
    );
    let subscription = Subscription {
        paid_until: now() + 86_400,
        ..Subscription::new(SubscriptionId::Space(ContentId::of(&[1])), 1)
    };
    let change = SubscriptionChange::new(&subscription, None);
    store.write_subscription(&change).await.unwrap();
    let acquire = async |holder| {
        let leases = store.acquire_leases(Holder(holder), &[Shard(0)], Duration::from_secs(600));
        leases.await.unwrap()
    };
    let old = acquire([1; 16]).await;
    store.hand_over_leases(&old).await.unwrap();
    let new = acquire([2; 16]).await;

    for (leases, due) in [(old, 1), (new, 0)] {
        let worker = service.clone().with_shard_leases(move || leases.clone());
        worker.billing_round().await.unwrap();
        assert_eq!(store.due_reviews(now(), 10).await.unwrap().len(), due);
    }
}
