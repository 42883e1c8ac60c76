//! Validates a message's versions (02 §9 steps 1–6) in parallel on the [`CpuPool`].

use std::cell::Cell;

use engine::{Vetted, Vetter};
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::version::Refusal;

use crate::scheduling::{CpuPool, Submitter};

/// Target length of one pool task: about eight typical versions.
const TASK_MICROS: u64 = 600;

thread_local! {
    /// Caches keys and notes. Taken out while in use, so that a panic discards it.
    static VETTER: Cell<Option<Vetter>> = const { Cell::new(None) };
}

type Outcome = Result<Vetted, Refusal>;

/// Validates one version.
pub(crate) type Check = fn(&mut Vetter, Value, ContentId) -> Outcome;

#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    /// In the order of the input.
    pub(crate) of_versions: Vec<Outcome>,
    /// Notes that were verified because they were not cached.
    pub(crate) notes: u64,
}

/// Validates `versions`, estimated to take `micros` in total. `None` if a check panics.
pub(crate) async fn verify(
    pool: &CpuPool,
    check: Check,
    from: Submitter,
    versions: Vec<Value>,
    micros: u64,
) -> Option<Outcomes> {
    let each = (micros / versions.len().max(1) as u64).max(1);
    let per_task = TASK_MICROS.div_ceil(each) as usize;
    let mut versions = versions.into_iter();
    let mut tasks = Vec::new();
    while versions.len() > 0 {
        let chunk: Vec<Value> = versions.by_ref().take(per_task).collect();
        tasks.push(pool.run(from, each * chunk.len() as u64, move || {
            let mut vetter = VETTER.take().unwrap_or_default();
            let check = |version| check(&mut vetter, version, from.space);
            let of_versions = chunk.into_iter().map(check).collect();
            let notes = vetter.notes_checked();
            VETTER.set(Some(vetter));
            Outcomes { of_versions, notes }
        }));
    }
    // Last task first: the caller is then woken about once instead of once per task.
    let mut all = Outcomes::default();
    for task in tasks.into_iter().rev() {
        let outcomes = task.await?;
        all.of_versions
            .extend(outcomes.of_versions.into_iter().rev());
        all.notes += outcomes.notes;
    }
    all.of_versions.reverse();
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use testkit::pen::{Draft, Pen, key, space};

    fn panics_on_null(vetter: &mut Vetter, version: Value, space: ContentId) -> Outcome {
        assert!(version != Value::Null, "a check that panics");
        vetter.vet(version, space)
    }

    #[tokio::test]
    async fn outcomes_keep_their_order_and_a_panic_fails_only_its_message() {
        let pool = CpuPool::start(1, &crate::WorkerMetrics::for_test()).unwrap();
        let space = space(&[&key(1)], &[]);
        let valid = Pen::new(key(1), &space).write(&Draft::first("a", "one"));
        let verify_with = async |index: usize, version| {
            let mut versions = vec![Value::from("invalid"); 21];
            versions[index] = version;
            let from = Submitter::host(space.id());
            verify(&pool, panics_on_null, from, versions, 21 * 85).await
        };
        for index in [0, 7, 8, 20] {
            assert!(verify_with(index, Value::Null).await.is_none());
            let outcomes = verify_with(index, Value::Object(valid.clone())).await;
            let outcomes = outcomes.unwrap().of_versions;
            assert_eq!(outcomes.len(), 21);
            assert_eq!(outcomes.iter().position(Result::is_ok), Some(index));
        }
    }
}
