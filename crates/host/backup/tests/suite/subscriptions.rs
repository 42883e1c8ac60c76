//! Subscription backups, tested with the vectors of part 08.

use std::assert_matches;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use backup::{Backup, BackupError, HostBucket, Records};
use billing::document::{BucketSecret, decode};
use billing::policy::Policy;
use billing::subscription::Subscription;
use bucket::FolderStore;
use futures::TryStreamExt;
use minca_record::base64url;
use minca_record::file_name::encode_file_name;
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use serde_json::Value;
use store::{DeletionPermit, NewSpace, RecordKey, Store, SubscriptionChange, WriteOutcome};
use tempfile::TempDir;

struct Setup {
    folder: TempDir,
    bucket: HostBucket,
    store: Store,
    secret: BucketSecret,
    /// The key of the sealed document in the vectors. Its content follows.
    name: String,
    document: String,
    /// The subscription in that document.
    subscription: Subscription,
}

impl Setup {
    async fn new() -> Setup {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../tests/data/vectors/hosting.json"
        );
        let vectors: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let seed = text(&vectors["keys"]["host"]["seed_base64url"]);
        let secret = BucketSecret::from_host_seed(&base64url::decode_exact(&seed).unwrap());
        let case = &vectors["sealed_subscription_document"];
        let name = text(&case["bucket_key"]);
        let document = text(&case["bytes"]);
        let folder = tempfile::tempdir().unwrap();
        let objects = FolderStore::open(folder.path().join("bucket"), "host").await;
        let store = Store::open_sqlite(&folder.path().join("data"))
            .await
            .unwrap();
        let subscription = decode(&name, document.as_bytes(), &secret).unwrap();
        let carry_space = NewSpace {
            space: subscription.carry.as_ref().unwrap().space,
            constitution: b"{}".to_vec(),
            read_key: None,
        };
        let change = SubscriptionChange {
            space: Some(&carry_space),
            ..SubscriptionChange::new(&subscription, None)
        };
        let written = store.write_subscription(&change).await;
        assert_eq!(written.unwrap(), WriteOutcome::Written);
        Setup {
            bucket: HostBucket::new(Arc::new(objects.unwrap()), "").unwrap(),
            folder,
            store,
            secret,
            name,
            document,
            subscription,
        }
    }

    /// Completes the pending backup. Returns whether the bucket's copy had to be merged first.
    async fn back_up(&self) -> Result<bool, BackupError> {
        let records = Records {
            store: &self.store,
            bucket: &self.bucket,
            secret: &self.secret,
            policy: &Policy::paid(),
            now: 0,
        };
        records
            .back_up(&RecordKey::subscription(&self.subscription.id))
            .await
    }

    fn head_path(&self) -> std::path::PathBuf {
        let names = self.name.split('/').map(encode_file_name);
        let bucket = self.folder.path().join("bucket");
        names.fold(bucket, |folder, name| folder.join(name))
    }

    fn read_head(&self) -> Subscription {
        let head = std::fs::read(self.head_path()).unwrap();
        decode(&self.name, &head, &self.secret).unwrap()
    }

    async fn is_backup_pending(&self) -> bool {
        let pending = self
            .store
            .pending_backups(None, 9, store::BackupFilter::WithoutDeletions)
            .await;
        !pending.unwrap().is_empty()
    }
}

#[tokio::test]
async fn backup_is_sealed_and_marked_done() {
    let setup = Setup::new().await;
    assert!(setup.is_backup_pending().await);
    assert!(!setup.back_up().await.unwrap());
    assert_eq!(setup.read_head(), setup.subscription);
    let invite = &*setup.subscription.carry.as_ref().unwrap().invite;
    assert!(
        !std::fs::read_to_string(setup.head_path())
            .unwrap()
            .contains(invite)
    );
    assert!(!setup.is_backup_pending().await);
}

#[tokio::test]
async fn backup_revision_never_decreases() {
    let setup = Setup::new().await;
    let later = Subscription {
        revision: setup.subscription.revision + 1,
        ..setup.subscription.clone()
    };
    setup
        .bucket
        .put_subscription(&later, &setup.secret)
        .await
        .unwrap();
    setup
        .bucket
        .put_subscription(&setup.subscription, &setup.secret)
        .await
        .unwrap();
    assert_eq!(setup.read_head(), later);
}

#[tokio::test]
async fn corrupt_backup_is_quarantined_and_replaced() {
    let setup = Setup::new().await;
    std::fs::create_dir_all(setup.head_path().parent().unwrap()).unwrap();
    std::fs::write(
        setup.head_path(),
        &setup.document[..setup.document.len() / 2],
    )
    .unwrap();
    assert!(!setup.back_up().await.unwrap());
    assert_eq!(setup.read_head(), setup.subscription);
    let objects = setup.bucket.objects();
    let copies: Vec<_> = objects.list("host/quarantine").try_collect().await.unwrap();
    let copy = objects
        .store()
        .get(&copies[0].location)
        .await
        .unwrap()
        .bytes()
        .await;
    assert_eq!(
        copy.unwrap(),
        setup.document.as_bytes()[..setup.document.len() / 2]
    );
}

#[tokio::test]
async fn failed_backup_stays_pending() {
    let setup = Setup::new().await;
    // Put a file where a directory is needed.
    let host = setup.folder.path().join("bucket/host");
    std::fs::write(&host, b"").unwrap();
    assert_matches!(setup.back_up().await, Err(BackupError::Bucket(_)));
    assert!(setup.is_backup_pending().await);
    std::fs::remove_file(&host).unwrap();
    setup.store.close().await;
    assert_matches!(setup.back_up().await, Err(BackupError::Store(_)));
    let reopened = Store::open_sqlite(&setup.folder.path().join("data")).await;
    let pending = reopened
        .unwrap()
        .pending_backups(None, 9, store::BackupFilter::WithoutDeletions)
        .await;
    assert_eq!(pending.unwrap().len(), 1);
}

impl Setup {
    fn at_revision(&self, revision: u64) -> Subscription {
        Subscription {
            revision,
            ..self.subscription.clone()
        }
    }

    /// Raises the row's revision or deletes the row, and leaves the backup pending.
    async fn change(&self, revision: u64, deletes: bool) {
        let store = &self.store;
        let id = &self.subscription.id;
        let row = Subscription {
            carry: None,
            ..self.at_revision(revision)
        };
        let change = SubscriptionChange::new(&row, store.subscription_revision(id).await.unwrap());
        store.write_subscription(&change).await.unwrap();
        if deletes {
            assert!(
                store
                    .delete_subscription(DeletionPermit::FOR_TESTS, id, revision, 0)
                    .await
                    .unwrap()
            );
        }
    }

    async fn apply(&self, revision: u64, deletes: bool) {
        self.change(revision, deletes).await;
        self.back_up().await.unwrap();
    }

    async fn restorable(&self) -> Vec<u64> {
        let listed = self.bucket.list_subscriptions(&self.secret);
        listed
            .map_ok(|subscription| subscription.revision)
            .try_collect()
            .await
            .unwrap()
    }
}

/// Lets a future issue one more request. True once it has finished.
async fn step(mut future: Pin<&mut impl Future>) -> bool {
    let mut is_polled = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut is_polled, true) {
            Poll::Ready(false)
        } else {
            future.as_mut().poll(context).map(|_| true)
        }
    })
    .await
}

/// The bucket is checked after every late request, which also covers a crash at that point.
#[tokio::test]
#[ignore = "slow"]
async fn a_leader_stalled_at_any_request_cannot_undo_its_successor() {
    let mut leader = Setup::new().await;
    let mut former = Setup::new().await;

    // The delay makes every request a point at which to stall.
    let delay = std::time::Duration::from_millis(1);
    let config = ThrottleConfig {
        wait_get_per_call: delay,
        wait_put_per_call: delay,
        wait_list_per_call: delay,
        wait_delete_per_call: delay,
        ..ThrottleConfig::default()
    };
    let objects = Arc::new(ThrottledStore::new(InMemory::new(), config));
    leader.bucket = HostBucket::new(Arc::clone(&objects) as _, "").unwrap();
    former.bucket = leader.bucket.clone();

    let mut revision = 100;
    for (former_deletes, leader_deletes) in [(false, false), (true, false), (false, true)] {
        'stalls: for stall_at in 0.. {
            revision += 10;
            leader.apply(revision, false).await;
            former.change(revision + 1, former_deletes).await;

            let mut late = pin!(async {
                if former_deletes {
                    former.back_up().await.unwrap();
                } else {
                    // A comparison would merge a tombstone into the former leader's own database.
                    let stale = former.at_revision(revision + 1);
                    former
                        .bucket
                        .put_subscription(&stale, &former.secret)
                        .await
                        .unwrap();
                }
            });
            for _ in 0..stall_at {
                if step(late.as_mut()).await {
                    break 'stalls;
                }
            }

            leader.apply(revision + 2, leader_deletes).await;
            let expected = (!leader_deletes).then_some(revision + 2);
            while !step(late.as_mut()).await {
                assert_eq!(leader.restorable().await, expected.as_slice());
            }

            let head = match objects.get(&Path::parse(&leader.name).unwrap()).await {
                Ok(head) => head.bytes().await.ok(),
                Err(_) => None,
            };
            let head = head.map(|bytes| {
                decode(&leader.name, &bytes, &leader.secret)
                    .unwrap()
                    .revision
            });
            assert_eq!(head, expected, "stalled at {stall_at}");
        }
    }
}

#[tokio::test]
#[ignore = "needs Garage"]
async fn a_subscription_recreated_below_its_tombstone_is_renumbered_on_garage() {
    let mut setup = Setup::new().await;
    setup.bucket = HostBucket::new(crate::support::on_garage(), "").unwrap();
    setup.apply(50, false).await;
    setup.apply(50, true).await;
    let backup = setup
        .bucket
        .subscription_backup(&setup.subscription.id, &setup.secret);
    assert_eq!(backup.await.unwrap(), Backup::Deleted(50));
    let mut rolled_back = Setup::new().await;
    rolled_back.bucket = setup.bucket.clone();
    assert!(rolled_back.back_up().await.unwrap());
    assert_eq!(setup.restorable().await, [51]);
    // The provider copies a damaged object, whose key contains percent signs, to the quarantine.
    setup
        .bucket
        .objects()
        .put(&setup.name, "damaged")
        .await
        .unwrap();
    rolled_back.apply(52, false).await;
    let copies: Vec<_> = setup
        .bucket
        .objects()
        .list("host/quarantine")
        .try_collect()
        .await
        .unwrap();
    assert_eq!(copies.len(), 1);
}
