//! Open spaces within their budget: more of them than it holds, one after the other and at once.

use std::collections::HashSet;
use std::time::Duration;

use crate::support::Running;
use link::{ConnectionId, ToFront};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use store::Store;
use testkit::pen::{Draft, Pen, id_of, key, space};
use testkit::{eventually, eventually_eq};
use worker::WorkerConfig;

/// Room for a few spaces as they open, and for many once they are.
const BUDGET: usize = 1 << 20;

async fn running(space_memory: usize) -> Running {
    running_with(space_memory, WorkerConfig::default().memory_wait_timeout).await
}

async fn running_with(space_memory: usize, memory_wait_timeout: Duration) -> Running {
    let config = WorkerConfig {
        memory_wait_timeout,
        verify_threads: 1,
        space_memory,
        // Nothing closes but to make room.
        idle_timeout: Duration::from_secs(3_600),
        ..WorkerConfig::default()
    };
    Running::start(config).await
}

fn numbered(number: u64) -> Constitution {
    space(&[&key(1), &key(10_000 + number)], &[])
}

async fn spaces(host: &Running, count: u64) -> Vec<Constitution> {
    let mut spaces = Vec::new();
    for number in 0..count {
        let space = numbered(number);
        host.carry(&space).await;
        spaces.push(space);
    }
    spaces
}

/// Waits until so many spaces wait for memory.
async fn until_waiting(host: &Running, count: i64) {
    eventually_eq!(host.metrics.waiting_for_memory.get(), count);
}

/// Has so many spaces used one after the other, again and again: somebody comes, finds what
/// was stored before, writes and leaves. Gives what the process took after each round.
async fn churn(host: &mut Running, count: u64, rounds: usize) -> Vec<i64> {
    let spaces = spaces(host, count).await;
    let mut stored: Vec<Vec<ContentId>> = vec![Vec::new(); spaces.len()];
    let mut pens: Vec<Pen> = spaces.iter().map(|it| Pen::new(key(1), it)).collect();
    let mut connection = 0;
    let mut took = Vec::new();
    for round in 0..rounds {
        for ((space, stored), pen) in spaces.iter().zip(&mut stored).zip(&mut pens) {
            connection += 1;
            host.front.join(connection, space.id(), key(1).did()).await;
            let hello = host.front.next_hello(connection).await;
            assert_eq!(hello.sums.contains_key("app.note"), round > 0);
            let version = pen.write(&Draft::first(&format!("r{round}"), "one"));
            host.front.push(connection, &version).await;
            stored.extend(host.front.next_stored(connection).await);
            host.front.gone(connection).await;
            let counted = host.metrics.memory.get();
            assert!(counted <= BUDGET as i64, "{counted} bytes at a time");
        }
        took.push(resident());
    }
    for (space, stored) in spaces.iter().zip(&stored) {
        assert_eq!(stored.len(), rounds);
        let held = host.store.versions(&space.id(), stored, 1 << 20).await;
        assert_eq!(held.unwrap().len(), rounds, "acknowledged and lost");
    }
    took
}

#[tokio::test]
async fn many_more_spaces_than_fit_are_served_one_after_the_other_and_lose_nothing() {
    let mut host = running(BUDGET).await;
    churn(&mut host, 150, 2).await;
    let closed = host.metrics.memory_pressure.with_label_values(&["closed"]);
    assert!(closed.get() >= 250, "{} closed", closed.get());
}

/// As many openings as ten a second make in an hour.
#[tokio::test]
async fn an_hours_coming_and_going_leaves_the_process_as_large_as_it_was() {
    if std::env::var_os("HOLDFAST_SLOW_TESTS").is_none() {
        return;
    }
    let mut host = running(BUDGET).await;
    let took = churn(&mut host, 1_000, 36).await;
    // By then the database's cache has grown to what it may be.
    let (early, late) = (took[20], took[35]);
    assert!(late < early + (4 << 20), "{took:?}");
}

#[tokio::test]
async fn while_all_are_busy_a_newcomer_waits_until_one_is_left() {
    let mut host = running(1).await;
    let spaces = spaces(&host, 3).await;
    host.front.join(1, spaces[0].id(), key(1).did()).await;
    host.front.admit(2, spaces[1].id(), key(1).did()).await;
    until_waiting(&host, 1).await;
    // One that gives up waiting is forgotten.
    host.front.admit(3, spaces[2].id(), key(1).did()).await;
    until_waiting(&host, 2).await;
    host.front.gone(3).await;
    until_waiting(&host, 1).await;

    // Who is in is served as before, though there is too little memory for anybody.
    let version = Pen::new(key(1), &spaces[0]).write(&Draft::first("a", "one"));
    host.front.push(1, &version).await;
    assert_eq!(host.front.next_stored(1).await, [id_of(&version)]);

    host.front.gone(1).await;
    let connection = ConnectionId(2);
    assert_eq!(host.front.next(2).await, ToFront::Admitted { connection });
}

#[tokio::test]
async fn who_waited_too_long_is_told_to_dial_again_and_may_find_room_then() {
    let mut host = running_with(1, Duration::from_millis(50)).await;
    let spaces = spaces(&host, 2).await;
    host.front.join(1, spaces[0].id(), key(1).did()).await;
    host.front.admit(2, spaces[1].id(), key(1).did()).await;
    host.front.admit(3, spaces[1].id(), key(2).did()).await;
    assert_eq!(host.front.next_code(2).await, 1013);
    assert_eq!(host.front.next_code(3).await, 1013);
    let refused = host.metrics.memory_pressure.with_label_values(&["refused"]);
    assert_eq!(
        refused.get(),
        1,
        "a space that was refused to all who waited"
    );
    host.front.gone(1).await;
    host.open_spaces(0).await;
    host.front.join(4, spaces[1].id(), key(1).did()).await;
}

#[tokio::test]
async fn a_space_in_use_gives_back_what_it_can_have_again() {
    let mut host = running(1).await;
    let space = &spaces(&host, 1).await[0];
    host.front.join(1, space.id(), key(1).did()).await;
    // A stranger's versions wait for an access change that names it, and can be evicted.
    let mut stranger = Pen::new(key(999), space);
    let changes: Vec<_> = (0..200)
        .map(|n| stranger.remove(&key(n).did(), &[]))
        .collect();
    host.front.send_versions(1, &changes).await;
    let given_back = host
        .metrics
        .memory_pressure
        .with_label_values(&["given-back"]);
    eventually!(given_back.get() > 0);
    let record = Pen::new(key(1), space).write(&Draft::first("a", "one"));
    host.front.push(1, &record).await;
    assert_eq!(host.front.next_stored(1).await, [id_of(&record)]);
}

#[tokio::test]
async fn a_worker_stops_though_somebody_waits_for_memory() {
    let mut host = running(1).await;
    let spaces = spaces(&host, 2).await;
    host.front.join(1, spaces[0].id(), key(1).did()).await;
    host.front.admit(2, spaces[1].id(), key(1).did()).await;
    until_waiting(&host, 1).await;
    let (flushed, _, _) = host.stop().await;
    assert!(flushed);
}

/// Bytes of this process that are in memory.
fn resident() -> i64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes = line.unwrap().trim().trim_end_matches(" kB");
    kilobytes.parse::<i64>().unwrap() * 1024
}

/// Has somebody join each of these, of whom the first hundred make what is made only once,
/// and compares what the others are counted as with what the process grew by.
async fn compare(joins: impl Iterator<Item = (ContentId, u64)>) {
    let mut host = running(1 << 30).await;
    let mut measured = Vec::new();
    let mut spaces = HashSet::new();
    for (connection, (space, peer)) in (0..).zip(joins) {
        if spaces.insert(space) {
            host.carry(&numbered(spaces.len() as u64)).await;
        }
        if connection == 100 {
            measured.push((resident(), host.metrics.memory.get()));
        }
        host.front.join(connection, space, key(peer).did()).await;
        host.front.next_hello(connection).await;
    }
    let took = resident() - measured[0].0;
    // Spaces report their memory periodically.
    let said = || host.metrics.memory.get() - measured[0].1;
    eventually!(took < 2 * said());
    assert!(said() < 2 * took, "said {} bytes, took {took}", said());
}

#[tokio::test]
async fn open_spaces_are_counted_as_about_what_they_take() {
    compare((1..=1_000).map(|number| (numbered(number).id(), 1))).await;
}

#[tokio::test]
async fn peers_are_counted_as_about_what_they_take() {
    compare((1..=1_000).map(|peer| (numbered(1).id(), peer))).await;
}
