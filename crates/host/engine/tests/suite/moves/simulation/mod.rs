//! A deterministic simulation of sockets that move between workers.
//!
//! One space lives in a shared store. Devices reach it through a front-end that runs the real
//! [`link::Relay`], and through workers that run the real [`engine::Engine`]. A seed chooses the
//! delays and a sequence of writes, access changes and failures. [`checks::Violation`] lists what
//! must never happen.
//!
//! Set `MOVES_SEED` to run a single seed and print its steps.

mod agenda;
mod checks;
mod device;
mod fixture;
mod front;
mod network;
mod scenario;
mod store;
mod worker;
mod world;

use std::ops::Range;

use checks::{Coverage, Milestone, Violation};
use fixture::Fixture;
use world::{Fault, World};

const FAST_SEEDS: Range<u64> = 0..300;

fn selected_seed() -> Option<u64> {
    let seed = std::env::var("MOVES_SEED").ok()?;
    Some(seed.parse().expect("MOVES_SEED must be a number"))
}

/// Runs the seeds, and asserts that together they reach every milestone.
#[allow(clippy::print_stdout, reason = "the counts show with --no-capture")]
fn check_seeds(seeds: Range<u64>) {
    let fixtures = Fixture::all();
    if let Some(seed) = selected_seed() {
        World::new(seed, &fixtures, None).traced().run().unwrap();
        return;
    }
    let mut total = Coverage::new();
    let mut failures = Vec::new();
    for seed in seeds {
        match World::new(seed, &fixtures, None).run() {
            Ok(coverage) => {
                for (milestone, count) in coverage {
                    *total.entry(milestone).or_default() += count;
                }
            }
            Err(violation) => failures.push(format!("MOVES_SEED={seed}: {violation:?}")),
        }
    }
    println!("{total:#?}");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    for milestone in Milestone::ALL {
        let count = total.get(&milestone).copied().unwrap_or(0);
        assert!(count >= 3, "{milestone:?} happened only {count} times");
    }
}

/// Whether one of the fast seeds fails with the expected violation once `fault` is injected.
fn is_detected(fault: Fault, is_expected: impl Fn(&Violation) -> bool) -> bool {
    let fixtures = Fixture::all();
    FAST_SEEDS
        .filter_map(|seed| World::new(seed, &fixtures, Some(fault)).run().err())
        .any(|violation| is_expected(&violation))
}

#[test]
#[ignore = "slow: ./test core"]
fn random_moves_keep_every_guarantee() {
    check_seeds(FAST_SEEDS);
}

#[test]
#[ignore = "slow"]
fn many_seeds_keep_every_guarantee() {
    check_seeds(0..testkit::sample_or_all(1_000, 10_000));
}

#[test]
fn a_seed_always_takes_the_same_course() {
    let fixtures = Fixture::all();
    for seed in 0..5 {
        let run = || World::new(seed, &fixtures, None).run();
        assert_eq!(run(), run());
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn without_the_new_owners_access_check_a_removed_member_reads() {
    assert!(is_detected(Fault::NoAccessCheck, |violation| {
        matches!(violation, Violation::ReachedRemovedMember { .. })
    }));
}

#[test]
#[ignore = "slow: ./test core"]
fn without_ticket_numbers_a_reply_is_lost() {
    assert!(is_detected(Fault::UnnumberedTickets, |violation| {
        matches!(violation, Violation::LostReply { .. })
    }));
}

#[test]
fn without_delivery_after_an_exit_a_write_is_lost() {
    assert!(is_detected(Fault::NoDeliveryAfterExit, |violation| {
        matches!(violation, Violation::WriteLost { .. })
    }));
}
