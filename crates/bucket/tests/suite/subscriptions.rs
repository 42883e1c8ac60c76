//! Subscriptions in the bucket, on a folder, with the vectors of part 08.

use std::sync::Arc;

use bucket::{Bucket, FlushError, FolderStore, document_subscription};
use hosting::document::{BucketSecret, read};
use hosting::subscription::Subscription;
use minca_record::file_name::encode_file_name;
use minca_record::{base64url, hex};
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
