//! Tests of commits on a full disk.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use rows::{Batch, VersionRow};

use crate::error::StoreError;
use crate::model::{AcquireOutcome, Holder, Lease, NewSpace, SpaceBatch};
use crate::sql::Store;
use crate::sqlite::SqliteBackend;
use crate::sqlite::pool::Pool;

const DID: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";

async fn open(folder: &std::path::Path) -> (Arc<Store>, Pool) {
    let backend = SqliteBackend::open(folder).await.unwrap();
    let writer = backend.writer.clone();
    (Arc::new(Store::new(backend)), writer)
}

async fn host(store: &Store, space: ContentId) -> Lease {
    let shard = store.shard_of(&space);
    let outcome = store
        .acquire_lease(shard, Holder([1; 16]), Duration::from_secs(3600))
        .await;
    let AcquireOutcome::Acquired(lease) = outcome.unwrap() else {
        panic!("the lease is held by another process");
    };
    let new = NewSpace {
        space,
        constitution: b"{}".to_vec(),
        read_key: None,
    };
    store.host_space(&lease, &new).await.unwrap();
    lease
}

/// A batch of `count` versions of 100,000 bytes each, numbered from `from`.
fn large(space: ContentId, from: u64, count: u64) -> SpaceBatch {
    let root = Did::parse(DID).unwrap();
    let version = |number: u64| VersionRow {
        id: ContentId::of(&number.to_be_bytes()),
        collection: "notes".to_owned(),
        timestamp: number,
        key: format!("key{number}"),
        seq: 0,
        genesis: None,
        root,
        retain: false,
        deleted: false,
        envelope: vec![b'e'; 100_000],
        proof: None,
        body: None,
    };
    let keep = (from..from + count).map(version).collect();
    SpaceBatch::new(
        space,
        Batch {
            inserts: keep,
            ..Batch::default()
        },
    )
}

async fn allow_pages(writer: &Pool, more: u32) {
    let limit = writer.call(move |connection| {
        let pages: u32 = connection.pragma_query_value(None, "page_count", |row| row.get(0))?;
        Ok(connection.pragma_update(None, "max_page_count", pages + more)?)
    });
    limit.await.unwrap();
}

#[tokio::test]
async fn a_commit_on_a_full_disk_writes_nothing_and_the_next_one_succeeds() {
    let folder = tempfile::tempdir().unwrap();
    let (store, writer) = open(folder.path()).await;
    let space = ContentId::of(b"space");
    let lease = host(&store, space).await;
    let before = store.hosted_spaces(None, 1).await.unwrap();

    allow_pages(&writer, 40).await;
    for _ in 0..3 {
        // The first batch alone would fit.
        let batches = [large(space, 1, 1), large(space, 10, 5)];
        let result = store.commit(&[lease], &batches).await;
        assert_matches!(result, Err(StoreError::Unavailable(_)));
        assert_eq!(store.hosted_spaces(None, 1).await.unwrap(), before);
        let ids: Vec<ContentId> = (0..20)
            .map(|n: u64| ContentId::of(&n.to_be_bytes()))
            .collect();
        assert_eq!(store.versions(&space, &ids, usize::MAX).await.unwrap(), []);
    }

    allow_pages(&writer, 100_000).await;
    let results = store
        .commit(&[lease], &[large(space, 10, 5)])
        .await
        .unwrap();
    assert!(results[0].is_ok());
    let after = store.hosted_spaces(None, 1).await.unwrap();
    assert_eq!((after[0].versions, after[0].bytes), (5, 500_000));
}

/// SQLite rolls back the whole transaction when a single-row statement hits a full disk.
#[tokio::test]
async fn the_store_recovers_from_a_full_disk_in_a_single_row_statement() {
    let folder = tempfile::tempdir().unwrap();
    let (store, writer) = open(folder.path()).await;
    let lease = host(&store, ContentId::of(b"space")).await;
    let large_space = NewSpace {
        space: ContentId::of(b"another"),
        constitution: vec![b'c'; 200_000],
        read_key: None,
    };

    for _ in 0..3 {
        allow_pages(&writer, 10).await;
        let result = store.host_space(&lease, &large_space).await;
        assert_matches!(result, Err(StoreError::Unavailable(_)));
    }

    allow_pages(&writer, 100_000).await;
    let hosted = store.host_space(&lease, &large_space).await.unwrap();
    assert_eq!(hosted.space, large_space.space);
    assert_eq!(store.hosted_spaces(None, 10).await.unwrap().len(), 2);
}
