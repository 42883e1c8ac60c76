//! Tests of `src/commands/verify/spaces.rs`.

use std::sync::Arc;

use backup::HostBucket;
use holdfast::commands::verify::Report;
use holdfast::internals::{CONCURRENT_SPACES, SpaceVerifier};
use minca_record::content_id::ContentId;
use object_store::memory::InMemory;
use store::NewSpace;
use store::Store;
use testkit::eventually;
use testkit::flaky_bucket::FlakyBucket;
use testkit::signer::{key, space};

#[tokio::test]
async fn spaces_are_verified_concurrently_on_one_connection_and_reported_in_order() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open_sqlite(folder.path()).await.unwrap();
    let mut spaces = Vec::new();
    for number in 1..=20 {
        let new = NewSpace::from(&space(&[&key(number)], &[]));
        spaces.push(store.add_space(&new).await.unwrap().space);
    }
    let provider = FlakyBucket::without_faults(Arc::new(InMemory::new()));
    let bucket = HostBucket::new(Arc::new(provider.clone()), "").unwrap();
    let mut out = Vec::new();
    let verifier = SpaceVerifier::new(&store, 1, false, bucket, Report::default(), &mut out);

    // No space has a metadata backup. The first space finishes last.
    provider.block_reads(&format!("{}.json", spaces[0]), 0);
    let release = async {
        provider.until_hung().await;
        eventually!(verifier.progress.borrow().report.spaces == 19);
        provider.release();
    };
    let (unknown, ()) = tokio::join!(verifier.verify_all(&spaces), release);
    assert_eq!(unknown.unwrap(), []);

    // If every request hangs, each running check makes exactly one.
    provider.hang_after(0, false);
    provider.take_counts();
    let count_requests = async {
        let mut requests = 0;
        while requests < CONCURRENT_SPACES as u64 {
            provider.until_hung().await;
            requests += provider.take_counts().total();
        }
        requests
    };
    tokio::select! {
        _ = verifier.verify_all(&spaces) => panic!("the bucket hangs"),
        requests = count_requests => assert_eq!(requests, 16),
    }

    let reported = verifier.into_report().inconsistent_spaces;
    let reported: Vec<_> = reported.into_iter().map(|view| view.space).collect();
    let expected: Vec<_> = spaces.iter().map(ContentId::to_string).collect();
    assert_eq!(reported, expected);
}
