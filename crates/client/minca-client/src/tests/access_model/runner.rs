//! Runs one sequence, all short sequences or a random sequence, and reports the steps of a failure.

use std::panic::AssertUnwindSafe;

use anyhow::{Context, Result, anyhow};
use futures::FutureExt;

use super::checks::check_end;
use super::steps::{Action, Device, RandomSteps, Step};
use super::world::World;

/// Gives every member the same three records: Alice's record 0, Bob's record 1 and Carol's
/// record 2.
const PROLOGUE: [Step; 8] = [
    Step::On(Device::Laptop, Action::Create),
    Step::On(Device::BobPc, Action::Create),
    Step::On(Device::CarolPc, Action::Create),
    Step::On(Device::BobPc, Action::Sync),
    Step::On(Device::CarolPc, Action::Sync),
    Step::On(Device::Laptop, Action::Sync),
    Step::On(Device::Phone, Action::Sync),
    Step::On(Device::BobPc, Action::Sync),
];

/// Runs and checks `steps`. With `prune`, it returns `false` as soon as a step does not apply.
async fn run(steps: &[Step], prune: bool) -> Result<bool> {
    let checked = async {
        let mut world = World::new()?;
        for step in PROLOGUE.iter().chain(steps) {
            let applied = world.apply(*step).await;
            if !applied.with_context(|| format!("in {step:?}"))? && prune {
                return Ok(false);
            }
        }
        world.settle().await.context("in the final syncs")?;
        check_end(&world)?;
        Ok(true)
    };
    let result = AssertUnwindSafe(Box::pin(checked)).catch_unwind().await;
    result.unwrap_or_else(|_| Err(anyhow!("the sequence panicked")))
}

/// Checks one sequence, of which every step must apply.
pub(super) async fn check_sequence(start: &[Step], steps: &[Step]) {
    match run(&[start, steps].concat(), true).await {
        Ok(is_applied) => assert!(is_applied, "a step does not apply: {steps:?}"),
        Err(error) => panic!("{error:#}\nstart: {start:?}\nsteps: {steps:?}"),
    }
}

/// Checks every sequence of 1 to `max_length` different steps of `alphabet` after `start`.
///
/// A sequence runs only if it has a reduction or an expiry. A sequence with a step that does not
/// apply equals a shorter one, so it is not extended.
pub(super) async fn check_all_sequences(start: &[Step], alphabet: &[Step], max_length: usize) {
    let reduces = |step: &Step| matches!(step, Step::On(_, Action::Reduce(..)) | Step::ExpireLinks);
    let mut prefixes: Vec<Vec<Step>> = vec![Vec::new()];
    let mut count = 0;
    for _ in 0..max_length {
        for prefix in std::mem::take(&mut prefixes) {
            for step in alphabet.iter().filter(|step| !prefix.contains(step)) {
                let steps = [&prefix[..], &[*step]].concat();
                let whole = [start, &steps].concat();
                if whole.iter().any(reduces) {
                    match run(&whole, true).await {
                        Ok(true) => count += 1,
                        Ok(false) => continue,
                        Err(error) => panic!("{error:#}\nstart: {start:?}\nsteps: {steps:?}"),
                    }
                }
                prefixes.push(steps);
            }
        }
    }
    assert!(count > 0, "no step applies after {start:?}");
    println!("checked {count} sequences");
}

/// Checks `length` random steps after `start`. A failure also reports a subsequence that still
/// fails.
pub(super) async fn check_random_sequence(start: &[Step], seed: u64, length: usize) {
    let mut random = RandomSteps(seed);
    let mut steps = start.to_vec();
    steps.extend((0..length).map(|_| random.step()));
    let Err(mut error) = run(&steps, false).await else {
        return;
    };
    println!("seed {seed}: {error:#}\nsteps: {steps:?}");
    for index in (0..steps.len()).rev() {
        let mut shorter = steps.clone();
        shorter.remove(index);
        if let Err(shorter_error) = run(&shorter, false).await {
            steps = shorter;
            error = shorter_error;
        }
    }
    panic!("seed {seed}: {error:#}\nminimized steps: {steps:?}");
}
