//! A restore infers from the backups whether the host used to be free.

use backup::HostBucket;
use backup::restore_records;
use billing::migration::spent_payment;
use billing::policy::Policy;
use minca_hosting::policy::FreeTier;
use minca_hosting::subscription::SubscriptionId;
use store::Store;

use super::attach::{SignedCall, attach_body, secret, status};
use super::{Host, NOW, key, settings};

/// Whether a new database that is restored from `bucket` gives every subscription a grace period.
async fn starts_grace(bucket: &HostBucket, policy: &Policy) -> bool {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open_sqlite(folder.path()).await.unwrap();
    let restored = restore_records(&store, bucket, &secret(), policy, NOW).await;
    assert_eq!(restored.unwrap().restored, 1);
    store.record_billing_mode(false, NOW).await.unwrap() > 0
}

#[tokio::test]
async fn neither_a_free_tier_account_nor_a_balance_starts_a_grace_period() {
    let host = Host::start_with(&settings(), Policy::free(None), || NOW).await;
    let body = attach_body(&key("account"), None);
    let attach = SignedCall::new("PUT", &key("subscription"), body, NOW);
    status(&attach.send(&host).await);
    let bucket = host.bucket().await;
    assert!(starts_grace(&bucket, &Policy::paid()).await);

    let with_free_tier = Policy {
        free_tier: Some(FreeTier {
            account_bytes: 1,
            space_writers: 1,
            space_bytes: 1,
            window_days: 1,
            grace_days: 1,
            keep_days: 1,
            idle_days: None,
        }),
        ..Policy::paid()
    };
    assert!(!starts_grace(&bucket, &with_free_tier).await);

    let id = SubscriptionId::Account(key("subscription").did());
    let entry = spent_payment("card:1", NOW);
    let secret = secret();
    let put = bucket.put_ledger_entry(&id, &entry, &secret);
    put.await.unwrap();
    assert!(!starts_grace(&bucket, &Policy::paid()).await);
}
