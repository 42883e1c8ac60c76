//! Adversarial histories that defeat the caches: every permission check has different arguments, or
//! every event descends from a struck one.

use std::collections::BTreeMap;

use minca_access::{Cutoff, Kind};
use minca_record::content_id::ContentId;
use minca_record::json::Text;
use minca_record::policy::MAX_POLICY_STATEMENTS;

use crate::builder::{ADMINS, Builder, Shape, merge_heads, role};

pub const SHAPES: [(&str, Shape); 12] = [
    ("definer chain, distinct checks", |b, n| {
        definer_chain(b, n, 1, false)
    }),
    ("300 nested roles, distinct checks", |b, n| {
        definer_chain(b, n, n * 3 / 20, false)
    }),
    ("definer chain over a struck start", |b, n| {
        definer_chain(b, n, 1, true)
    }),
    ("300 nested roles over a struck start", |b, n| {
        definer_chain(b, n, n * 3 / 20, true)
    }),
    ("an invite with many openers and many joins", openers),
    ("maximal policies over many roles", heavy_policies),
    ("maximal policies in a definer chain", heavy_definer_chain),
    ("members naming successors in a headless space", successors),
    (
        "many roles and many concurrent removals",
        roles_and_removals,
    ),
    ("a contested definition over a struck start", contested),
    ("mutual unassignments with maximal cutoffs", cutoffs),
    ("a key revoked and forked repeatedly", revokes),
];

/// If `struck` is set, adds a first event that [`strike`] later strikes, and returns the `seen`
/// list for the next event.
fn add_strike_target(built: &mut Builder, struck: bool) -> Vec<ContentId> {
    if !struck {
        return Vec::new();
    }
    let kind = built.assign(ADMINS + 1_990, "member", true);
    vec![built.add(60, &[], kind)]
}

fn strike(built: &mut Builder, struck: bool) {
    if struck {
        let did = built.did_text(60);
        built.add(0, &[], Kind::Remove { did });
    }
}

fn define(name: String, deleted: bool) -> Kind {
    Kind::Definition {
        name: name.into(),
        deleted,
    }
}

/// A chain of role definitions (see [`Builder::add_definer_chain`]), followed by changes whose
/// permission checks all have different arguments.
fn definer_chain(builder: &Builder, size: usize, links: usize, struck: bool) -> Builder {
    let mut built = builder.empty_copy();
    let allowed_grants = [("/role", "[]"), ("/collection/define", "[]")];
    let seen = add_strike_target(&mut built, struck);
    let seen = built.add_definer_chain(&seen, &allowed_grants, links, size / 2);
    while built.events.len() < size - usize::from(struck) {
        let kind = define(format!("app.c{}", built.events.len()), false);
        built.add(ADMINS + 1, &seen, kind);
    }
    strike(&mut built, struck);
    built
}

fn openers(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let invite = built.did_text(2_050);
    let mut seen = Vec::new();
    for number in 0..size / 3 {
        let kind = built.assign(ADMINS + 1 + number, "admin", true);
        seen = vec![built.add(0, &seen, kind)];
    }
    let opened: Vec<ContentId> = (0..size / 3)
        .map(|number| {
            let kind = Kind::Invite {
                invite_key: invite.clone(),
                role: "member".into(),
                open: true,
            };
            built.add(ADMINS + 1 + number, &seen, kind)
        })
        .collect();
    let last = merge_heads(&mut built, opened);
    let mut joiner = 0;
    while built.events.len() < size {
        joiner += 1;
        let by = ADMINS + 1_000 + joiner;
        let kind = Kind::Assign {
            did: built.did_text(by),
            role: "member".into(),
            assigned: true,
            via_invite: Some(built.accounts[2_050]),
        };
        built.add(by, &[last], kind);
    }
    built
}

/// A policy of maximum weight that evaluates to true after visiting every element of `.roles`.
fn max_weight_policy(salt: usize) -> String {
    // `all` and `and` count towards the limit.
    let statements: Vec<String> = (0..MAX_POLICY_STATEMENTS - 2)
        .map(|n| format!(r#"["!=",".","x{salt}.{n}"]"#))
        .collect();
    format!(r#"[["all",".roles",["and",[{}]]]]"#, statements.join(","))
}

fn heavy_policies(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let pols: Vec<String> = (0..16).map(max_weight_policy).collect();
    let failing = pols
        .iter()
        .map(|pol| pol.replace(r#"["!=",".","x"#, r#"["==",".","x"#));
    let failing: Vec<String> = failing.collect();
    let grants: Vec<(&str, &str)> = failing
        .iter()
        .chain(&pols[..1])
        .map(|pol| ("/role/unassign", &**pol))
        .collect();
    let mut seen = vec![built.add(0, &[], role("careful", &grants, &[]))];
    let actor = ADMINS + 1;
    let target = ADMINS + 2;
    let kind = built.assign(actor, "careful", true);
    seen = vec![built.add(0, &seen, kind)];
    for number in 0..size / 4 {
        seen = vec![built.add(0, &seen, role(&format!("r{number}"), &[], &[]))];
        let kind = built.assign(target, &format!("r{number}"), true);
        seen = vec![built.add(0, &seen, kind)];
    }
    // Only a few, because each costs as much as the rest of the history.
    for number in 0..20 {
        let kind = built.assign(target, &format!("r{number}"), false);
        built.add(actor, &seen, kind);
    }
    built
}

/// Like [`definer_chain`], but every definition has a policy of maximum weight, and the target
/// account has several roles.
fn heavy_definer_chain(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let pol = max_weight_policy(0);
    let allowed_grants = [("/role/define", "[]"), ("/role/unassign", &*pol)];
    let mut seen = vec![built.add(0, &[], role("deep", &allowed_grants, &[]))];
    for account in [ADMINS + 1, ADMINS + 2] {
        let kind = built.assign(account, "deep", true);
        seen = vec![built.add(0, &seen, kind)];
    }
    let target = ADMINS + 3;
    for number in 0..8 {
        seen = vec![built.add(0, &seen, role(&format!("r{number}"), &[], &[]))];
        let kind = built.assign(target, &format!("r{number}"), true);
        seen = vec![built.add(0, &seen, kind)];
    }
    while built.events.len() < size / 2 {
        let by = ADMINS + 1 + built.events.len() % 2;
        seen = vec![built.add(by, &seen, role("deep", &allowed_grants, &[]))];
    }
    while built.events.len() < size {
        let kind = built.assign(target, &format!("r{}", built.events.len() % 8), false);
        seen = vec![built.add(ADMINS + 1, &seen, kind)];
        let kind = built.assign(target, &format!("r{}", built.events.len() % 8), true);
        seen = vec![built.add(0, &seen, kind)];
    }
    built.events.truncate(size);
    built
}

fn successors(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let mut seen = Vec::new();
    for number in 0..size / 2 {
        let kind = built.assign(ADMINS + 1 + number, "member", true);
        seen = vec![built.add(0, &seen, kind)];
    }
    let did = built.did_text(0);
    seen = vec![built.add(0, &seen, Kind::StepDown { did })];
    while built.events.len() < size {
        let number = built.events.len();
        let space = ContentId::of(&(number as u64).to_be_bytes());
        built.add(
            ADMINS + 1 + number % (size / 2),
            &seen,
            Kind::Succeed { space },
        );
    }
    built
}

/// An account with many roles and many concurrent removals, followed by changes that look up its
/// roles.
fn roles_and_removals(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let target = ADMINS + 1_900;
    let kind = built.assign(target, "member", true);
    let mut seen = vec![built.add(0, &[], kind)];
    for number in 0..size / 6 {
        seen = vec![built.add(0, &seen, role(&format!("r{number}"), &[], &[]))];
    }
    let concurrent: Vec<ContentId> = (0..size / 6)
        .map(|number| {
            let did = built.did_text(target);
            built.add(1 + number % ADMINS, &seen, Kind::Remove { did })
        })
        .collect();
    for number in 0..size / 6 {
        let kind = built.assign(target, &format!("r{number}"), true);
        seen = vec![built.add(0, &seen, kind)];
    }
    let last = merge_heads(&mut built, concurrent);
    let both = [last, seen[0]];
    while built.events.len() < size {
        let kind = built.assign(target, "admin", true);
        built.add(1 + built.events.len() % ADMINS, &both, kind);
    }
    built
}

/// Concurrent definitions that all have the founder as first definer, so that the first definer of
/// each must be searched for. They are followed by changes from a member whose permission checks
/// depend on that search.
fn contested(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let name = || "app.chat".to_owned();
    let mut seen = add_strike_target(&mut built, true);
    let member = ADMINS + 1;
    let kind = built.assign(member, "member", true);
    seen = vec![built.add(0, &seen, kind)];
    let first = built.add(0, &seen, define(name(), false));
    let mut rivals = Vec::new();
    while built.events.len() < size / 2 {
        let deleted = built.add(0, &[first], define(name(), true));
        let defined = built.add(0, &[deleted], define(name(), false));
        let by = 1 + built.events.len() % (ADMINS - 1);
        rivals.push(built.add(by, &[defined], define(name(), false)));
    }
    let last = merge_heads(&mut built, rivals);
    while built.events.len() < size - 1 {
        built.add(member, &[last], define(name(), false));
    }
    strike(&mut built, true);
    built
}

/// A cutoff of maximum size, with names chosen to make lookups slow.
fn max_cutoff(built: &Builder, account: usize) -> Cutoff {
    let mut covered: BTreeMap<Text, BTreeMap<Text, u64>> = BTreeMap::new();
    let lines = covered.entry(built.did_text(account)).or_default();
    for number in 0..1_024 {
        lines.insert(format!("sys.assigm{number}").into(), 1);
    }
    covered.into()
}

/// Two accounts that unassign each other with cutoffs of maximum size.
fn cutoffs(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let mut seen = Vec::new();
    let roles = size / 6;
    for number in 0..roles {
        seen = vec![built.add(0, &seen, role(&format!("r{number}"), &[], &[]))];
    }
    for number in 0..roles {
        for account in [1, 2] {
            let kind = built.assign(account, &format!("r{number}"), true);
            seen = vec![built.add(0, &seen, kind)];
        }
    }
    let cutoffs = [max_cutoff(&built, 2), max_cutoff(&built, 1)];
    while built.events.len() < size {
        let number = built.events.len();
        for (index, (by, account)) in [(1, 2), (2, 1)].into_iter().enumerate() {
            let kind = built.assign(account, &format!("r{}", number % roles), false);
            built.add_at(by, &seen, number as u64, kind);
            if let Some(event) = built.events.last_mut() {
                event.cutoff = cutoffs[index].clone();
            }
        }
    }
    built.events.truncate(size);
    built
}

/// A member that alternates ordinary changes with revokes and fork proofs of its own key.
fn revokes(builder: &Builder, size: usize) -> Builder {
    let mut built = builder.empty_copy();
    let mut seen: Vec<ContentId> = Vec::new();
    while built.events.len() < size {
        let number = built.events.len();
        let kind = match number % 4 {
            0 => Kind::Revoke {
                target: built.did_text(1),
            },
            1 => Kind::Fork {
                writer: built.accounts[1],
                collection: "sys.assign".into(),
                from: number as u64,
            },
            _ => built.assign(ADMINS + 1 + number % 2_000, "member", true),
        };
        let is_change = number % 4 > 1;
        let id = built.add_at(1, &seen, number as u64, kind);
        if is_change {
            seen = vec![id];
        }
    }
    built
}
