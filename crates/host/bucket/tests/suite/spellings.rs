//! Each kind of storage reads, lists and deletes the names that the other kind writes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bucket::remote::{Addressing, ProviderConfig};
use bucket::{Bucket, BucketError, FolderStore, ReadOutcome, RemoteBucket};
use bytes::Bytes;
use futures::TryStreamExt;
use testkit::files_below;
use testkit::s3_server::{BUCKET, OWNER, S3Server};

/// Keys with their encodings. The second is itself a valid encoding, of a key with a colon.
const KEYS: [(&str, &str); 4] = [
    ("did%3Akey%3AzD/1", "did%253%41key%253%41z%44/1"),
    ("space%3Ab/1", "space%253%41b/1"),
    ("card:cs_A1", "card%3Acs_%411"),
    ("Token.json", "%54oken.json"),
];

fn plant(file: PathBuf, content: &str) {
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(file, content).unwrap();
}

fn parse(bytes: Bytes) -> Option<u64> {
    str::from_utf8(&bytes).ok()?.parse().ok()
}

fn valid(outcome: Result<ReadOutcome<u64>, BucketError>) -> Option<u64> {
    match outcome.unwrap() {
        ReadOutcome::Valid(value) => Some(value),
        ReadOutcome::Missing | ReadOutcome::Corrupt => None,
    }
}

/// `native` and `foreign` are the names of `key` below `root`, which is the folder `records`.
async fn check_key(bucket: &Bucket, root: &Path, key: &str, native: &str, foreign: &str) {
    let full_key = format!("records/{key}");
    let assert_listed_once = async || {
        let is_known = |name: &str, _: &_| {
            KEYS.iter()
                .any(|(key, _)| *key == name)
                .then(|| name.to_owned())
        };
        let listed: Vec<String> = bucket
            .list_parsed("records", is_known)
            .try_collect()
            .await
            .unwrap();
        assert_eq!(listed, [key]);
        if let Some(folder) = full_key.strip_suffix("/1") {
            let listed = bucket.list_parsed(folder, |name, _| Some(name.to_owned()));
            let listed: Vec<String> = listed.try_collect().await.unwrap();
            assert_eq!(listed, ["1"]);
        }
    };
    let latest = async || valid(bucket.get_latest(&full_key, 9, parse, |value| *value).await);

    plant(root.join(foreign), "2");
    assert_listed_once().await;
    assert_eq!(bucket.get(&full_key, 9).await.unwrap().unwrap(), "2");
    bucket.copy(&full_key, "copy").await.unwrap();
    assert_eq!(bucket.get("copy", 9).await.unwrap().unwrap(), "2");

    plant(root.join(native), "damaged");
    assert_listed_once().await;
    assert_eq!(valid(bucket.get_parsed(&full_key, 9, parse).await), Some(2));
    for (content, expected) in [("1", 2), ("3", 3)] {
        plant(root.join(native), content);
        assert_eq!(latest().await, Some(expected));
    }

    bucket.put(&full_key, "4").await.unwrap();
    assert_eq!(files_below(root), [root.join(native)]);
    plant(root.join(foreign), "2");
    bucket.delete(&full_key).await.unwrap();
    assert!(files_below(root).is_empty());
    plant(root.join(foreign), "2");
    bucket
        .delete_all([full_key.clone()].into_iter(), "records")
        .await
        .unwrap();
    assert!(files_below(root).is_empty());
}

#[tokio::test]
async fn a_folder_has_the_objects_copied_from_s3() {
    let folder = tempfile::tempdir().unwrap();
    let store = FolderStore::open(folder.path(), "host").await.unwrap();
    let bucket = Bucket::new(Arc::new(store), "Prefix").unwrap();
    let root = folder.path().join("%50refix/records");
    for (key, encoded) in KEYS {
        check_key(&bucket, &root, key, encoded, key).await;
    }
}

/// Opens the prefix `Prefix` of the server's bucket.
fn open_prefix(server: &S3Server) -> Bucket {
    let remote = RemoteBucket {
        name: BUCKET.to_owned(),
        prefix: "Prefix".to_owned(),
        endpoint: Some(server.endpoint().parse().unwrap()),
        certificates: None,
        allow_http: true,
        provider: ProviderConfig::S3 {
            region: None,
            addressing: Addressing::Path,
            key: Some((OWNER.0.to_owned().into(), OWNER.1.to_owned().into())),
        },
    };
    remote.open().unwrap()
}

#[tokio::test]
async fn s3_has_the_objects_copied_from_a_folder() {
    let server = S3Server::start().await;
    let bucket = open_prefix(&server);
    let root = server.bucket_folder().join("Prefix/records");
    for (key, encoded) in KEYS {
        check_key(&bucket, &root, key, key, encoded).await;
    }
}

#[tokio::test]
async fn a_listing_of_the_whole_bucket_has_every_name_below_its_prefix() {
    let server = S3Server::start().await;
    plant(server.bucket_folder().join("Prefix/records/5 (1)"), "1");
    plant(server.bucket_folder().join("Prefix2/other"), "1");

    let listed = open_prefix(&server).list_names("");
    let listed = listed.map_ok(|entry| entry.name);
    let names: Vec<String> = listed.try_collect().await.unwrap();
    assert_eq!(names, ["records/5 (1)"]);
}
