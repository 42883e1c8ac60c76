//! Validates a message's versions (02 §9 steps 1–6) in parallel on the [`CpuPool`].

use std::cell::Cell;
use std::sync::Arc;

use engine::{ValidatedVersion, Validator};
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::version::VersionError;
use prometheus::{Histogram, IntCounterVec};

use crate::metrics::WorkerMetrics;
use crate::scheduling::{CpuPool, Submitter};

/// The target duration of one task on the CPU pool, in microseconds. It is enough for about eight
/// typical versions.
const TASK_MICROS: u64 = 600;

thread_local! {
    /// This thread's validator, which caches keys and notes. It is taken out of the cell while in
    /// use, so that a panic discards it.
    static VALIDATOR: Cell<Option<Validator>> = const { Cell::new(None) };
}

type Outcome = Result<ValidatedVersion, VersionError>;

/// Validates one version.
type Check = fn(&mut Validator, Value, ContentId) -> Outcome;

#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    /// The result for each version, in the order of the input.
    pub(crate) results: Vec<Outcome>,
    /// The number of notes that missed the cache and had to be verified.
    pub(crate) notes: u64,
}

/// Validates versions and counts the results.
pub(crate) struct VersionVerifier {
    pool: Arc<CpuPool>,
    results: IntCounterVec,
    duration: Histogram,
}

impl VersionVerifier {
    pub(crate) fn new(pool: Arc<CpuPool>, metrics: &WorkerMetrics) -> VersionVerifier {
        VersionVerifier {
            pool,
            results: metrics.verifications.clone(),
            duration: metrics.verification_duration.clone(),
        }
    }

    /// Validates `versions`, which are estimated to take `micros` of CPU time in total. If any
    /// check panics, the result is empty.
    pub(crate) async fn verify(
        &self,
        from: Submitter,
        in_carry_space: bool,
        versions: Vec<Value>,
        micros: u64,
    ) -> Outcomes {
        let check: Check = if in_carry_space {
            Validator::validate_in_carry_space
        } else {
            Validator::validate
        };
        let count = versions.len();
        let _timer = self.duration.start_timer();
        let Some(outcomes) = run_checks(&self.pool, check, from, versions, micros).await else {
            self.count("error", count);
            tracing::error!(count, "a verification task failed; dropping its versions");
            return Outcomes::default();
        };
        let valid = outcomes.results.iter().flatten().count();
        self.count("valid", valid);
        self.count("invalid", count - valid);
        outcomes
    }

    fn count(&self, result: &str, versions: usize) {
        let counter = self.results.with_label_values(&[result]);
        counter.inc_by(versions as u64);
    }
}

/// Splits `versions` into short tasks and runs `check` on each version on the pool. Returns `None`
/// if any check panics.
async fn run_checks(
    pool: &CpuPool,
    check: Check,
    from: Submitter,
    versions: Vec<Value>,
    micros: u64,
) -> Option<Outcomes> {
    let micros_each = (micros / versions.len().max(1) as u64).max(1);
    let per_task = TASK_MICROS.div_ceil(micros_each) as usize;
    let mut versions = versions.into_iter();
    let mut tasks = Vec::new();
    while versions.len() > 0 {
        let chunk: Vec<Value> = versions.by_ref().take(per_task).collect();
        tasks.push(pool.run(from, micros_each * chunk.len() as u64, move || {
            let mut validator = VALIDATOR.take().unwrap_or_default();
            let check = |version| check(&mut validator, version, from.space);
            let results = chunk.into_iter().map(check).collect();
            let notes = validator.take_notes_checked();
            VALIDATOR.set(Some(validator));
            Outcomes { results, notes }
        }));
    }
    // Await the tasks in reverse order. When the last task has finished, the others usually have
    // too, so the caller is woken about once instead of once per task.
    let mut all = Outcomes::default();
    for task in tasks.into_iter().rev() {
        let outcomes = task.await?;
        all.results.extend(outcomes.results.into_iter().rev());
        all.notes += outcomes.notes;
    }
    all.results.reverse();
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use testkit::signer::{Draft, VersionSigner, key, space};

    fn panics_on_null(validator: &mut Validator, version: Value, space: ContentId) -> Outcome {
        assert!(version != Value::Null, "a check that panics");
        validator.validate(version, space)
    }

    #[tokio::test]
    async fn outcomes_keep_their_order_and_a_panic_fails_only_its_message() {
        let pool = CpuPool::start(1, Default::default(), &WorkerMetrics::for_test()).unwrap();
        let space = space(&[&key(1)], &[]);
        let valid = VersionSigner::new(key(1), &space).write(&Draft::first("a", "one"));
        let verify_with = async |index: usize, version| {
            let mut versions = vec![Value::from("invalid"); 21];
            versions[index] = version;
            let from = Submitter::host(space.id());
            run_checks(&pool, panics_on_null, from, versions, 21 * 85).await
        };
        for index in [0, 7, 8, 20] {
            assert!(verify_with(index, Value::Null).await.is_none());
            let outcomes = verify_with(index, Value::Object(valid.clone())).await;
            let outcomes = outcomes.unwrap().results;
            assert_eq!(outcomes.len(), 21);
            assert_eq!(outcomes.iter().position(Result::is_ok), Some(index));
        }
    }
}
