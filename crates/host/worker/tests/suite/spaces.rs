//! A worker on a real store, driven through its link.

use crate::support;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::support::{Front, TestWorker, decode_sync};
use bytes::Bytes;
use engine::EngineConfig;
use link::{ConnectionId, ToFront, ToWorker};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use minca_sync::envelope::write_who;
use minca_sync::message::{Message, RequestId, write_want};
use store::{AcquireOutcome, Holder, Shard};
use testkit::eventually;
use testkit::signer::{
    Draft, VersionSigner, key, note as note_of, space, verbose_space, version_id,
};
use worker::WorkerConfig;

fn config() -> WorkerConfig {
    WorkerConfig {
        verify_threads: 1,
        idle_timeout: Duration::from_millis(50),
        ..WorkerConfig::default()
    }
}

/// A worker that hosts one space, and a signer for that space.
async fn start(config: WorkerConfig) -> (TestWorker, Constitution, VersionSigner) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let host = TestWorker::start(config).await;
    host.host_space(&space).await;
    let signer = VersionSigner::new(founder, &space);
    (host, space, signer)
}

fn note(signer: &mut VersionSigner, name: &str) -> Object {
    signer.write(&Draft::first(name, "one"))
}

#[tokio::test]
async fn a_stored_version_is_pushed_to_other_peers() {
    let (mut host, space, mut signer) = start(config()).await;
    host.front.join(1, space.id(), key(1).did()).await;
    host.front.join(2, space.id(), key(2).did()).await;
    let version = note(&mut signer, "a");
    host.front.push(1, &version).await;
    assert_eq!(host.front.next_stored(1).await, [version_id(&version)]);
    assert_eq!(host.front.next_pushed(2).await, version_id(&version));
    let stored = host
        .store
        .versions(&space.id(), &[version_id(&version)], 1)
        .await;
    assert_eq!(stored.unwrap().len(), 1);
}

#[tokio::test]
async fn an_idle_space_closes_and_reopens_with_its_data() {
    let (mut host, space, mut signer) = start(config()).await;
    host.front.join(1, space.id(), key(1).did()).await;
    host.front.push(1, &note(&mut signer, "a")).await;
    host.front.next_stored(1).await;
    host.wait_for_open_spaces(1).await;
    host.front.disconnect(1).await;
    host.wait_for_open_spaces(0).await;
    host.front.join(2, space.id(), key(1).did()).await;
    let hello = host.front.next_hello(2).await;
    assert!(hello.sums.contains_key("app.note"));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_join_that_races_with_closing_is_admitted() {
    let config = WorkerConfig {
        idle_timeout: Duration::from_micros(300),
        ..config()
    };
    let (mut host, space, _) = start(config).await;
    for connection in 0..300 {
        let pause = u64::from(rand::random::<u16>()) % 1_500;
        tokio::time::sleep(Duration::from_micros(pause)).await;
        host.front.join(connection, space.id(), key(1).did()).await;
        host.front.disconnect(connection).await;
    }
}

#[tokio::test]
async fn an_unhosted_space_disconnects_and_refuses_peers() {
    let (mut host, space, _) = start(config()).await;
    host.front.join(1, space.id(), key(1).did()).await;
    host.front.join(2, space.id(), key(2).did()).await;
    assert!(host.control.unhost_space(space.id()).await.unwrap());
    assert_eq!(host.front.next_code(1).await, 4003);
    assert_eq!(host.front.next_code(2).await, 4003);
    host.front.admit(3, space.id(), key(3).did()).await;
    assert_eq!(host.front.next_code(3).await, 4003);
    host.host_space(&space).await;
    host.front.join(4, space.id(), key(3).did()).await;
}

#[tokio::test]
async fn peers_are_disconnected_only_if_the_read_key_changes() {
    let (mut host, space, mut signer) = start(config()).await;
    host.front.join(1, space.id(), key(1).did()).await;
    host.host_space(&space).await;
    let version = note(&mut signer, "a");
    host.front.push(1, &version).await;
    assert_eq!(host.front.next_stored(1).await, [version_id(&version)]);
    host.host_space_with_key(&space, Some(key(5).did())).await;
    assert_eq!(host.front.next_code(1).await, 4003);
    host.front.admit(2, space.id(), key(1).did()).await;
    assert_eq!(host.front.next_code(2).await, 4003, "proved no read key");
    host.front
        .admit_with_key(3, space.id(), key(1).did(), key(5).did())
        .await;
    let connection = ConnectionId(3);
    assert_eq!(host.front.next(3).await, ToFront::Admitted { connection });
}

#[tokio::test]
async fn a_space_closed_during_a_commit_reopens_with_that_commit() {
    let (mut host, space, mut signer) = start(config()).await;
    host.front.join(1, space.id(), key(1).did()).await;
    let permits = host.store.middleware.block_commits().await;
    host.front.push(1, &note(&mut signer, "a")).await;
    host.store.middleware.wait_for_blocked_commit().await;
    // Disconnects all peers while the commit is in flight.
    host.control.unhost_space(space.id()).await.unwrap();
    host.host_space(&space).await;
    assert_eq!(host.front.next_code(1).await, 4003);
    host.front.admit(2, space.id(), key(1).did()).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    host.store.middleware.commits.add_permits(permits);
    let connection = ConnectionId(2);
    assert_eq!(host.front.next(2).await, ToFront::Admitted { connection });
    let hello = host.front.next_hello(2).await;
    assert!(
        hello.sums.contains_key("app.note"),
        "the sums omit the committed version"
    );
    // The commit is flushed although its space had closed.
    host.control.flush().await.unwrap();
    assert_eq!(host.segments(), 1);
}

#[tokio::test]
async fn a_new_socket_replaces_the_older_one_of_its_did() {
    let (mut host, space, mut signer) = start(config()).await;
    host.front.join(1, space.id(), key(1).did()).await;
    // A refused socket replaces no other.
    host.front
        .admit_with_key(9, space.id(), key(1).did(), key(5).did())
        .await;
    assert_eq!(host.front.next_code(9).await, 4003);
    let version = note(&mut signer, "a");
    host.front.push(1, &version).await;
    assert_eq!(host.front.next_stored(1).await, [version_id(&version)]);
    host.front.join(2, space.id(), key(1).did()).await;
    assert_eq!(host.front.next_code(1).await, 4009);
    host.front.disconnect(1).await;
    host.front.join(3, space.id(), key(3).did()).await;
    let version = note(&mut signer, "b");
    host.front.push(3, &version).await;
    assert_eq!(host.front.next_pushed(2).await, version_id(&version));
}

#[tokio::test]
async fn a_full_space_evicts_a_stranger_instead_of_a_members_device() {
    let config = WorkerConfig {
        peers_per_space: 2,
        ..config()
    };
    let (mut host, space, _) = start(config).await;
    // A member's device is connected longest.
    host.front.join(1, space.id(), key(20).did()).await;
    let note = note_of(&key(1), &key(20).did(), "/record");
    let who = write_who(&key(20).did(), Some(&note));
    let connection = ConnectionId(1);
    let bytes = Bytes::from(who);
    host.front
        .send(ToWorker::Message { connection, bytes })
        .await;
    // The next request is answered only after the note is verified.
    host.front
        .send_sync(1, |out| write_want(out, RequestId::from(1), &[]))
        .await;
    while !matches!(host.front.next_sync(1).await, Message::Versions(_)) {}
    host.front.join(2, space.id(), key(21).did()).await;
    eventually!(host.metrics.connections.get() >= 2);
    assert_eq!(host.limit_hits("peers"), 0);
    host.front.join(3, space.id(), key(22).did()).await;
    assert_eq!(host.front.next_code(2).await, 1013);
    assert_eq!(host.limit_hits("peers"), 1);
}

#[tokio::test]
async fn a_space_that_panics_closes_its_own_peers_and_no_others() {
    let (mut host, first, mut signer) = start(config()).await;
    // Only a large space is read by its own task.
    let second = verbose_space(&key(2));
    host.host_space(&second).await;
    host.front.join(1, first.id(), key(1).did()).await;
    host.store
        .middleware
        .panics_at_open
        .store(true, Ordering::SeqCst);
    host.front.admit(2, second.id(), key(2).did()).await;
    assert_eq!(host.front.next_code(2).await, 1011);
    host.front.push(1, &note(&mut signer, "a")).await;
    host.front.next_stored(1).await;
    host.front.join(3, second.id(), key(2).did()).await;
}

#[tokio::test]
async fn a_commit_that_panics_is_acknowledged_only_once_a_retry_has_stored_it() {
    let (mut host, space, mut signer) = start(config()).await;
    host.front.join(1, space.id(), key(1).did()).await;
    host.store
        .middleware
        .panics_at_commit
        .store(true, Ordering::SeqCst);
    let version = note(&mut signer, "a");
    host.front.push(1, &version).await;
    assert_eq!(host.front.next_stored(1).await, [version_id(&version)]);
    let stored = host.store.version_ids(&space.id(), None, 9).await.unwrap();
    assert_eq!(stored, [version_id(&version)]);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_stop_commits_and_flushes_versions_in_flight() {
    for _ in 0..5 {
        let (mut host, space, mut signer) = start(config()).await;
        host.front.join(1, space.id(), key(1).did()).await;
        let versions: Vec<Object> = (0..100)
            .map(|n| note(&mut signer, &format!("r{n}")))
            .collect();
        host.front.send_versions(1, &versions).await;
        host.front.disconnect(1).await;
        let (flushed, store, _folder) = host.stop().await;
        assert!(flushed);
        let hosted = store.hosted_spaces(None, 10).await.unwrap();
        assert_eq!(hosted[0].versions, 100);
        let unflushed = store.spaces_to_flush(Shard(0), 10).await.unwrap();
        assert!(unflushed.is_empty());
    }
}

#[tokio::test]
async fn a_failed_flush_is_retried() {
    let config = WorkerConfig {
        flush_after: Duration::from_millis(50),
        ..config()
    };
    let (mut host, space, mut signer) = start(config).await;
    // A file blocks the creation of the space's folder.
    let blocker = host
        .folder
        .path()
        .join("bucket")
        .join(space.id().to_string());
    std::fs::write(&blocker, b"no folder").unwrap();
    host.front.join(1, space.id(), key(1).did()).await;
    host.front.push(1, &note(&mut signer, "a")).await;
    host.front.next_stored(1).await;
    assert!(
        host.control.flush().await.is_err(),
        "the version is committed but cannot be flushed"
    );
    std::fs::remove_file(&blocker).unwrap();
    eventually!(host.segments() > 0);
}

#[tokio::test]
async fn commits_during_an_upload_wait_for_a_full_segment() {
    let config = WorkerConfig {
        segment_bytes: 8_000,
        ..config()
    };
    let (mut host, space, mut signer) = start(config).await;
    host.front.join(1, space.id(), key(1).did()).await;
    let faults = &host.store.middleware;
    faults.segments.forget_permits(usize::MAX);
    let mut number = 0;
    let mut push = async |front: &mut support::Front| {
        number += 1;
        front
            .push(1, &note(&mut signer, &format!("r{number}")))
            .await;
        front.next_stored(1).await;
    };
    while faults.segments_waiting.load(Ordering::SeqCst) == 0 {
        push(&mut host.front).await;
    }
    push(&mut host.front).await;
    faults.segments.add_permits(1_000);
    while host.metrics.segments_written.get() < 2 {
        push(&mut host.front).await;
    }
    for segment in host.store.segments(&space.id()).await.unwrap() {
        assert!(
            segment.versions.len() > 2,
            "undersized segment: {segment:?}"
        );
    }
}

#[tokio::test]
async fn new_commits_do_not_bypass_flush_backoff() {
    let config = WorkerConfig {
        segment_bytes: 1,
        ..config()
    };
    let (mut host, space, mut signer) = start(config).await;
    let blocker = host
        .folder
        .path()
        .join("bucket")
        .join(space.id().to_string());
    std::fs::write(&blocker, b"no folder").unwrap();
    host.front.join(1, space.id(), key(1).did()).await;
    for n in 0..30 {
        host.front
            .push(1, &note(&mut signer, &format!("r{n}")))
            .await;
        host.front.next_stored(1).await;
        tokio::task::yield_now().await;
    }
    let attempts = || host.metrics.jobs.runs("flush", "error");
    eventually!(attempts() > 0);
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(attempts() <= 2, "tried {} times", attempts());
    std::fs::remove_file(&blocker).unwrap();
    host.control.flush().await.unwrap();
}

#[tokio::test]
async fn a_busy_connection_does_not_block_other_spaces() {
    let (mut host, first, mut signer) = start(config()).await;
    let second = space(&[&key(1), &key(2)], &[]);
    host.host_space(&second).await;
    host.front.join(1, first.id(), key(1).did()).await;
    host.front.join(2, second.id(), key(2).did()).await;
    let junk = bytes::Bytes::from_static(b"{\"type\":\"x\"}");
    for _ in 0..3_000 {
        let connection = ConnectionId(1);
        let bytes = junk.clone();
        host.front
            .send(ToWorker::Message { connection, bytes })
            .await;
    }
    let mut other = VersionSigner::new(key(2), &second);
    let version = note(&mut other, "a");
    host.front.push(2, &version).await;
    assert_eq!(host.front.next_stored(2).await, [version_id(&version)]);
    host.front.push(1, &note(&mut signer, "b")).await;
    host.front.next_stored(1).await;
}

#[tokio::test]
async fn a_worker_whose_lease_was_taken_over_stores_nothing_and_stays_ready() {
    let config = WorkerConfig {
        lease: Duration::from_secs(1),
        ..config()
    };
    let (mut host, space, mut signer) = start(config).await;
    host.front.join(1, space.id(), key(1).did()).await;
    eventually!(host.worker.is_ready());

    host.store
        .middleware
        .fails_heartbeats
        .store(true, Ordering::SeqCst);
    let hour = Duration::from_secs(3_600);
    let mut outcome = AcquireOutcome::HeldByOther { expires_in: hour };
    while !matches!(outcome, AcquireOutcome::Acquired(_)) {
        tokio::time::sleep(Duration::from_millis(20)).await;
        outcome = host
            .store
            .acquire_lease(Shard(0), Holder([8; 16]), hour)
            .await
            .unwrap();
    }
    host.store
        .middleware
        .fails_heartbeats
        .store(false, Ordering::SeqCst);
    assert_eq!(host.front.next_code(1).await, 1001);
    eventually!(host.worker.is_ready());
    assert!(!host.worker.owns_shard(Shard(0)) && !host.worker.has_failed());

    let version = note(&mut signer, "a");
    host.front.push(1, &version).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    let stored = host
        .store
        .versions(&space.id(), &[version_id(&version)], 1)
        .await
        .unwrap();
    assert!(stored.is_empty(), "stored under a lost lease");
}

/// A worker with one peer and the given lease TTL.
async fn start_with_lease_ttl(lease: Duration) -> (TestWorker, Constitution, VersionSigner) {
    let config = WorkerConfig { lease, ..config() };
    let (mut host, space, signer) = start(config).await;
    host.front.join(1, space.id(), key(1).did()).await;
    (host, space, signer)
}

#[tokio::test]
async fn a_paused_lease_delays_commits_and_keeps_peers_connected() {
    let (mut host, space, mut signer) = start_with_lease_ttl(Duration::from_secs(1)).await;
    host.store
        .middleware
        .fails_heartbeats
        .store(true, Ordering::SeqCst);
    eventually!(!host.worker.is_ready());
    let version = note(&mut signer, "a");
    let id = version_id(&version);
    host.front.push(1, &version).await;
    eventually!(host.metrics.commits.with_label_values(&["error"]).get() > 0);
    let stored = host.store.versions(&space.id(), &[id], 1).await.unwrap();
    assert!(stored.is_empty(), "stored under an expired lease");
    host.store
        .middleware
        .fails_heartbeats
        .store(false, Ordering::SeqCst);
    assert_eq!(host.front.next_stored(1).await, [id]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_long_lease_pause_disconnects_peers() {
    let (mut host, _, _) = start_with_lease_ttl(Duration::from_millis(600)).await;
    host.store
        .middleware
        .fails_heartbeats
        .store(true, Ordering::SeqCst);
    assert_eq!(host.front.next_code(1).await, 1001);
}

#[tokio::test]
async fn bulk_reads_are_limited_and_do_not_block_writes() {
    let config = WorkerConfig {
        max_concurrent_bulk_reads: 1,
        ..config()
    };
    let (mut host, space, mut signer) = start(config).await;
    let store = Arc::clone(&host.store);
    let reads = &store.middleware;
    host.front.join(1, space.id(), key(1).did()).await;
    let version = note(&mut signer, "a");
    host.front.push(1, &version).await;
    host.front.next_stored(1).await;
    let all = u32::try_from(reads.bulk_reads.available_permits()).unwrap();
    reads.bulk_reads.acquire_many(all).await.unwrap().forget();
    for connection in [2, 3] {
        host.front
            .join(connection, space.id(), key(connection).did())
            .await;
        let write =
            |out: &mut Vec<u8>| write_want(out, RequestId::from(1), &[version_id(&version)]);
        host.front.send_sync(connection, write).await;
    }
    eventually!(reads.bulk_reads_waiting.load(Ordering::SeqCst) > 0);
    let another = note(&mut signer, "b");
    host.front.push(1, &another).await;
    assert_eq!(host.front.next_stored(1).await, [version_id(&another)]);
    reads.bulk_reads.add_permits(2);
    for connection in [2, 3] {
        while !matches!(host.front.next_sync(connection).await, Message::Versions(_)) {}
    }
    assert_eq!(reads.max_bulk_reads_waiting.load(Ordering::SeqCst), 1);
}

/// Requests a version up to `max` times and counts the replies before throttling begins.
async fn count_served(front: &mut Front, connection: u64, id: ContentId, max: usize) -> usize {
    for count in 0..max {
        let write = |out: &mut Vec<u8>| write_want(out, RequestId::from(1), &[id]);
        front.send_sync(connection, write).await;
        loop {
            let wait = Duration::from_millis(500);
            match front.next_within(connection, wait).await.map(decode_sync) {
                None => return count,
                Some(Some(Message::Versions(_))) => break,
                Some(_) => {}
            }
        }
    }
    max
}

#[tokio::test]
async fn an_address_that_keeps_the_worker_busy_is_throttled() {
    let engine = EngineConfig {
        // Serving a version costs about 20 s.
        costs: engine::CpuCosts {
            item_nanos: 2_000_000_000,
            ..Default::default()
        },
        cpu_micros_per_minute: u64::MAX >> 20,
        ..EngineConfig::default()
    };
    let config = WorkerConfig {
        engine: Arc::new(engine),
        ..config()
    };
    let (mut host, first, mut signer) = start(config).await;
    let version = note(&mut signer, "a");
    host.front.join(1, first.id(), key(1).did()).await;
    host.front.push(1, &version).await;
    host.front.next_stored(1).await;
    // Idle payers lower the average.
    for number in 2..20 {
        let other = space(&[&key(number)], &[]);
        host.host_space(&other).await;
        host.front.join(number, other.id(), key(number).did()).await;
    }
    host.front.join(20, first.id(), key(20).did()).await;
    assert!(count_served(&mut host.front, 20, version_id(&version), 50).await < 50);
    assert!(host.limit_hits("cpu") > 0);
    host.front.join(21, first.id(), key(21).did()).await;
    assert_eq!(
        count_served(&mut host.front, 21, version_id(&version), 1).await,
        1
    );
}

#[tokio::test]
async fn socket_replacement_is_rate_limited() {
    let config = WorkerConfig {
        replacements_per_minute: 2,
        ..config()
    };
    let (mut host, space, _) = start(config).await;
    for connection in 1..4 {
        host.front.join(connection, space.id(), key(5).did()).await;
    }
    assert_eq!(host.limit_hits("replacements"), 0);
    host.front.admit(4, space.id(), key(5).did()).await;
    assert_eq!(host.front.next_code(4).await, 1013);
    assert_eq!(host.limit_hits("replacements"), 1);
}

#[tokio::test]
async fn large_spaces_do_not_delay_a_small_one() {
    let config = WorkerConfig {
        max_concurrent_bulk_reads: 1,
        ..config()
    };
    let (mut host, small, _) = start(config).await;
    let large = [2, 3].map(|founder| verbose_space(&key(founder)));
    for space in &large {
        host.host_space(space).await;
    }
    let faults = Arc::clone(&host.store.middleware);
    let permits = faults.large_measurements.forget_permits(usize::MAX);
    for (connection, space) in (2..).zip(&large) {
        host.front.admit(connection, space.id(), key(1).did()).await;
    }
    let waiting = || faults.large_measurements_waiting.load(Ordering::SeqCst);
    eventually!(waiting() > 0);
    host.front.join(1, small.id(), key(1).did()).await;
    assert_eq!(waiting(), 1);
    faults.large_measurements.add_permits(permits);
    host.wait_for_open_spaces(3).await;
}

#[tokio::test]
async fn mass_reconnects_do_not_flood_the_database() {
    let mut host = TestWorker::start(WorkerConfig::default()).await;
    let peer = key(1).did();
    for number in 0..100 {
        let space = ContentId::of(&[number]);
        let request = u64::from(number);
        host.front
            .send(ToWorker::Lookup {
                request,
                space,
                read_keys: Vec::new(),
            })
            .await;
        host.front.admit(100 + request, space, peer).await;
    }
    for id in 0..200 {
        host.front.next(id).await;
    }
    let peak = host.store.middleware.max_lookups.load(Ordering::SeqCst);
    assert_eq!(peak, 1);
}
