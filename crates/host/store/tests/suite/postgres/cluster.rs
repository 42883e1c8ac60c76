//! Coordination under contention, frozen clients and lost connections.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use store::postgres::{PostgresOptions, RESERVED_CONNECTIONS};
use store::{Shard, Store, Topic};
use testkit::postgres_server::Server;
use testkit::postgres_server::proxy::Proxy;
use testkit::{eventually, eventually_eq};

use super::cuts::CutHarness;
use super::{Fixture, SqlSession, batch_for, migrate_and_open, open_store, options, setup};
use crate::conformance::cluster::{
    ALL, LOAD, acquire, expire, heartbeat, wait_for_notification, worker,
};
use crate::conformance::model::{insert_batch, version};
use crate::conformance::{AN_HOUR, holder, host_space};

#[tokio::test]
#[ignore = "needs Postgres"]
async fn coordination_works_within_the_budget_while_stuck_commits_fill_the_pool() {
    let server = Server::with_tls();
    migrate_and_open(&server, 1).await.close().await;
    let url = format!("{}?user=tls_user", server.url());
    let store =
        open_store(&PostgresOptions::new(&url, RESERVED_CONNECTIONS + 2, AN_HOUR).unwrap()).await;
    let (space, lease) = host_space(&store, 1).await;
    // Commits stall at their very end, holding all their row locks.
    let mut session = SqlSession::connect(&server).await;
    session
        .run(
            "CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql
                AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
            CREATE CONSTRAINT TRIGGER stall AFTER INSERT ON versions INITIALLY DEFERRED
                FOR EACH ROW EXECUTE FUNCTION stall();
            SELECT pg_advisory_lock(1)",
        )
        .await;
    for number in 0..8 {
        let store = Arc::clone(&store);
        let batches = batch_for(space, insert_batch(vec![version(number)]));
        tokio::spawn(async move { store.commit(&[lease], &batches).await });
    }
    let stuck = "SELECT count(*) = 2 FROM pg_locks WHERE NOT granted";
    session.wait_until(stuck).await;

    let mut listener = store.listen(Topic::Cluster, AN_HOUR);
    wait_for_notification(&mut listener).await;
    let leases = acquire(&store, 1, &ALL).await;
    wait_for_notification(&mut listener).await;
    let snapshots = join_all((0..8).map(|_| store.cluster_snapshot()));
    let (snapshots, renewed) = tokio::join!(snapshots, heartbeat(&store, 1, &leases));
    assert!(snapshots.iter().all(Result::is_ok));
    assert_eq!(renewed, [lease, leases[1]]);
    store.release_leases(&leases).await.unwrap();
    assert!(session.is_true(stuck).await);
    let at_limit = "SELECT count(*) = 5 FROM pg_stat_activity WHERE usename = 'tls_user'";
    eventually!(session.is_true(at_limit).await);

    session.run("SELECT pg_advisory_unlock(1)").await;
    store.close().await;
    let closed = "SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'tls_user'";
    eventually!(session.is_true(closed).await);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn coordination_keeps_its_connections_when_the_server_accepts_no_more() {
    let Fixture { server, .. } = setup().await;
    server.run_sql(
        "CREATE ROLE limited LOGIN CONNECTION LIMIT 3;
         GRANT ALL ON ALL TABLES IN SCHEMA public TO limited",
    );
    let url = format!("{}&user=limited", server.url());
    let store = open_store(&PostgresOptions::new(&url, 12, AN_HOUR).unwrap()).await;
    let leases = acquire(&store, 1, &ALL).await;
    heartbeat(&store, 1, &leases).await;

    let mut session = SqlSession::connect(&server).await;
    session.run("BEGIN; LOCK TABLE host_properties").await;
    for _ in 0..8 {
        let store = Arc::clone(&store);
        tokio::spawn(async move { store.host_property("blocked").await });
    }
    let mut observer = SqlSession::connect(&server).await;
    let full = "SELECT count(*) = 3 AND bool_or(wait_event_type = 'Lock') IS TRUE
        FROM pg_stat_activity WHERE usename = 'limited'";
    eventually!(observer.is_true(full).await);
    assert_eq!(heartbeat(&store, 1, &leases).await.len(), leases.len());
    store.release_leases(&leases).await.unwrap();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_process_frozen_while_advancing_the_checkpoint_blocks_no_other() {
    let Fixture { server, .. } = setup().await;
    let store = Store::open_postgres(&options(&server)).await.unwrap();
    let mut session = SqlSession::connect(&server).await;
    session.run("BEGIN; SELECT FROM watermark FOR UPDATE").await;
    // Polled until the server has its UPDATE, and never again.
    let mut frozen = store.advance_checkpoint();
    tokio::select! {
        result = &mut frozen => panic!("the row was not locked: {result:?}"),
        () = session.wait_until("SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)") => {}
    }
    session.run("ROLLBACK").await;
    eventually_eq!(store.watermark().await.unwrap().checkpoint, 1);
    assert_eq!(store.advance_checkpoint().await.unwrap(), 2);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_takeover_terminates_frozen_sessions_and_does_not_wait_for_them() {
    let server = Server::start();
    let store = migrate_and_open(&server, 4).await;
    let shards = [0, 1, 2, 3].map(Shard);
    let old = acquire(&store, 1, &shards).await;
    expire(&store, 1, &old[..3]).await;

    // Shard 3 has a live owner. Shard 0's owner froze in a COPY, and shard 1's in a renewal.
    let mut live = SqlSession::connect(&server).await;
    live.run("BEGIN; SELECT pg_advisory_xact_lock_shared(x'73687264'::int, 3)")
        .await;
    let mut copying = SqlSession::connect(&server).await;
    copying
        .run("BEGIN; SELECT pg_advisory_xact_lock_shared(x'73687264'::int, 0)")
        .await;
    let copy = copying.0.copy_in_raw("COPY versions FROM STDIN").await;
    let mut renewing = SqlSession::connect(&server).await;
    renewing
        .run("BEGIN; UPDATE leases SET renewed_at = DEFAULT WHERE shard = 1")
        .await;

    let take_over = async || -> Vec<_> {
        let leases = acquire(&store, 2, &shards).await;
        leases
            .iter()
            .map(|lease| (lease.shard.0, lease.term))
            .collect()
    };
    assert_eq!(take_over().await, [(2, 2)]);
    eventually_eq!(take_over().await, [(0, 2), (1, 2), (2, 2)]);
    assert!(copy.unwrap().finish().await.is_err());
    live.run("COMMIT").await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn racing_workers_never_share_a_shard_and_dead_ones_are_pruned() {
    let server = Server::start();
    let store = migrate_and_open(&server, 64).await;
    let shards: Vec<_> = (0..64).map(Shard).collect();
    for _ in 0..10 {
        let mut leases = Vec::new();
        while leases.len() < shards.len() {
            let racers = (1..=4).map(|number| acquire(&store, number, &shards));
            let again = join_all(racers).await.concat();
            leases.retain(|lease| !again.contains(lease));
            leases.extend(again);
        }
        leases.sort_by_key(|lease| lease.shard);
        assert!(leases.iter().map(|lease| &lease.shard).eq(&shards));
        assert!(leases.iter().all(|lease| lease.term == leases[0].term));
        expire(&store, 1, &leases).await;
    }

    server.run_sql("UPDATE workers SET renewed_at = renewed_at - interval '2 hours'");
    expire(&store, 2, &[]).await;
    heartbeat(&store, 3, &[]).await;
    assert!(!store.set_draining(holder(1), true).await.unwrap());
    assert!(store.set_draining(holder(2), true).await.unwrap());
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn listeners_wake_after_a_half_open_connection_and_a_restart() {
    let Fixture { mut server, .. } = setup().await;
    let proxy = Proxy::start(&server);
    let lease = Duration::from_secs(3);
    let store = open_store(&PostgresOptions::new(&proxy.url(), 4, lease).unwrap()).await;
    let mut listener = store.listen(Topic::Control, AN_HOUR);
    wait_for_notification(&mut listener).await;
    proxy.blackhole_existing();
    wait_for_notification(&mut listener).await;
    server.crash();
    server.start_again();
    wait_for_notification(&mut listener).await;
    let other = open_store(&options(&server)).await;
    other.notify(Topic::Control).await.unwrap();
    wait_for_notification(&mut listener).await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn registry_changes_cut_at_any_statement_are_atomic() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |store| {
                let leases = acquire(store, 1, &ALL).await;
                expire(store, 1, &leases).await;
                leases
            },
            async |store, leases| {
                store
                    .heartbeat(&worker(1), LOAD, leases, AN_HOUR)
                    .await
                    .map(drop)
            },
            async |store, _| {
                let snapshot = store.cluster_snapshot().await.unwrap();
                assert!(ALL.iter().all(|shard| snapshot.owner(*shard).is_some()));
            },
        )
        .await;
    harness
        .assert_atomic(
            async |store| store.set_draining(holder(1), false).await.unwrap(),
            async |store, _| store.set_draining(holder(1), true).await.map(drop),
            async |store, _| {
                assert!(store.cluster_snapshot().await.unwrap().workers[0].is_draining)
            },
        )
        .await;
    harness
        .assert_atomic(
            async |store| heartbeat(store, 1, &[]).await,
            async |store, _| store.deregister(holder(1)).await,
            async |store, _| assert_eq!(store.cluster_snapshot().await.unwrap().workers, []),
        )
        .await;
}
