//! Benchmarks of the access history: a full replay, adding one event and judging one record, each
//! compared with a target. Also runs adversarial histories.

#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    clippy::unwrap_used,
    unreachable_pub
)]

mod builder;
mod hostile;
mod hostile_records;
mod uncached;

use std::hint::black_box;
use std::time::Duration;

use builder::{ADMINS, Builder};
use minca_access::history::{Body, History, Record, RecordInvocation, Verdict};
use minca_access::{Event, Kind};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};
use rustix::time::{ClockId, clock_gettime};

const ROUNDS: usize = 15;

fn main() {
    let filter = std::env::args().nth(1).filter(|arg| !arg.starts_with('-'));
    let is_selected = |name: &str| {
        filter
            .as_ref()
            .is_none_or(|filter| name.contains(filter.as_str()))
    };
    let builder = Builder::new();
    if is_selected("typical") {
        println!("typical histories, median of {ROUNDS}");
        bench_chain(&builder);
        bench_one_more_event(&builder);
        bench_large_history(&builder);
        bench_uncached_view(&builder);
    }
    if is_selected("typical") || is_selected("judge") {
        bench_judge(&builder);
    }
    println!("hostile histories: steps and time by number of events");
    hostile::measure(&builder, is_selected);
    println!("one record judged over hostile histories of 2,000 events");
    hostile_records::measure(&builder, is_selected);
    if is_selected("memory") {
        hostile_records::measure_memory(&builder);
    }
}

/// Measures the current thread's CPU time, which excludes other load on the machine.
pub struct Stopwatch {
    start: Duration,
}

impl Stopwatch {
    pub fn start() -> Stopwatch {
        Stopwatch {
            start: thread_cpu_time(),
        }
    }

    pub fn elapsed(&self) -> Duration {
        thread_cpu_time() - self.start
    }
}

fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap()
}

/// Replays `events` to completion.
pub fn replay(constitution: &Constitution, events: &[Event]) -> History {
    let mut history = History::new(constitution);
    for event in events {
        history.add(event.clone());
    }
    while !history.advance(1 << 20) {}
    history
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

fn report(name: &str, time: Duration, target_time: Duration) {
    let ratio = time.as_secs_f64() / target_time.as_secs_f64();
    println!("  {name:<52} {time:>10.2?}   {ratio:>6.3} × target ({target_time:?})");
}

/// A linear chain of `member` assignments, made by the founder and the admins in turn.
fn chain(builder: &Builder, count: usize) -> Builder {
    let mut chain = builder.empty_copy();
    let mut seen = Vec::new();
    for number in 0..count {
        let kind = chain.assign(ADMINS + 1 + number % 2_000, "member", true);
        let by = number % (ADMINS + 1);
        seen = vec![chain.add(by, &seen, kind)];
    }
    chain
}

fn bench_chain(builder: &Builder) {
    let chain = chain(builder, 1_600);
    let times = (0..ROUNDS).map(|_| {
        let start = Stopwatch::start();
        black_box(replay(&chain.constitution, &chain.events));
        start.elapsed()
    });
    let target_time = Duration::from_millis(20);
    report(
        "1,600 chained assignments",
        median(times.collect()),
        target_time,
    );
}

fn bench_one_more_event(builder: &Builder) {
    let mut chain = chain(builder, 1_600);
    let last = chain.events.last().unwrap().id;
    let early = chain.events[700].id;
    let target_time = Duration::from_millis(1);
    let assign = chain.assign(ADMINS + 1_700, "member", true);
    let unassign = chain.assign(ADMINS + 5, "member", false);
    let removal = Kind::Remove {
        did: chain.did_text(ADMINS + 7),
    };
    let striking = Kind::Remove {
        did: chain.did_text(3),
    };
    let cases = [
        ("one more assignment at 1,600 members", vec![last], assign),
        ("one more unassignment", vec![last], unassign),
        ("one more removal", vec![last], removal),
        (
            "a removal that strikes some of 900 events",
            vec![early],
            striking,
        ),
    ];
    for (name, seen, kind) in cases {
        chain.add(0, &seen, kind);
        let event = chain.events.pop().unwrap();
        let times = (0..ROUNDS).map(|_| {
            let mut history = replay(&chain.constitution, &chain.events);
            let event = event.clone();
            let start = Stopwatch::start();
            history.add(event);
            history.advance(u64::MAX);
            black_box(history.heads());
            black_box(history.is_key_due());
            start.elapsed()
        });
        report(name, median(times.collect()), target_time);
    }
}

/// 10,000 events, of which every tenth is concurrent with its predecessor.
fn bench_large_history(builder: &Builder) {
    let mut history = builder.empty_copy();
    let mut ids: Vec<ContentId> = Vec::new();
    let mut heads: Vec<ContentId> = Vec::new();
    for number in 0..10_000_usize {
        let by = number % (ADMINS + 1);
        let kind = match number % 40 {
            39 => history.assign(ADMINS + 1 + number % 1_900, "member", false),
            _ => history.assign(ADMINS + 1 + (number * 7) % 1_900, "member", true),
        };
        let is_concurrent = number % 10 == 9;
        let seen = if is_concurrent {
            vec![ids[number - 5]]
        } else {
            heads.clone()
        };
        let id = history.add(by, &seen, kind);
        ids.push(id);
        if is_concurrent {
            heads.push(id)
        } else {
            heads = vec![id]
        }
    }

    let before = resident_bytes();
    let start = Stopwatch::start();
    let replayed = replay(&history.constitution, &history.events);
    let time = start.elapsed();
    let grown = resident_bytes().saturating_sub(before);

    report(
        "10,000 events, a tenth concurrent",
        time,
        Duration::from_secs(1),
    );
    println!(
        "  {:<52} {:>8} MB   {:>6.3} × target (200 MB)",
        "    and memory",
        grown >> 20,
        grown as f64 / (200 << 20) as f64
    );
    black_box(replayed);
}

/// The resident set size of this process.
pub fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status
        .lines()
        .find(|line| line.starts_with("VmRSS:"))
        .unwrap();
    let kilobytes = line.split_whitespace().nth(1).unwrap();
    kilobytes.parse::<usize>().unwrap() << 10
}

fn body() -> Value {
    json::from_slice(
        br#"{"text":"Buy milk","done":false,"tags":["home","food"]}"#,
        100,
    )
    .unwrap()
}

fn bench_judge(builder: &Builder) {
    const ITERATIONS: u32 = 50_000;
    let chain = chain(builder, 1_600);
    let mut history = replay(&chain.constitution, &chain.events);
    let heads = history.heads();
    let member = chain.accounts[ADMINS + 9];
    let record_body = body();
    let times = (0..ROUNDS).map(|_| {
        let start = Stopwatch::start();
        for log_position in 0..ITERATIONS {
            let readable = Body::Readable(Some(&record_body));
            let invocation = RecordInvocation::new("app.todo", false, true, readable);
            let record = Record {
                root: &member,
                author: &member,
                seen: &heads,
                collection: "app.todo",
                log_position: u64::from(log_position),
                invocation: &invocation,
            };
            let judgement = history.standing(&record, None);
            assert_eq!(judgement.verdict, Verdict::Stands);
        }
        start.elapsed() / ITERATIONS
    });
    let target_time = Duration::from_micros(2);
    report(
        "judging a record that saw the current heads",
        median(times.collect()),
        target_time,
    );
}

/// Judges records with uncached `seen` values. Every view contains an event that is struck by a
/// revoke outside the view, so each view needs its own replay.
fn bench_uncached_view(builder: &Builder) {
    let mut chain = chain(builder, 2_000);
    let last = chain.events.last().unwrap().id;
    let target = chain.did_text(30);
    chain.add(30, &[last], Kind::Revoke { target });
    let member = chain.accounts[ADMINS + 9];
    let record_body = body();
    let readable = Body::Readable(Some(&record_body));
    let invocation = RecordInvocation::new("app.todo", false, true, readable);
    let mut history = replay(&chain.constitution, &chain.events);
    let mut times = Vec::new();
    let mut max_steps = 0;
    for number in (100..2_000).rev().step_by(7) {
        let seen = [chain.events[number].id];
        let record = Record {
            root: &member,
            author: &member,
            seen: &seen,
            collection: "app.todo",
            log_position: 0,
            invocation: &invocation,
        };
        let spent = history.steps_spent();
        let start = Stopwatch::start();
        black_box(history.standing(&record, None));
        times.push(start.elapsed());
        max_steps = max_steps.max(history.steps_spent() - spent);
    }
    let slowest = *times.iter().max().unwrap();
    println!(
        "  {:<52} {:>10.2?}   slowest {slowest:.2?}, {max_steps} steps, {} KB cached",
        "an uncached view, 2,000 events and a revoke",
        median(times),
        history.cache_bytes() >> 10
    );
}
