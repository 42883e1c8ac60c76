//! Lets the runs of a job that became due together start their writes together.
//!
//! Runs finish reading at different times. If they did not wait, each would start its own backup batch
//! before the next run was ready. A run waits only for reads that are in progress, never for a timer.

use tokio::sync::watch;

/// A barrier at which a job's concurrent runs wait until none of them is reading from the database.
#[derive(Default)]
pub(super) struct ReadBarrier(watch::Sender<Readers>);

#[derive(Default)]
struct Readers {
    active: usize,
    /// The number of times that `active` has dropped to zero. A waiting run continues when it
    /// changes.
    generation: u64,
}

/// Marks a run as reading. Dropping the guard ends the read without waiting for the other runs.
pub(super) struct ReadGuard<'a>(&'a ReadBarrier);

impl ReadBarrier {
    /// Marks a run as reading. Acquire every lock and permit that the read needs first, because other
    /// runs wait until the read ends.
    pub(super) fn begin(&self) -> ReadGuard<'_> {
        self.0.send_if_modified(|readers| {
            readers.active += 1;
            false
        });
        ReadGuard(self)
    }
}

impl ReadGuard<'_> {
    /// Ends this run's read, and waits until no run is reading. The wait is bounded: no new read can
    /// begin once the waiting runs use up the job's concurrency or memory.
    pub(super) async fn finish_and_wait(self) {
        let mut readers = self.0.0.subscribe();
        let generation = readers.borrow().generation;
        // Yield first, so that a run that was waiting for the memory that this run released can begin
        // its read.
        tokio::task::yield_now().await;
        drop(self);
        // The sender outlives this call.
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
