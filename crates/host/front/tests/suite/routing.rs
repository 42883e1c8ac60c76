//! Routing to several workers: handover, failover and held handshakes.

use crate::support::cluster::Cluster;
use crate::support::*;
use front::{FrontConfig, Rate};
use link::{ReadPolicy, ToFront, ToWorker};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use testkit::{eventually, eventually_eq};
use tokio::time::timeout;

/// Worker `a` owns the public space and `b` the private one.
async fn two_workers(change: impl FnOnce(&mut FrontConfig)) -> (Cluster, Worker, Worker) {
    let cluster = Cluster::start(change).await;
    let [a, b] = ["a", "b"].map(|id| cluster.worker(id, Behavior::default()));
    cluster.assign(public_space(), Some("a"));
    cluster.assign(private_space(), Some("b"));
    (cluster, a, b)
}

#[tokio::test]
async fn a_lost_session_closes_only_its_own_sockets_and_reconnects() {
    let (cluster, mut a, mut b) =
        two_workers(|config| config.timeouts.reattach = Duration::from_millis(50)).await;
    let mut on_a = cluster.join(public_space()).await;
    // Also to the worker that no socket has needed yet.
    eventually!(cluster.directory.connects.load(Relaxed) == 2);
    let mut on_b = cluster.join(private_space()).await;
    let connection = a.next_admit().await;
    a.send(connection, "ack").await;
    a.kill();
    assert_eq!(on_a.closed_after(b"ack").await, Some(1011));
    on_b.send(FIN | BINARY, b"unaffected").await;
    assert_eq!(b.message().await, "unaffected");

    let mut redial = cluster.dial(public_space()).await;
    eventually!(cluster.failures("connect") >= 2);
    let _a = cluster.worker("a", Behavior::default());
    redial.log_in(&public_space(), 2, None).await;
    assert_eq!(cluster.failures("lost"), 1);
    assert_eq!(cluster.metrics.link_sessions.get(), 2);
}

#[tokio::test]
async fn a_previous_owner_delivers_its_last_acks_but_gets_no_more_requests() {
    let (cluster, mut a, mut b) = two_workers(|config| config.timeouts.grace = 10 * TIMEOUT).await;
    let mut client = cluster.join(public_space()).await;
    let connection = a.next_admit().await;

    // An expired lease alone disconnects no device.
    cluster.assign(public_space(), None);
    let mut held = cluster.dial(public_space()).await;
    client.send(FIN | BINARY, b"write").await;
    assert_eq!(a.message().await, "write");

    cluster.assign(public_space(), Some("b"));
    held.log_in(&public_space(), 3, None).await;
    client.send(FIN | BINARY, b"too late").await;
    held.send(FIN | BINARY, b"new owner").await;
    assert_eq!(b.message().await, "new owner");
    a.send(connection, "ack").await;
    a.close(connection, 1001).await;
    assert_eq!(client.closed_after(b"ack").await, Some(1001));
    assert_eq!(a.recv().await, ToWorker::Closed { connection });

    // A worker with neither shards nor sockets loses its session.
    assert_eq!(timeout(TIMEOUT, a.received.recv()).await.unwrap(), None);
    assert_eq!(cluster.metrics.link_sessions.get(), 1);
    assert_eq!(cluster.failures("lost"), 0);
}

#[tokio::test]
async fn a_frozen_worker_blocks_no_other_and_loses_its_sockets_when_the_shard_moves() {
    let (cluster, mut a, mut b) =
        two_workers(|config| config.timeouts.grace = Duration::ZERO).await;
    let mut stuck = cluster.join(public_space()).await;
    let connection = a.next_admit().await;
    let frozen = a.freeze().await;
    // More messages than the link's queue holds.
    stuck
        .send_raw(&frame(FIN | BINARY, b"x").repeat(5000))
        .await;
    let received = cluster.metrics.messages.with_label_values(&["binary"]);
    eventually!(received.get() > 1024);
    let mut held = cluster.dial(public_space()).await;
    let mut on_b = cluster.join(private_space()).await;
    assert!(received.get() < 5000);

    cluster.assign(public_space(), Some("b"));
    assert_eq!(stuck.closed().await, Some(1001));
    held.log_in(&public_space(), 3, None).await;
    on_b.send(FIN | BINARY, b"unaffected").await;
    assert_eq!(b.message().await, "unaffected");
    drop(frozen);
    assert_eq!(a.next_closed().await, connection);
}

#[tokio::test]
async fn one_handshake_survives_every_transient_failure() {
    let cluster = Cluster::start(|_| {}).await;
    let manual = || Behavior {
        admit_reply: AdmitReply::NoReply,
        answers_lookups: false,
        ..Behavior::default()
    };
    let space = private_space();
    let mut client = cluster.dial(space).await;
    let device = async {
        let challenge = client.read_text().await;
        assert_eq!(challenge["readKey"], read_key().did().to_string());
        let [node, nonce] = ["did", "nonce"].map(|name| challenge[name].as_str().unwrap());
        let hello = hello(&space.to_string(), &key(2), Some(&read_key()), node, nonce);
        client.send(FIN | TEXT, hello.as_bytes()).await;
        assert_eq!(client.read_text().await["type"], "welcome");
        assert_eq!(client.closed_after(b"current").await, Some(4009));
    };
    let workers = async {
        eventually!(cluster.directory.refreshes.load(Relaxed) > 0);
        let mut a = cluster.worker("a", manual());
        cluster.assign(space, Some("a"));
        let private = ReadPolicy::Private {
            read_key: read_key().did(),
        };
        for policy in [ReadPolicy::Unavailable, private] {
            let ToWorker::Lookup { request, .. } = a.recv().await else {
                panic!("expected a lookup");
            };
            a.link
                .send(ToFront::ReadPolicy { request, policy })
                .await
                .unwrap();
        }
        let connection = a.next_admit().await;
        a.link.send(ToFront::NotOwner { connection }).await.unwrap();
        assert_eq!(a.recv().await, ToWorker::Closed { connection });

        a.next_admit().await;
        a.kill();
        let mut a = cluster.worker("a", manual());
        let abandoned = a.next_admit().await;

        let mut b = cluster.worker("b", manual());
        cluster.assign(public_space(), Some("a"));
        cluster.assign(space, Some("b"));
        assert_eq!(a.next_closed().await, abandoned);
        let current = b.next_admit().await;
        for (worker, connection, text) in [(&a, abandoned, "stale"), (&b, current, "current")] {
            worker
                .link
                .send(ToFront::Admitted { connection })
                .await
                .unwrap();
            worker.send(connection, text).await;
            worker.close(connection, 4009).await;
        }
        (a, b)
    };
    let _workers = tokio::join!(device, workers);
}

#[tokio::test]
async fn an_outage_closes_1013_whether_or_not_the_space_exists() {
    for (hide_read_key, owner) in [(false, None), (true, None), (true, Some("unreachable"))] {
        let cluster = Cluster::start(|config| {
            config.timeouts.handshake_wait = Duration::from_millis(50);
            config.hide_read_key = hide_read_key;
        })
        .await;
        for space in [private_space(), unknown_space()] {
            cluster.assign(space, owner);
            let mut client = cluster.dial(space).await;
            if hide_read_key {
                client.send_hello(&space.to_string(), 2, None).await;
            }
            assert_eq!(client.closed().await, Some(1013));
        }
    }
}

#[tokio::test]
async fn held_handshakes_free_their_slot_and_notice_a_disconnect() {
    let (cluster, _a, _b) = two_workers(|config| config.limits.handshakes_per_address = 3).await;
    let space = public_space();
    let mut pipelining = cluster.dial(space).await;
    let (node, nonce) = pipelining.challenge().await;
    cluster.assign(space, Some("starting"));
    let hello = hello(&space.to_string(), &key(2), None, &node, &nonce);
    pipelining.send(FIN | TEXT, hello.as_bytes()).await;
    pipelining.send(FIN | BINARY, b"first").await;
    pipelining.send(FIN | BINARY, b"second").await;
    let mut waiting = cluster.dial(space).await;
    let abandoned = cluster.dial(space).await;
    eventually_eq!(cluster.metrics.waiting_handshakes.get(), 3);
    cluster.join(private_space()).await;
    drop(abandoned);
    eventually_eq!(cluster.metrics.waiting_handshakes.get(), 2);

    let mut c = cluster.worker("c", Behavior::default());
    cluster.assign(space, Some("c"));
    waiting.log_in(&space, 3, None).await;
    assert_eq!(c.message().await, "first");
    assert_eq!(c.message().await, "second");
}

#[tokio::test]
async fn held_handshakes_are_evicted_for_healthy_shards() {
    let (cluster, _a, _b) = two_workers(|config| config.limits.sockets = 2).await;
    let space = public_space();
    cluster.assign(space, None);
    let mut held = cluster.dial(space).await;
    eventually_eq!(cluster.metrics.waiting_handshakes.get(), 1);
    let _newer = cluster.dial(space).await;
    cluster.join(private_space()).await;
    assert_eq!(held.read_frame().await, None);
}

#[tokio::test]
async fn redials_after_a_handover_skip_the_rate_limit_and_share_one_session() {
    let (cluster, _a, _b) = two_workers(|config| {
        config.timeouts.grace = Duration::ZERO;
        config.limits.connection_rate_per_address = Rate {
            per_second: 0,
            burst: 8,
        };
    })
    .await;
    let mut clients = Vec::new();
    for _ in 0..8 {
        clients.push(cluster.join(public_space()).await);
    }
    cluster.assign(public_space(), Some("b"));
    for client in &mut clients {
        assert_eq!(client.closed().await, Some(1001));
    }
    let _redials = futures::future::join_all((0..8).map(|_| cluster.join(public_space()))).await;
    assert_eq!(cluster.directory.connects.load(Relaxed), 2);
    let response = http_request(cluster.address, upgrade_request("/peer?space=x").as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 429 "), "{response}");
}
