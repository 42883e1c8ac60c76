//! Subscriptions in the bucket, on a folder, with the vectors of part 08.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use bucket::{
    Bucket, FlushError, FolderStore, SubscriptionBackup, delete_document, document_subscription,
};
use futures::TryStreamExt;
use hosting::document::{BucketSecret, read};
use hosting::subscription::Subscription;
use minca_record::file_name::encode_file_name;
use minca_record::{base64url, hex};
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use serde_json::Value;
use store::{NewSpace, SqliteStore, Store, SubscriptionChange, Subscriptions, Written};
use tempfile::TempDir;

struct Setup {
    folder: TempDir,
    bucket: Bucket,
    store: SqliteStore,
    secret: BucketSecret,
    /// The vectors' sealed document: its name, its bytes, and the nonce it was sealed with.
    name: String,
    document: String,
    nonce: [u8; 12],
    /// The subscription in it.
    subscription: Subscription,
}

impl Setup {
    async fn new() -> Setup {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../tests/vectors/hosting.json"
        );
        let vectors: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let seed = text(&vectors["keys"]["host"]["seed_base64url"]);
        let secret = BucketSecret::of_host(&base64url::decode_exact(&seed).unwrap());
        let case = &vectors["sealed_subscription_document"];
        let (name, document) = (text(&case["bucket_key"]), text(&case["bytes"]));
        let folder = tempfile::tempdir().unwrap();
        let objects = FolderStore::open(folder.path().join("bucket"), "host").await;
        let store = SqliteStore::open(&folder.path().join("data"))
            .await
            .unwrap();
        let subscription = read(&name, document.as_bytes(), &secret).unwrap();
        let carry_space = NewSpace {
            space: subscription.carry.as_ref().unwrap().space,
            constitution: b"{}".to_vec(),
            read_key: None,
        };
        let change = SubscriptionChange {
            asked: Some(&carry_space),
            ..SubscriptionChange::new(&subscription, None)
        };
        let written = store.write_subscription(&change).await;
        assert_eq!(written.unwrap(), Written::Now);
        Setup {
            bucket: Bucket::new(Arc::new(objects.unwrap()), "").unwrap(),
            folder,
            store,
            secret,
            name,
            document,
            nonce: hex::decode_exact(&text(&case["nonce"])).unwrap(),
            subscription,
        }
    }

    async fn write(&self, subscription: &Subscription) -> Result<bool, FlushError> {
        let (bucket, secret) = (&self.bucket, &self.secret);
        document_subscription(&self.store, bucket, secret, self.nonce, subscription).await
    }

    fn file(&self) -> std::path::PathBuf {
        let names = self.name.split('/').map(encode_file_name);
        let bucket = self.folder.path().join("bucket");
        names.fold(bucket, |folder, name| folder.join(name))
    }

    fn there(&self) -> String {
        std::fs::read_to_string(self.file()).unwrap()
    }

    async fn waits(&self) -> bool {
        let waiting = self.store.subscriptions_to_document(None, 9).await;
        !waiting.unwrap().is_empty()
    }
}

#[tokio::test]
async fn a_subscription_is_written_sealed_under_its_name_and_noted() {
    let it = Setup::new().await;
    assert!(it.waits().await);
    assert!(it.write(&it.subscription).await.unwrap());
    assert_eq!(it.there(), it.document);
    assert!(!it.waits().await);
}

#[tokio::test]
async fn the_buckets_copy_never_goes_back() {
    let it = Setup::new().await;
    let later = Subscription {
        revision: it.subscription.revision + 1,
        ..it.subscription.clone()
    };
    assert!(it.write(&later).await.unwrap());
    let before = it.there();
    assert!(!it.write(&it.subscription).await.unwrap());
    assert_eq!(it.there(), before);
    // What is stored isn't what the bucket has.
    assert!(it.waits().await);
}

#[tokio::test]
async fn a_damaged_copy_is_made_good() {
    let it = Setup::new().await;
    std::fs::create_dir_all(it.file().parent().unwrap()).unwrap();
    std::fs::write(it.file(), &it.document[..it.document.len() / 2]).unwrap();
    assert!(it.write(&it.subscription).await.unwrap());
    assert_eq!(it.there(), it.document);
    let quarantine = std::fs::read_dir(it.folder.path().join("bucket/host/quarantine"));
    let copy = std::fs::read_to_string(quarantine.unwrap().next().unwrap().unwrap().path());
    assert_eq!(copy.unwrap(), it.document[..it.document.len() / 2]);
}

#[tokio::test]
async fn what_the_bucket_or_the_store_didnt_take_still_waits() {
    let it = Setup::new().await;
    // A file where a folder has to be.
    let host = it.folder.path().join("bucket/host");
    std::fs::write(&host, b"").unwrap();
    assert!(matches!(
        it.write(&it.subscription).await,
        Err(FlushError::Bucket(_))
    ));
    assert!(it.waits().await);
    std::fs::remove_file(&host).unwrap();
    it.store.close().await;
    assert!(matches!(
        it.write(&it.subscription).await,
        Err(FlushError::Store(_))
    ));
    let again = SqliteStore::open(&it.folder.path().join("data")).await;
    let waiting = again.unwrap().subscriptions_to_document(None, 9).await;
    assert_eq!(waiting.unwrap(), std::slice::from_ref(&it.subscription));
}

impl Setup {
    fn at(&self, revision: u64) -> Subscription {
        Subscription {
            revision,
            ..self.subscription.clone()
        }
    }

    async fn apply(&self, revision: u64, deletes: bool) {
        if deletes {
            let id = &self.subscription.id;
            delete_document(&self.store, &self.bucket, &self.secret, id, revision)
                .await
                .unwrap();
        } else {
            self.write(&self.at(revision)).await.unwrap();
        }
    }

    async fn restorable(&self) -> Vec<u64> {
        let listed = self.bucket.list_subscriptions(&self.secret);
        listed.map_ok(|it| it.revision).try_collect().await.unwrap()
    }
}

/// Lets a future issue one more request. True once it has finished.
async fn step(mut future: Pin<&mut impl Future>) -> bool {
    let mut is_polled = false;
    std::future::poll_fn(|context| match std::mem::replace(&mut is_polled, true) {
        true => Poll::Ready(false),
        false => future.as_mut().poll(context).map(|_| true),
    })
    .await
}

/// The bucket is checked after every late request, which also covers a crash at that point.
#[tokio::test]
async fn a_leader_stalled_at_any_request_cannot_undo_its_successor() {
    let (mut leader, mut former) = (Setup::new().await, Setup::new().await);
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
    leader.bucket = Bucket::new(Arc::clone(&objects) as _, "").unwrap();
    former.bucket = leader.bucket.clone();
    let mut revision = 100;
    for (former_deletes, leader_deletes) in [(false, false), (true, false), (false, true)] {
        'stalls: for stall_at in 0.. {
            revision += 10;
            leader.apply(revision, false).await;
            let mut late = pin!(former.apply(revision + 1, former_deletes));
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
            let head = head.map(|it| read(&leader.name, &it, &leader.secret).unwrap().revision);
            assert_eq!(head, expected, "stalled at {stall_at}");
        }
    }
}

#[tokio::test]
async fn a_subscription_recreated_below_its_tombstone_is_renumbered_on_garage() {
    let mut it = Setup::new().await;
    it.bucket = Bucket::new(crate::support::on_garage(), "").unwrap();
    it.apply(50, false).await;
    it.apply(50, true).await;
    assert!(!it.write(&it.at(3)).await.unwrap());
    let backup = it
        .bucket
        .subscription_backup(&it.subscription.id, &it.secret)
        .await
        .unwrap();
    assert_eq!(backup, SubscriptionBackup::Deleted(50));
    let merged = backup.merge_into(&it.at(3), &it.store).await.unwrap();
    assert!(it.write(&merged.unwrap()).await.unwrap());
    assert_eq!(it.restorable().await, [51]);
}

#[tokio::test]
async fn an_unreadable_document_is_never_deleted() {
    let it = Setup::new().await;
    it.apply(5, false).await;
    std::fs::write(it.file(), r#"{"v":2}"#).unwrap();
    it.apply(5, true).await;
    assert_eq!(it.there(), r#"{"v":2}"#);
}
