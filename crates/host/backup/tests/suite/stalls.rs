//! Which requests are hedged when an S3 server leaves one unanswered. An operation that is not
//! hedged fails at the HTTP client's timeout.

use std::sync::Arc;
use std::time::Duration;

use backup::{BucketGuard, DatabaseSharing, FileLocation, HostBucket, LastRun, StorageLocation};
use billing::document::{BucketSecret, decode};
use futures::future::join_all;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::files::ChunkList;
use serde_json::Value;
use store::Store;
use testkit::s3_server::S3Server;

use crate::support::on_server;

const WRITER: [u8; 16] = [0xab; 16];

/// Claims the bucket, backs up a subscription and a space, and begins to delete the space.
async fn run_host(server: &S3Server) {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(Store::open_sqlite(folder.path()).await.unwrap());
    store.detector().arm(store.watermark().await.unwrap());
    let bucket = HostBucket::new(on_server(server), "").unwrap();
    let guard = BucketGuard::new(
        bucket.clone(),
        Arc::clone(&store),
        StorageLocation::default(),
        LastRun::default(),
        Duration::from_secs(600),
    );
    let bucket = bucket
        .with_guard(Arc::new(guard))
        .with_checkpoints(store, DatabaseSharing::Shared);
    Box::pin(back_up_subscription(&bucket)).await;
    Box::pin(back_up_space(&bucket)).await;
}

async fn back_up_subscription(bucket: &HostBucket) {
    let vectors = include_str!("../../../../../tests/data/vectors/hosting.json");
    let vectors: Value = serde_json::from_str(vectors).unwrap();
    let seed = vectors["keys"]["host"]["seed_base64url"].as_str().unwrap();
    let secret = BucketSecret::from_host_seed(&base64url::decode_exact(seed).unwrap());
    let case = &vectors["sealed_subscription_document"];
    let key = case["bucket_key"].as_str().unwrap();
    let document = case["bytes"].as_str().unwrap();
    let subscription = decode(key, document.as_bytes(), &secret).unwrap();
    bucket
        .put_subscription(&subscription, &secret)
        .await
        .unwrap();
    bucket.put_heartbeat(1, &secret, [0; 12]).await.unwrap();
}

async fn back_up_space(bucket: &HostBucket) {
    let space = ContentId::of(b"a space");
    bucket
        .put_writer_marker(&space, &WRITER, 1, Some(1))
        .await
        .unwrap();
    bucket.put_segment(&space, &WRITER, 1, "x").await.unwrap();
    let list = ChunkList::from_file(b"file").unwrap();
    let location = FileLocation {
        space,
        writer: WRITER,
        file: list.id(),
    };
    bucket
        .put_file(&location, vec!["file".into()])
        .await
        .unwrap();
    bucket.put_chunk_list(&location, &list).await.unwrap();
    let chunks = bucket.verified_chunks(&location, &list, 0..4).await;
    assert_eq!(chunks.unwrap().unwrap(), [b"file"]);
    bucket
        .put_purge_marker(&space, [WRITER].iter(), 1)
        .await
        .unwrap();
    bucket.delete_purge_marker(&space).await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn reads_checkpoints_and_new_keys_survive_an_unanswered_request() {
    let cases = [
        // The guard makes this request, within its own timeout.
        ("GET", "host/owner.json"),
        ("GET", "host/checkpoint/"),
        ("GET", "list-type"),
        ("GET", "/files/"),
        ("HEAD", "host/revisions/"),
        ("PUT", "host/checkpoint/"),
        ("PUT", "host/revisions/"),
        ("PUT", "host/heartbeats/"),
        ("PUT", "host/writers/"),
        ("PUT", ".seg"),
        ("PUT", "/files/"),
        ("PUT", ".list"),
    ];
    let runs = cases.into_iter().map(async |(method, pattern)| {
        let server = S3Server::start().await;
        server.stall_once(method, pattern);
        Box::pin(run_host(&server)).await;
        assert!(server.has_stalled(), "{method} {pattern}");
    });
    join_all(runs).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn overwrites_and_deletes_are_sent_once() {
    let cases = [
        ("PUT", "host/owner.json"),
        ("PUT", "host/subscriptions/"),
        ("PUT", "host/purge/"),
        ("POST", "delete"),
    ];
    let runs = cases.into_iter().map(async |(method, pattern)| {
        let server = S3Server::start().await;
        server.stall_once(method, pattern);
        let outlast_hedge_delay = async {
            testkit::eventually!(server.has_stalled());
            tokio::time::sleep(Duration::from_secs(7)).await;
        };
        tokio::select! {
            biased;
            () = outlast_hedge_delay => {}
            () = Box::pin(run_host(&server)) => panic!("{method} {pattern} did not wait"),
        }
    });
    join_all(runs).await;
}
