//! Adversarial histories that a member could write. Replays each shape at several sizes and reports
//! the growth exponent of the CPU time.

use std::time::Duration;

use minca_access::Kind;
use minca_access::history::History;
use minca_record::content_id::ContentId;

use crate::builder::{ADMINS, Builder, Shape, merge_heads, role};
use crate::{Stopwatch, replay, uncached};

const SIZES: [usize; 3] = [500, 1_000, 2_000];

pub fn measure(builder: &Builder, is_selected: impl Fn(&str) -> bool) {
    let shapes: [(&str, Shape); 13] = [
        ("layers of 64, each citing the previous layer", layers),
        ("rival role definitions in layers of 64", rivals),
        ("concurrent rivals of one role, then checks", flat_rivals),
        (
            "cyclic nesting of 16 roles each, then checks",
            cyclic_nesting,
        ),
        ("definer chain", |builder, size| {
            definer_chain(builder, size, 0)
        }),
        ("definer chain through 300 nested roles", |builder, size| {
            definer_chain(builder, size, size * 3 / 20)
        }),
        ("two accounts unassigning each other", mutual_unassignments),
        ("all admins removing each other", mutual_removals),
        ("two branches, merged repeatedly", branches),
        ("policies over an account with many roles", many_roles),
        ("heavily contested definition, then checks", contested),
        (
            "concurrent assigns and removals, then checks",
            assigns_and_removals,
        ),
        ("long chain on a struck first event", struck_start),
    ];

    for (name, shape) in shapes.into_iter().chain(uncached::SHAPES) {
        if !is_selected(name) {
            continue;
        }
        measure_one(name, |size| {
            let built = shape(builder, size);
            let start = Stopwatch::start();
            let history = replay(&built.constitution, &built.events);
            (start.elapsed(), history)
        });
    }

    if is_selected("live") {
        measure_one(
            "live: two accounts unassigning, settled each time",
            |size| {
                let built = mutual_unassignments(builder, size);
                let start = Stopwatch::start();
                let mut history = History::new(&built.constitution);
                for event in &built.events {
                    history.add(event.clone());
                    while !history.advance(1 << 20) {}
                }
                (start.elapsed(), history)
            },
        );
    }
}

fn measure_one(name: &str, run: impl Fn(usize) -> (Duration, History)) {
    let mut samples = Vec::new();
    for size in SIZES {
        let (time, history) = run(size);
        samples.push((time, history.steps_spent()));
    }
    let columns: Vec<String> = samples
        .iter()
        .map(|(time, spent)| format!("{time:>9.2?} ({spent:>9})"))
        .collect();
    let growth = samples[2].0.as_secs_f64() / samples[1].0.as_secs_f64();
    println!(
        "  {name:<50} {}  growth exponent {:.1}",
        columns.join("  "),
        growth.log2()
    );
}

fn layers(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    add_layers(&mut built, size, |built, number| {
        built.assign(ADMINS + 1 + number % 2_000, "member", true)
    });
    built
}

/// Adds events in layers of 64, each citing the whole previous layer.
pub fn add_layers(built: &mut Builder, size: usize, kind: impl Fn(&Builder, usize) -> Kind) {
    let mut last: Vec<ContentId> = Vec::new();
    let mut layer = Vec::new();
    for number in 0..size {
        let next = kind(built, number);
        layer.push(built.add(1 + number % ADMINS, &last, next));
        if layer.len() == 64 {
            last = std::mem::take(&mut layer);
        }
    }
}

fn grants(number: usize) -> Vec<(String, String)> {
    (0..60)
        .map(|grant| {
            let pol = format!(r#"[["==",".role","r{}"]]"#, (number * 60 + grant) % 997);
            ("/role/assign".to_owned(), pol)
        })
        .chain([("/role".to_owned(), "[]".to_owned())])
        .collect()
}

fn wide_role(name: &str, number: usize, nests: &[String]) -> Kind {
    let grants = grants(number);
    let grants: Vec<(&str, &str)> = grants.iter().map(|(a, b)| (&**a, &**b)).collect();
    role(name, &grants, nests)
}

fn rivals(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    add_layers(&mut built, size, |_, number| {
        wide_role("admin", number, &[])
    });
    built
}

fn flat_rivals(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let rivals: Vec<ContentId> = (0..size / 2)
        .map(|number| built.add(1 + number % ADMINS, &[], wide_role("admin", number, &[])))
        .collect();
    let mut last = merge_heads(&mut built, rivals);
    while built.events.len() < size {
        let number = built.events.len();
        let kind = built.assign(ADMINS + number % 2_000, "member", true);
        last = built.add(1 + number % ADMINS, &[last], kind);
    }
    built
}

fn cyclic_nesting(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let roles = size / 2;
    let mut seen = Vec::new();
    for number in 0..roles {
        let nests: Vec<String> = (1..=16)
            .map(|step| format!("r{}", (number + step * step) % roles))
            .filter(|name| *name != format!("r{number}"))
            .collect();
        let pol = format!(r#"[["==",".role","none{number}"]]"#);
        let kind = role(&format!("r{number}"), &[("/role/assign", &pol)], &nests);
        seen = vec![built.add(1 + number % ADMINS, &seen, kind)];
    }
    let actor = ADMINS + 1;
    let kind = built.assign(actor, "r0", true);
    seen = vec![built.add(0, &seen, kind)];
    while built.events.len() < size {
        let kind = built.assign(ADMINS + built.events.len() % 2_000, "member", true);
        built.add(actor, &seen, kind);
    }
    built
}

/// A chain of role definitions (see [`Builder::add_definer_chain`]), followed by changes whose
/// permission checks walk the whole chain.
fn definer_chain(builder: &Builder, size: usize, links: usize) -> Builder {
    let mut built = builder.empty_copy();
    let mut seen = built.add_definer_chain(&[], &[("/role", "[]")], links, size / 2);
    while built.events.len() < size {
        let kind = built.assign(ADMINS + 3 + built.events.len() % 2_000, "member", true);
        seen = vec![built.add(ADMINS + 1, &seen, kind)];
    }
    built
}

fn mutual_unassignments(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let mut seen = Vec::new();
    let roles = size / 6;
    for number in 0..roles {
        let kind = role(&format!("r{number}"), &[], &[]);
        seen = vec![built.add(0, &seen, kind)];
    }
    for number in 0..roles {
        for account in [1, 2] {
            let kind = built.assign(account, &format!("r{number}"), true);
            seen = vec![built.add(0, &seen, kind)];
        }
    }
    let mut number = 0;
    while built.events.len() < size {
        for (by, account) in [(1, 2), (2, 1)] {
            let kind = built.assign(account, &format!("r{}", number % roles), false);
            built.add_at(by, &seen, number as u64, kind);
        }
        number += 1;
    }
    built
}

fn mutual_removals(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    for number in 0..size {
        let by = 1 + number % ADMINS;
        let did = built.did_text(1 + (number / ADMINS + by) % ADMINS);
        let seen = built
            .events
            .iter()
            .rev()
            .find(|event| event.root == built.accounts[by]);
        let seen: Vec<ContentId> = seen.map(|event| event.id).into_iter().collect();
        let seen = if number % 3 == 0 { seen } else { Vec::new() };
        built.add(by, &seen, Kind::Remove { did });
    }
    built
}

pub fn branches(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let mut ends: [Vec<ContentId>; 2] = [Vec::new(), Vec::new()];
    for number in 0..size / 2 {
        let kind = built.assign(ADMINS + 1 + number % 2_000, "member", true);
        ends[number % 2] = vec![built.add(1 + number % ADMINS, &ends[number % 2], kind)];
    }
    let both = ends.concat();
    while built.events.len() < size {
        let number = built.events.len();
        let kind = built.assign(ADMINS + 1 + number % 2_000, "member", true);
        built.add(1 + number % ADMINS, &both, kind);
    }
    built
}

fn many_roles(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let mut seen = Vec::new();
    let pol: Vec<String> = (0..40).map(|n| format!(r#"["!=",".","x{n}"]"#)).collect();
    let pol = format!(r#"[["all",".roles",["and",[{}]]]]"#, pol.join(","));
    let careful = role("careful", &[("/role/unassign", &pol)], &[]);
    seen = vec![built.add(0, &seen, careful)];
    let actor = ADMINS + 1;
    let target = ADMINS + 2;
    let kind = built.assign(actor, "careful", true);
    seen = vec![built.add(0, &seen, kind)];
    for number in 0..size / 4 {
        let kind = role(&format!("r{number}"), &[], &[]);
        seen = vec![built.add(0, &seen, kind)];
        let kind = built.assign(target, &format!("r{number}"), true);
        seen = vec![built.add(0, &seen, kind)];
    }
    while built.events.len() < size {
        let role = format!("r{}", built.events.len() % (size / 4));
        let kind = built.assign(target, &role, false);
        built.add(actor, &seen, kind);
    }
    built
}

/// Concurrent definitions of one collection, each following its own delete. They are followed by
/// changes from an account that is allowed only if it is the first definer.
fn contested(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let defines = |deleted| Kind::Definition {
        name: "app.chat".into(),
        deleted,
    };
    let member = ADMINS + 1;
    let kind = built.assign(member, "member", true);
    let assigned = built.add(0, &[], kind);
    let first = built.add(0, &[assigned], defines(false));
    let mut rivals = Vec::new();
    while built.events.len() < size / 2 {
        let deleted = built.add(0, &[first], defines(true));
        let by = 1 + built.events.len() % ADMINS;
        rivals.push(built.add(by, &[deleted], defines(false)));
    }
    let mut last = merge_heads(&mut built, rivals);
    while built.events.len() < size {
        last = built.add(member, &[last], defines(false));
    }
    built
}

/// An account that is concurrently assigned a role and removed many times, and then makes changes
/// that have seen all of that.
fn assigns_and_removals(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let target = ADMINS + 1_900;
    let mut concurrent = Vec::new();
    let kind = built.assign(target, "member", true);
    let assigned = built.add(0, &[], kind);
    while built.events.len() < size / 2 {
        let by = 1 + built.events.len() % ADMINS;
        let kind = match built.events.len() % 2 {
            0 => built.assign(target, "member", true),
            _ => Kind::Remove {
                did: built.did_text(target),
            },
        };
        concurrent.push(built.add(by, &[assigned], kind));
    }
    let mut last = merge_heads(&mut built, concurrent);
    while built.events.len() < size {
        let kind = built.assign(ADMINS + built.events.len() % 1_800, "admin", true);
        last = built.add(target, &[last], kind);
    }
    built
}

/// A long chain whose first event is struck by a late removal of its author.
fn struck_start(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let kind = built.assign(ADMINS + 1, "admin", true);
    let mut seen = vec![built.add(1, &[], kind)];
    while built.events.len() < size - 1 {
        let number = built.events.len();
        let kind = built.assign(ADMINS + 2 + number % 2_000, "member", true);
        let by = if number.is_multiple_of(4) {
            ADMINS + 1
        } else {
            2
        };
        seen = vec![built.add(by, &seen, kind)];
    }
    let did = built.did_text(1);
    built.add(0, &[], Kind::Remove { did });
    built
}
