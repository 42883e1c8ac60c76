//! A subscription's backup waits neither for maintenance nor for another subscription.

use std::sync::Arc;

use api::hosting::{ServiceParts, SubscriptionService};
use bucket::{Bucket, FolderStore};
use hosting::document::BucketSecret;
use hosting::policy::Policy;
use hosting::subscription::{Subscription, SubscriptionId};
use jobs::{JobMetrics, Queue};
use minca_record::content_id::ContentId;
use store::{SqliteStore, SubscriptionChange, Subscriptions};
use testkit::bad_vendor::{BadVendor, PutFault};
use testkit::eventually;
use tokio::sync::Semaphore;

fn now() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

#[tokio::test]
async fn a_backup_completes_while_the_sweep_and_another_backup_hang() {
    static SWEEPING: Semaphore = Semaphore::const_new(0);
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(
        SqliteStore::open(&folder.path().join("data"))
            .await
            .unwrap(),
    );
    let objects = FolderStore::open(folder.path().join("bucket"), "host").await;
    let objects = BadVendor::without_faults(Arc::new(objects.unwrap()));
    let retention = Arc::new(store::RetentionClock::new(Arc::clone(&store) as _, now));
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
    subscribe(lapsed, 2).await;
    let (stuck, stuck_revision) = subscribe(stuck, now() + 86_400).await;
    let name = hosting::document::document_name(&stuck);
    objects.break_puts(&name, PutFault::Hang);
    let service = SubscriptionService::start(ServiceParts {
        retention,
        store: Arc::clone(&store) as _,
        bucket: Bucket::new(Arc::new(objects.clone()), "").unwrap(),
        secret: BucketSecret::of_host(&[1; 32]),
        policy: Policy::paid(),
        clock: now,
        due: Queue::default(),
        metrics: JobMetrics::register(&prometheus::Registry::new()).unwrap(),
        is_in_charge: Box::new(|| true),
        has_others: false,
        // The sweep calls this after removing the lapsed subscription.
        spaces_changed: Box::new(|| {
            SWEEPING.add_permits(1);
            Box::pin(std::future::pending())
        }),
    });
    eventually!(SWEEPING.available_permits() > 0 && objects.broken_puts() > 0);

    let (healthy, revision) = subscribe(healthy, now() + 86_400).await;
    assert!(service.wait_for_document(&healthy, revision).await);
    objects.let_go();
    assert!(service.wait_for_document(&stuck, stuck_revision).await);
    service.stop().await;
}
