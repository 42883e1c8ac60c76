//! Sharding: mapping spaces to shards, and isolation between shard leases.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use store::{BackedUpSpace, BatchError, Shard, SpacesToRestore, StoreError};

use super::migrate_and_open;
use super::{SqlSession, batch_for};
use crate::conformance::cluster::acquire;
use crate::conformance::model::{Model, commit, insert_batch, version};
use crate::conformance::{AN_HOUR, holder, host_space, lease_for_holder, new_space, space};
use testkit::postgres_server::Server;

const SHARDS: u32 = 64;

#[tokio::test]
#[ignore = "needs Postgres"]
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
#[ignore = "needs Postgres"]
async fn a_lease_cannot_write_to_another_shard() {
    let server = Server::start();
    let store = migrate_and_open(&server, SHARDS).await;
    let (space_id, lease) = host_space(&store, 1).await;
    let elsewhere = (2..)
        .find(|number| store.shard_of(&space(*number)) != lease.shard)
        .unwrap();
    let other = lease_for_holder(&store, space(elsewhere), holder(2)).await;
    let refused = store.host_space(&lease, &new_space(elsewhere)).await;
    assert_matches!(refused, Err(StoreError::Fenced));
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
    let results = store.commit(&[lease], &batches).await.unwrap();
    assert!(results[0].is_ok());
    assert_matches!(results[1], Err(BatchError::Conflict(_)));
    Model::default().check(&store, space(elsewhere)).await;
    let writer = store.store_writer(&lease, &space(elsewhere), [1; 16]).await;
    assert_matches!(writer, Err(StoreError::Fenced));

    commit(&store, &other, space(elsewhere), batch.clone()).await;
    let mut model = Model::default();
    model.apply(&batch);
    model.check(&store, space_id).await;
    model.check(&store, space(elsewhere)).await;
    for (lease, space) in [(lease, space_id), (other, space(elsewhere))] {
        let to_flush = store.spaces_to_flush(lease.shard, 10).await.unwrap();
        assert_eq!(to_flush, [space]);
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_commit_across_shards_needs_every_lease_and_is_counted_in_every_shard() {
    let server = Server::start();
    let store = migrate_and_open(&server, SHARDS).await;
    let mut session = SqlSession::connect(&server).await;
    let batch = insert_batch(vec![version(1)]);
    // Enough rows for COPY, and several spaces per shard.
    let mut leases = BTreeMap::new();
    let mut batches = Vec::new();
    for number in 0..150 {
        let (space_id, lease) = host_space(&store, number).await;
        leases.insert(lease.shard, lease);
        batches.extend(batch_for(space_id, batch.clone()));
    }
    let leases: Vec<_> = leases.into_values().collect();
    let mut model = Model::default();

    for index in [0, leases.len() / 2, leases.len() - 1] {
        let mut with_stale = leases.clone();
        with_stale[index].term += 1;
        let refused = store.commit(&with_stale, &batches).await;
        assert_matches!(refused, Err(StoreError::Fenced));
    }
    model.check(&store, batches[0].space).await;

    let results = store.commit(&leases, &batches).await.unwrap();
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    model.apply(&batch);
    for batch in batches.iter().step_by(30) {
        model.check(&store, batch.space).await;
    }

    // The store notices that the last shard alone has lost the commit.
    let last = leases[leases.len() - 1].shard.0;
    let sql = format!("UPDATE shard_writes SET writes = writes - 1 WHERE shard = {last}");
    let lost = sqlx::query(sqlx::AssertSqlSafe(sql));
    lost.execute(&mut session.0).await.unwrap();
    let refused = store.commit(&leases, &[]).await.unwrap_err();
    assert!(refused.to_string().contains("rolled back"), "{refused}");
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_commit_across_shards_blocks_the_takeover_of_each() {
    let server = Server::start();
    let store = migrate_and_open(&server, SHARDS).await;
    let mut session = SqlSession::connect(&server).await;
    let mut leases = Vec::new();
    let mut batches = Vec::new();
    for number in 0..3 {
        let (space_id, lease) = host_space(&store, number).await;
        leases.push(lease);
        batches.extend(batch_for(space_id, insert_batch(vec![version(1)])));
    }
    let shards: Vec<_> = leases.iter().map(|lease| lease.shard).collect();
    assert_eq!(shards.iter().collect::<BTreeSet<_>>().len(), 3);

    session.block_commits().await;
    let _ = tokio::join!(store.commit(&leases, &batches), async {
        session.wait_for_blocked_commit().await;
        store.release_leases(&leases).await.unwrap();
        assert_eq!(acquire(&store, 2, &shards).await, []);
        session.unblock_commits().await;
    });
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_page_of_a_recovery_needs_the_lease_of_each_of_its_shards() {
    let server = Server::start();
    let store = migrate_and_open(&server, 2).await;
    let shards = [0, 1].map(Shard);
    let leases = store.acquire_leases(holder(1), &shards, AN_HOUR).await;
    let leases = leases.unwrap();
    let backup = |number| BackedUpSpace {
        space: new_space(number),
        revision: 1,
        last_written_at: 0,
        by_operator: true,
    };
    let backups: Vec<_> = (0..20).map(backup).collect();
    store.release_lease(&leases[1]).await.unwrap();

    // The second lease is first missing, and then no longer current.
    for leases in [&leases[..1], &leases[..]] {
        let selection = SpacesToRestore::Unknown;
        let results = [
            store.invalidate_spaces(leases, None, 9).await.map(drop),
            store.update_stale_spaces(leases, &backups).await.map(drop),
            store
                .schedule_restores_in_shards(leases, &backups, selection)
                .await
                .map(drop),
        ];
        for result in results {
            assert_matches!(result, Err(StoreError::Fenced));
        }
    }
}
