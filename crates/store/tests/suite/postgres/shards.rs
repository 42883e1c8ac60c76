//! Sharding: mapping spaces to shards, and isolation between shard leases.

use std::collections::BTreeSet;

use store::{BatchError, Shard, StoreError};

use super::batch_for;
use super::migrate_and_open;
use crate::conformance::model::{Model, commit, insert_batch, version};
use crate::conformance::{holder, host_space, lease_for_holder, new_space, space};
use testkit::postgres_server::Server;

const SHARDS: u32 = 64;

#[tokio::test]
async fn the_shard_is_derived_from_the_id_prefix_and_all_shards_are_used() {
    let server = Server::start();
    let store = migrate_and_open(&server, SHARDS).await;
    let id = minca_record::content_id::ContentId::from_digest;
    let mut digest = [0; 32];
    digest[7] = 65;
    assert_eq!(store.shard_of(&id(digest)), Shard(1));
    digest[0] = 255;
    // 255 · 2^56 is a multiple of 64.
    assert_eq!(store.shard_of(&id(digest)), Shard(1));
    let seen: BTreeSet<Shard> = (0..2_000).map(|n| store.shard_of(&space(n))).collect();
    assert_eq!(seen, (0..SHARDS).map(Shard).collect());
}

#[tokio::test]
async fn a_lease_cannot_write_to_another_shard() {
    let server = Server::start();
    let store = migrate_and_open(&server, SHARDS).await;
    let (space_id, lease) = host_space(&*store, 1).await;
    let elsewhere = (2..)
        .find(|number| store.shard_of(&space(*number)) != lease.shard)
        .unwrap();
    let other = lease_for_holder(&*store, space(elsewhere), holder(2)).await;
    let refused = store.host_space(&lease, &new_space(elsewhere)).await;
    assert!(matches!(refused, Err(StoreError::Fenced)), "{refused:?}");
    store
        .host_space(&other, &new_space(elsewhere))
        .await
        .unwrap();

    let batch = insert_batch(vec![version(1)]);
    let batches = [
        batch_for(space_id, batch.clone()),
        batch_for(space(elsewhere), batch.clone()),
    ]
    .concat();
    let results = store.commit(&lease, &batches).await.unwrap();
    assert!(results[0].is_ok());
    assert!(matches!(results[1], Err(BatchError::Conflict(_))));
    Model::default().check(&*store, space(elsewhere)).await;
    let writer = store.store_writer(&lease, &space(elsewhere), [1; 16]).await;
    assert!(matches!(writer, Err(StoreError::Fenced)), "{writer:?}");

    commit(&*store, &other, space(elsewhere), batch.clone()).await;
    let mut model = Model::default();
    model.apply(&batch);
    model.check(&*store, space_id).await;
    model.check(&*store, space(elsewhere)).await;
    for (lease, space) in [(lease, space_id), (other, space(elsewhere))] {
        let to_flush = store.spaces_to_flush(lease.shard, 10).await.unwrap();
        assert_eq!(to_flush, [space]);
    }
}
