//! Benchmarks the responder on [`ItemRuns`] against the `negentropy` crate's responder on its
//! vector storage, in sessions over a million items. Building the sets is excluded from that
//! comparison.

#![allow(clippy::print_stdout, clippy::expect_used, clippy::unwrap_used)]

use std::{
    hint::black_box,
    time::{Duration, Instant},
};

use minca_record::hash::sha256;
use minca_sync::{
    item::Item,
    negentropy::{
        FrameLimit, Initiator, InitiatorStep, ItemRuns, Responder, ResponderStep, SortedItems,
        initiate,
    },
};
use negentropy::{Id, Negentropy, NegentropyStorageVector};
use rustix::time::{ClockId, clock_gettime};

const ITEMS: u64 = 1_000_000;
const ROUNDS: usize = 20;
const LIMIT: u64 = 32_000;

fn main() {
    let items: Vec<Item> = (0..ITEMS).map(numbered_item).collect();
    let mut theirs = NegentropyStorageVector::with_capacity(items.len());
    for item in &items {
        theirs
            .insert(item.timestamp, Id::from_byte_array(item.id))
            .unwrap();
    }
    theirs.seal().unwrap();
    let ours = bench_inserts(&items);
    for (differences, target) in [(1, 1.0 / 15.0), (1_000, 1.0 / 3.0)] {
        let stride = ITEMS / differences;
        let peer = (0..ITEMS).filter(|number| number % stride != stride / 2);
        let messages = record_session(&peer.map(numbered_item).collect(), &ours);
        compare(differences, target, &messages, &ours, &theirs);
    }
}

fn numbered_item(number: u64) -> Item {
    Item {
        timestamp: 1_700_000_000 + number / 3,
        id: sha256(&number.to_be_bytes()),
    }
}

/// Builds a set and measures the inserts. Half of the items are appended, and half are scattered.
fn bench_inserts(items: &[Item]) -> ItemRuns {
    const TARGET_MICROS: f64 = 2.0;
    let half = items.len() / 2;
    // The stride is coprime to the count, so each item is visited once.
    let scattered = (0..half).map(|number| items[number * 7_919 % half * 2 + 1]);
    let scattered: Vec<Item> = scattered.collect();
    let before = resident_bytes();
    let mut set = ItemRuns::new();
    let started = thread_cpu_time();
    for item in items.iter().step_by(2) {
        set.insert(*item);
    }
    let append_time = thread_cpu_time() - started;
    let started = thread_cpu_time();
    for item in &scattered {
        set.insert(*item);
    }
    let scattered_time = thread_cpu_time() - started;
    assert_eq!(set.total().count(), items.len() as u64);
    for (position, time) in [("appending", append_time), ("scattered", scattered_time)] {
        let per_item = micros(time) / half as f64;
        println!(
            "{position} insert, up to {ITEMS} items: {per_item:.2} µs, {:.2} × target ({TARGET_MICROS} µs)",
            per_item / TARGET_MICROS
        );
    }
    let per_item = (resident_bytes() - before) as f64 / items.len() as f64;
    println!(
        "memory for {ITEMS} items: {per_item:.1} bytes per item, {:.2} × target (64 bytes)",
        per_item / 64.0
    );
    set
}

/// Runs a full session and returns the messages that the host receives.
fn record_session(peer: &SortedItems, host: &ItemRuns) -> Vec<Vec<u8>> {
    let mut messages = vec![initiate(peer).unwrap()];
    loop {
        let reply = respond(messages.last().expect("an initial message"), host);
        let mut round = Initiator::new(reply, FrameLimit::SYNC).unwrap();
        let InitiatorStep::Done { next, .. } = round.step(peer) else {
            unreachable!("all items are loaded and there are few differences");
        };
        match next {
            Some(next) => messages.push(next),
            None => return messages,
        }
    }
}

fn respond(message: &[u8], set: &ItemRuns) -> Vec<u8> {
    let mut responder = Responder::new(message.to_vec(), FrameLimit::SYNC).unwrap();
    match responder.step(set) {
        ResponderStep::Done(reply) => reply,
        ResponderStep::NeedsItems(_) => unreachable!("all items are loaded"),
    }
}

fn compare(
    differences: u64,
    target: f64,
    messages: &[Vec<u8>],
    ours: &ItemRuns,
    theirs: &NegentropyStorageVector,
) {
    let mut bytes = 0;
    for message in messages {
        let mut reconciler = Negentropy::borrowed(theirs, LIMIT).unwrap();
        let reply = respond(message, ours);
        assert_eq!(reply, reconciler.reconcile(message).unwrap());
        bytes += message.len() + reply.len();
    }
    // Alternate between the two and keep each one's best time, to exclude background load.
    let mut our_time = Duration::MAX;
    let mut their_time = Duration::MAX;
    for _ in 0..ROUNDS {
        let started = Instant::now();
        for message in messages {
            black_box(respond(black_box(message), ours));
        }
        our_time = our_time.min(started.elapsed());
        let started = Instant::now();
        for message in messages {
            let mut reconciler = Negentropy::borrowed(theirs, LIMIT).unwrap();
            black_box(reconciler.reconcile(black_box(message)).unwrap());
        }
        their_time = their_time.min(started.elapsed());
    }
    let ratio = micros(our_time) / micros(their_time);
    println!(
        "{differences} differences in {ITEMS} items: {} rounds, {bytes} bytes; \
         ours {our_time:.2?}, reference crate {their_time:.2?}, ratio {ratio:.4}, {:.2} × target ({target:.3})",
        messages.len(),
        ratio / target,
    );
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

/// CPU time consumed by this thread.
fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap()
}

/// Resident set size of this process.
fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes = line.unwrap().trim().trim_end_matches(" kB");
    kilobytes.parse::<usize>().unwrap() * 1024
}
