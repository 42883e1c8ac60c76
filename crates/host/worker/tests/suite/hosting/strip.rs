//! Stripping of a carry space once another account's pass no longer references it.

use std::sync::Arc;
use std::time::Duration;

use backup::{HostBucket, scrub_space};
use billing::usage::PassChange;
use bucket::BucketError;
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use minca_record::record_key::owned_key;
use rows::IngestMode;

use super::fixture::{Account, Fixture, wait_until};
use crate::support::objects;
use testkit::signer::Draft;

/// The concatenated segments of a space.
async fn segments(bucket: &HostBucket, space: &ContentId) -> String {
    loop {
        if let Some(all) = listed_segments(bucket, space).await {
            return all;
        }
    }
}

/// `None` if a listed segment was compacted before it could be read.
async fn listed_segments(bucket: &HostBucket, space: &ContentId) -> Option<String> {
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
async fn unreferenced_collections_are_stripped_from_the_database_and_the_bucket() {
    let mut fixture = Fixture::start().await;
    let mut owner = Account::new(1);
    let mut other = Account::new(2);
    let hosted = owner.carry.id();
    fixture.attach(&owner).await;
    fixture.attach(&other).await;
    let pass = other.pass(&owner.carry, Some(&owner.space_key));
    fixture.write(1, &other, &pass).await;
    let store = Arc::clone(&fixture.store);
    let ingests_all = async || {
        let opened = store.open_space(&hosted).await.unwrap().unwrap();
        opened.policy.mode == IngestMode::All
    };
    wait_until(&ingests_all).await;
    let key = owned_key(&owner.signer.did.to_string(), "app.notes", "note");
    let note = owner.record_in("app.notes", &key, Object::new());
    fixture.write(2, &owner, &note).await;
    let own = owner.record("own", Object::new());
    fixture.write(3, &owner, &own).await;
    fixture.host.control.flush().await.unwrap();
    let bucket = HostBucket::new(objects(&fixture.host.folder).await, "").unwrap();
    assert!(segments(&bucket, &hosted).await.contains("app.notes"));

    let deletion = other.signer.write(&Draft::after(&pass, None));
    fixture.write(4, &other, &deletion).await;
    wait_until(async || !ingests_all().await).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(store.removed_versions(&hosted).await.unwrap(), []);
    assert!(
        segments(&bucket, &hosted).await.contains("app.notes"),
        "stripped before the retention period ended"
    );

    // The sweep does this once the notice has come due.
    let referrer = other.carry.id();
    let release = [(hosted, PassChange::Release)];
    store.change_passes(&referrer, &release, 1).await.unwrap();
    wait_until(async || !segments(&bucket, &hosted).await.contains("app.notes")).await;
    wait_until(async || store.removed_versions(&hosted).await.unwrap().is_empty()).await;
    assert!(segments(&bucket, &hosted).await.contains("sys.pass"));
    let report = scrub_space(&store, &bucket, &hosted).await;
    let report = report.unwrap().unwrap();
    assert_eq!((report.versions, report.inconsistencies), (1, Vec::new()));
    let references = store.references(&hosted).await.unwrap().unwrap();
    assert!(references.is_hosted);
}
