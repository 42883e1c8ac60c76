//! Judges records with distinct `seen` values against adversarial histories, and reports the median
//! and slowest CPU time.

use std::time::Duration;

use minca_access::Kind;
use minca_access::history::{Body, Record, RecordInvocation};

use minca_record::json::{self, Value};

use crate::builder::{ADMINS, Builder};
use crate::hostile::branches;
use crate::{Stopwatch, replay, resident_bytes};

const SIZE: usize = 2_000;
/// The number of records judged against each history.
const RECORDS: usize = 60;

pub fn measure(builder: &Builder, is_selected: impl Fn(&str) -> bool) {
    let small = json::from_slice(br#"{"text":"a"}"#, 100).unwrap();
    let large: Vec<String> = (0..60_000).map(|n| format!("\"{n}\"")).collect();
    let large = format!(r#"{{"list":[{}]}}"#, large.join(","));
    let large = json::from_slice(large.as_bytes(), 100).unwrap();
    let shapes: [(&str, Builder, &Value); 5] = [
        (
            "record: a revoke at the end of 2,000",
            revoked(builder, false),
            &small,
        ),
        (
            "record: every other event struck",
            revoked(builder, true),
            &small,
        ),
        (
            "record: 500 unseen reductions",
            unseen_reductions(builder),
            &small,
        ),
        (
            "record: definer chain through nested roles",
            nested(builder),
            &small,
        ),
        (
            "record: large policy over a large body",
            policies(builder),
            &large,
        ),
    ];
    for (name, built, body) in shapes {
        if is_selected(name) {
            measure_one(name, &built, body);
        }
    }
}

/// Reports the memory use of a 5,000-event history with many merges of two branches: as is, with a
/// struck first event, and after judging records that each cite two events.
pub fn measure_memory(builder: &Builder) {
    const EVENTS: usize = 5_000;
    for struck in [false, true] {
        let mut built = branches(builder, EVENTS);
        if struck {
            let did = built.did_text(1);
            built.add(0, &[], Kind::Remove { did });
        }
        let before = resident_bytes();
        let mut history = replay(&built.constitution, &built.events);
        let replay_bytes = resident_bytes().saturating_sub(before);
        let invocation = RecordInvocation::new("app.a", false, true, Body::Readable(None));
        let member = built.accounts[ADMINS + 1];
        for number in 0..EVENTS / 2 - 1 {
            let seen = [
                built.events[number].id,
                built.events[EVENTS / 2 - 1 - number % 2].id,
            ];
            let record = Record {
                root: &member,
                author: &member,
                seen: &seen,
                collection: "app.a",
                log_position: 0,
                invocation: &invocation,
            };
            std::hint::black_box(history.standing(&record, None));
        }
        println!(
            "  memory: 5,000 merges{:<30} {:>5} MB, with 2,500 records {:>5} MB",
            if struck { ", over a struck start" } else { "" },
            replay_bytes >> 20,
            resident_bytes().saturating_sub(before) >> 20,
        );
    }
}

fn measure_one(name: &str, built: &Builder, body: &Value) {
    let mut history = replay(&built.constitution, &built.events);
    let member = built.accounts[ADMINS + 1];
    let mut times = Vec::new();
    for number in 0..RECORDS {
        let seen = [built.events[built.events.len() - 3 - number * 13].id];
        let readable = Body::Readable(Some(body));
        let collection = format!("app.c{number}");
        let invocation = RecordInvocation::new(&collection, false, true, readable);
        let record = Record {
            root: &member,
            author: &member,
            seen: &seen,
            collection: &collection,
            log_position: 0,
            invocation: &invocation,
        };
        let start = Stopwatch::start();
        std::hint::black_box(history.standing(&record, None));
        times.push(start.elapsed());
    }
    times.sort_unstable();
    let slowest = times.last().copied().unwrap_or(Duration::ZERO);
    println!(
        "  {name:<50} {:>9.2?}  slowest {slowest:>9.2?}",
        times[times.len() / 2]
    );
}

/// A long chain that ends with a revoke of one admin's key. If `alternate` is set, that key signed
/// every other event.
fn revoked(builder: &Builder, alternate: bool) -> Builder {
    let mut built = builder.empty_copy();
    let kind = built.assign(ADMINS + 1, "member", true);
    let mut seen = vec![built.add(0, &[], kind)];
    while built.events.len() < SIZE - 1 {
        let number = built.events.len();
        let kind = built.assign(ADMINS + 2 + number % 1_900, "member", true);
        let by = if alternate { 1 + number % 2 } else { 2 };
        seen = vec![built.add(by, &seen, kind)];
    }
    let target = built.did_text(1);
    built.add(1, &seen, Kind::Revoke { target });
    built
}

fn unseen_reductions(builder: &Builder) -> Builder {
    let mut built = revoked(builder, true);
    let seen = [built.events[900].id];
    built.events.truncate(1_500);
    while built.events.len() < SIZE {
        let number = built.events.len();
        let did = built.did_text(1 + number % ADMINS);
        built.add(0, &seen, Kind::Remove { did });
    }
    built
}

/// A definer chain through nested roles, whose first event is struck by a final revoke.
fn nested(builder: &Builder) -> Builder {
    let mut built = builder.empty_copy();
    let kind = built.assign(ADMINS + 1_990, "member", true);
    let first = built.add(1, &[], kind);
    let grants = [("/role", "[]"), ("/record", "[]")];
    built.add_definer_chain(&[first], &grants, 300, SIZE - 1);
    let target = built.did_text(1);
    built.add(1, &[], Kind::Revoke { target });
    built
}

/// A definer chain in which every definition has the same large policy on the body.
fn policies(builder: &Builder) -> Builder {
    let mut built = builder.empty_copy();
    let statements: Vec<String> = (0..20).map(|n| format!(r#"["!=",".","x{n}"]"#)).collect();
    let pol = format!(
        r#"[["all",".body.list",["and",[{}]]]]"#,
        statements.join(",")
    );
    built.add_definer_chain(&[], &[("/role", "[]"), ("/record", &pol)], 0, SIZE);
    built
}
