//! The memory budget, with more spaces than fit in it.

use std::alloc::System;
use std::collections::HashSet;
use std::time::Duration;

use crate::support::TestWorker;
use link::{ConnectionId, ToFront};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use testkit::signer::{Draft, VersionSigner, key, space, version_id};
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

/// Counts live allocations. The resident set would also count the allocator's fragmentation and
/// SQLite's page cache, which vary from run to run.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Fits a few spaces at their initial estimate, and many at their real size.
const BUDGET: usize = 1 << 20;

async fn start(space_memory: usize) -> TestWorker {
    start_with_timeout(space_memory, WorkerConfig::default().memory_wait_timeout).await
}

async fn start_with_timeout(space_memory: usize, memory_wait_timeout: Duration) -> TestWorker {
    let config = WorkerConfig {
        memory_wait_timeout,
        verify_threads: 1,
        space_memory,
        // Spaces close only under memory pressure.
        idle_timeout: Duration::from_secs(3_600),
        ..WorkerConfig::default()
    };
    TestWorker::start(config).await
}

fn numbered_space(number: u64) -> Constitution {
    space(&[&key(1), &key(10_000 + number)], &[])
}

async fn host_spaces(host: &TestWorker, count: u64) -> Vec<Constitution> {
    let mut spaces = Vec::new();
    for number in 0..count {
        let space = numbered_space(number);
        host.host_space(&space).await;
        spaces.push(space);
    }
    spaces
}

async fn wait_for_waiters(host: &TestWorker, count: i64) {
    eventually_eq!(host.metrics.waiting_for_memory.get(), count);
}

/// In each round a peer joins each space, checks its data, writes and leaves. Returns the size of
/// the heap after each round.
async fn churn(host: &mut TestWorker, count: u64, rounds: usize) -> Vec<i64> {
    let spaces = host_spaces(host, count).await;
    let mut stored: Vec<Vec<ContentId>> =
        spaces.iter().map(|_| Vec::with_capacity(rounds)).collect();
    let mut signers: Vec<VersionSigner> = spaces
        .iter()
        .map(|space| VersionSigner::new(key(1), space))
        .collect();
    let mut connection = 0;
    let mut heap = Vec::new();
    for round in 0..rounds {
        for ((space, stored), signer) in spaces.iter().zip(&mut stored).zip(&mut signers) {
            connection += 1;
            host.front.join(connection, space.id(), key(1).did()).await;
            let hello = host.front.next_hello(connection).await;
            assert_eq!(hello.sums.contains_key("app.note"), round > 0);
            let version = signer.write(&Draft::first(&format!("r{round}"), "one"));
            host.front.push(connection, &version).await;
            stored.extend(host.front.next_stored(connection).await);
            host.front.disconnect(connection).await;
            let counted = host.metrics.memory.get();
            assert!(counted <= BUDGET as i64, "{counted} bytes in use");
        }
        heap.push(heap_bytes());
    }
    for (space, stored) in spaces.iter().zip(&stored) {
        assert_eq!(stored.len(), rounds);
        let versions = host.store.versions(&space.id(), stored, 1 << 20).await;
        assert_eq!(
            versions.unwrap().len(),
            rounds,
            "an acknowledged version was lost"
        );
    }
    heap
}

#[tokio::test]
#[ignore = "slow"]
async fn evicting_spaces_loses_no_data() {
    let mut host = start(BUDGET).await;
    churn(&mut host, 150, 2).await;
    let closed = host.metrics.memory_reclaims.with_label_values(&["evict"]);
    assert!(closed.get() >= 250, "{} closed", closed.get());
}

#[tokio::test]
#[ignore = "measures memory, so it needs its own process"]
async fn opening_and_closing_spaces_leaks_no_memory() {
    let mut host = start(BUDGET).await;
    let heap = churn(&mut host, 200, 24).await;
    // The minimum of four rounds discounts the allocations of work in progress.
    let least = |rounds: &[i64]| *rounds.iter().min().unwrap();
    let growth = least(&heap[20..]) - least(&heap[4..8]);
    // A leaked space or connection would cost kilobytes.
    let opens = 200 * 16;
    assert!(growth < 200 * opens, "{heap:?}");
}

#[tokio::test]
async fn a_new_space_waits_until_an_open_one_is_idle() {
    let mut host = start(1).await;
    let spaces = host_spaces(&host, 3).await;
    host.front.join(1, spaces[0].id(), key(1).did()).await;
    host.front.admit(2, spaces[1].id(), key(1).did()).await;
    wait_for_waiters(&host, 1).await;
    // A waiter that disconnects leaves the queue.
    host.front.admit(3, spaces[2].id(), key(1).did()).await;
    wait_for_waiters(&host, 2).await;
    host.front.disconnect(3).await;
    wait_for_waiters(&host, 1).await;

    // The open space is still served, although it exceeds the budget.
    let version = VersionSigner::new(key(1), &spaces[0]).write(&Draft::first("a", "one"));
    host.front.push(1, &version).await;
    assert_eq!(host.front.next_stored(1).await, [version_id(&version)]);

    host.front.disconnect(1).await;
    let connection = ConnectionId(2);
    assert_eq!(host.front.next(2).await, ToFront::Admitted { connection });
}

#[tokio::test]
async fn a_peer_that_times_out_waiting_for_memory_can_redial() {
    let mut host = start_with_timeout(1, Duration::from_millis(50)).await;
    let spaces = host_spaces(&host, 2).await;
    host.front.join(1, spaces[0].id(), key(1).did()).await;
    host.front.admit(2, spaces[1].id(), key(1).did()).await;
    host.front.admit(3, spaces[1].id(), key(2).did()).await;
    assert_eq!(host.front.next_code(2).await, 1013);
    assert_eq!(host.front.next_code(3).await, 1013);
    let refused = host.metrics.space_opens.with_label_values(&["no_memory"]);
    assert_eq!(refused.get(), 1, "counted per space, not per peer");
    host.front.disconnect(1).await;
    host.wait_for_open_spaces(0).await;
    host.front.join(4, spaces[1].id(), key(1).did()).await;
}

#[tokio::test]
async fn an_active_space_frees_reclaimable_memory() {
    let mut host = start(1).await;
    let space = &host_spaces(&host, 1).await[0];
    host.front.join(1, space.id(), key(1).did()).await;
    // A stranger's versions wait for an access change that names it, and can be evicted.
    let mut stranger = VersionSigner::new(key(999), space);
    let changes: Vec<_> = (0..200)
        .map(|n| stranger.remove(&key(n).did(), &[]))
        .collect();
    host.front.join(2, space.id(), key(999).did()).await;
    host.front.send_versions(2, &changes).await;
    let shrinks = host.metrics.memory_reclaims.with_label_values(&["shrink"]);
    eventually!(shrinks.get() > 0);
    let record = VersionSigner::new(key(1), space).write(&Draft::first("a", "one"));
    host.front.push(1, &record).await;
    assert_eq!(host.front.next_stored(1).await, [version_id(&record)]);
}

#[tokio::test]
async fn a_worker_stops_while_a_space_waits_for_memory() {
    let mut host = start(1).await;
    let spaces = host_spaces(&host, 2).await;
    host.front.join(1, spaces[0].id(), key(1).did()).await;
    host.front.admit(2, spaces[1].id(), key(1).did()).await;
    wait_for_waiters(&host, 1).await;
    let (flushed, _, _) = host.stop().await;
    assert!(flushed);
}

pub fn heap_bytes() -> i64 {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated as i64 - stats.bytes_deallocated as i64
}

/// Resident set size in bytes.
fn resident_bytes() -> i64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes = line.unwrap().trim().trim_end_matches(" kB");
    kilobytes.parse::<i64>().unwrap() * 1024
}

/// Compares reported memory with the growth of the process. The first hundred joins are a warm-up.
async fn assert_estimate_matches_rss(joins: impl Iterator<Item = (ContentId, u64)>) {
    let mut host = start(1 << 30).await;
    let mut measured = Vec::new();
    let mut spaces = HashSet::new();
    for (connection, (space, peer)) in (0..).zip(joins) {
        if spaces.insert(space) {
            host.host_space(&numbered_space(spaces.len() as u64)).await;
        }
        if connection == 100 {
            measured.push((resident_bytes(), host.metrics.memory.get()));
        }
        host.front.join(connection, space, key(peer).did()).await;
        host.front.next_hello(connection).await;
    }
    let rss = resident_bytes() - measured[0].0;
    // Spaces report their memory periodically.
    let reported = || host.metrics.memory.get() - measured[0].1;
    eventually!(rss < 2 * reported());
    assert!(
        reported() < 2 * rss,
        "reported {} bytes, used {rss}",
        reported()
    );
}

#[tokio::test]
#[ignore = "measures memory, so it needs its own process"]
async fn the_memory_estimate_for_spaces_is_within_a_factor_of_two() {
    assert_estimate_matches_rss((1..=1_000).map(|number| (numbered_space(number).id(), 1))).await;
}

#[tokio::test]
#[ignore = "measures memory, so it needs its own process"]
async fn the_memory_estimate_for_peers_is_within_a_factor_of_two() {
    assert_estimate_matches_rss((1..=1_000).map(|peer| (numbered_space(1).id(), peer))).await;
}
