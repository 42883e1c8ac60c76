//! Lets concurrent executions (runs) of a job start their writes together, so that they can share a
//! backup batch.
//!
//! Each run first reads from the database, and the runs finish reading at different times. Without
//! the barrier, each run would start its own backup batch before the next run was ready. A run
//! waits only for reads that are in progress, never for a timer.

use tokio::sync::watch;

/// A barrier at which a job's concurrent executions wait until none of them is reading from the
/// database.
#[derive(Default)]
pub(super) struct ReadBarrier(watch::Sender<Readers>);

#[derive(Default)]
struct Readers {
    active: usize,
    /// The number of times that the count of active readers has dropped to zero. A task that waits
    /// at the barrier continues when this number changes.
    generation: u64,
}

/// Marks one execution of a job as reading from the database. Dropping the guard ends the read
/// without waiting for the job's other executions.
pub(super) struct ReadGuard<'a>(&'a ReadBarrier);

impl ReadBarrier {
    /// Marks the calling task as reading from the database. The caller must first acquire every
    /// lock and permit that the read needs, because the tasks at the barrier wait until the read
    /// ends.
    pub(super) fn begin(&self) -> ReadGuard<'_> {
        self.0.send_if_modified(|readers| {
            readers.active += 1;
            false
        });
        ReadGuard(self)
    }
}

impl ReadGuard<'_> {
    /// Ends the calling task's read, and waits until no task is reading. New reads cannot prolong
    /// the wait forever. Each waiting task keeps its share of the job's concurrency limit and
    /// memory budget, and no new read can begin once either is used up.
    pub(super) async fn finish_and_wait(self) {
        let mut readers = self.0.0.subscribe();
        let generation = readers.borrow().generation;
        // Yield before ending the read. Another task may be waiting for memory that the caller has
        // just released, and yielding lets that task begin its read before the barrier opens.
        tokio::task::yield_now().await;
        drop(self);
        // The wait cannot fail, because the barrier owns the channel's sender and outlives this
        // call.
        let _ = readers
            .wait_for(|readers| readers.generation != generation)
            .await;
    }
}

impl Drop for ReadGuard<'_> {
    fn drop(&mut self) {
        self.0.0.send_if_modified(|readers| {
            readers.active -= 1;
            readers.generation += u64::from(readers.active == 0);
            readers.active == 0
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::{Duration, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_run_waits_until_the_last_read_ends_or_is_abandoned() {
        let read_barrier = ReadBarrier::default();
        let [first, second] = [read_barrier.begin(), read_barrier.begin()];
        let mut waiting = pin!(first.finish_and_wait());
        assert!(timeout(Duration::from_secs(1), &mut waiting).await.is_err());
        drop(second);
        let _later = read_barrier.begin();
        assert!(timeout(Duration::from_secs(1), waiting).await.is_ok());
    }
}
