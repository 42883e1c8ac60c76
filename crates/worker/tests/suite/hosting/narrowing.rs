//! A carry space that somebody else has carried as well, until they don't.

use std::sync::Arc;
use std::time::Duration;

use bucket::{Bucket, BucketError, Pace, Progress, prove_space};
use engine::rows::Takes;
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use minca_record::record_key::owned_key;
use store::{Reasons, Store};
use tokio::time::timeout;

use super::carrier::{Account, Carrier, HANGS};
use crate::support::objects;
use testkit::pen::Draft;

async fn until(is_so: impl AsyncFn() -> bool) {
    let wait = async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANGS, wait).await.expect("it comes to be so");
}

/// All that the bucket has of a space's versions.
async fn segments(bucket: &Bucket, space: &ContentId) -> String {
    loop {
        if let Some(all) = listed_segments(bucket, space).await {
            return all;
        }
    }
}

/// `None` where the host compacted one of them away after they were listed.
async fn listed_segments(bucket: &Bucket, space: &ContentId) -> Option<String> {
    let mut all = String::new();
    for segment in bucket.list_segments(space).await.unwrap() {
        let read = bucket.get_segment(space, &segment.writer, &segment.name);
        match read.await {
            Ok(bytes) => all += &String::from_utf8_lossy(&bytes),
            Err(BucketError::NotFound) => return None,
            Err(error) => panic!("a segment can't be read: {error}"),
        }
    }
    Some(all)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_nobody_asks_for_any_more_leaves_the_database_and_the_bucket() {
    let mut carrier = Carrier::start().await;
    let (mut owner, mut other) = (Account::new(1), Account::new(2));
    let held = owner.carry.id();
    carrier.attach(&owner).await;
    carrier.attach(&other).await;
    let pass = other.pass(&owner.carry, Some(&owner.space_key));
    carrier.write(1, &other, &pass).await;
    let store = Arc::clone(&carrier.store);
    let takes_all = async || {
        let opened = store.open(&held).await.unwrap().unwrap();
        opened.terms.takes == Takes::All
    };
    until(&takes_all).await;
    let key = owned_key(&owner.pen.did.to_string(), "note");
    let note = owner.record_in("app.notes", &key, Object::new());
    carrier.write(2, &owner, &note).await;
    let own = owner.record("own", Object::new());
    carrier.write(3, &owner, &own).await;
    carrier.host.control.flush().await.unwrap();
    let bucket = Bucket::new(objects(&carrier.host.folder).await, "").unwrap();
    assert!(segments(&bucket, &held).await.contains("app.notes"));

    let gone = other.pen.write(&Draft::after(&pass, None));
    carrier.write(4, &other, &gone).await;
    until(async || !takes_all().await).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(store.removed_versions(&held).await.unwrap(), []);
    assert!(segments(&bucket, &held).await.contains("app.notes"), "yet");

    // A month later.
    let due = "UPDATE spaces SET delete_at = 1, keep_until = 1 WHERE delete_at IS NOT NULL";
    carrier.change_schema(due.to_owned()).await;
    until(async || !segments(&bucket, &held).await.contains("app.notes")).await;
    until(async || store.removed_versions(&held).await.unwrap().is_empty()).await;
    assert!(segments(&bucket, &held).await.contains("sys.pass"));
    let progress = Progress::default();
    let proof = prove_space(&*store, &bucket, &held, Pace::full(), &progress).await;
    let proof = proof.unwrap().unwrap();
    assert_eq!((proof.versions, proof.differences), (1, Vec::new()));
    let why = store.why_held(&held).await.unwrap().unwrap();
    assert!(why.is_held);
}
