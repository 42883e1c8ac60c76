//! The thread pool for CPU-bound work, scheduled by a [`FairQueue`].
//!
//! Tasks are not preempted, so callers must keep them short. The pool does not limit the length of
//! its queue. The queue stays bounded because callers allow each peer only a few messages in
//! flight.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use instrumentation::{GaugeGuard, gauge_value};
use parking_lot::{Condvar, Mutex};
use prometheus::IntGauge;
use tokio::sync::oneshot;

use super::fair_queue::{FairQueue, Submitter};
use super::payer_index::PayerIndex;
use crate::metrics::WorkerMetrics;

type Task = Box<dyn FnOnce() + Send>;

/// A fixed set of threads for CPU-bound tasks. After the pool is dropped, the threads finish the
/// queued tasks and exit.
pub(crate) struct CpuPool {
    queue: Arc<Queue>,
    queued: IntGauge,
    index: PayerIndex,
}

struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    tasks: FairQueue<Task>,
    is_closed: bool,
}

impl CpuPool {
    /// Starts `threads` threads, at least one.
    pub(crate) fn start(
        threads: usize,
        index: PayerIndex,
        metrics: &WorkerMetrics,
    ) -> std::io::Result<CpuPool> {
        let pool = CpuPool {
            queue: Arc::new(Queue {
                state: Mutex::new(State {
                    tasks: FairQueue::new(index.clone()),
                    is_closed: false,
                }),
                changed: Condvar::new(),
            }),
            queued: metrics.cpu_queue.clone(),
            index,
        };
        metrics.cpu_threads.set(gauge_value(threads.max(1)));
        for number in 0..threads.max(1) {
            let queue = Arc::clone(&pool.queue);
            let busy = metrics.cpu_busy.clone();
            let thread = std::thread::Builder::new().name(format!("cpu-{number}"));
            thread.spawn(move || {
                while let Some(task) = queue.pop() {
                    let started = Instant::now();
                    // Keep the thread alive if the task panics. The panic hook reports the panic,
                    // and the task's submitter sees that the result channel has closed.
                    let _ = catch_unwind(AssertUnwindSafe(task));
                    busy.inc_by(started.elapsed().as_secs_f64());
                }
            })?;
        }
        Ok(pool)
    }

    /// Returns the index that maps each open space to its payer.
    pub(crate) fn index(&self) -> PayerIndex {
        self.index.clone()
    }

    /// Queues `work` at once, without waiting for the future to be polled. `micros` is its
    /// estimated duration. The future resolves to `None` if `work` panics. Dropping the future
    /// cancels the work unless it has started.
    pub(crate) fn run<T, F>(
        &self,
        from: Submitter,
        micros: u64,
        work: F,
    ) -> impl Future<Output = Option<T>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        let queued = GaugeGuard::new(self.queued.clone());
        let task = Box::new(move || {
            drop(queued);
            if !sender.is_closed() {
                let _ = sender.send(work());
            }
        });
        self.queue.state.lock().tasks.push(from, task, micros);
        self.queue.changed.notify_one();
        async { result.await.ok() }
    }
}

/// A rough cost, in microseconds, of parsing or encoding `bytes`.
pub(crate) fn estimate_micros(bytes: usize) -> u64 {
    bytes as u64 / 100
}

impl Drop for CpuPool {
    fn drop(&mut self) {
        self.queue.state.lock().is_closed = true;
        self.queue.changed.notify_all();
    }
}

impl Queue {
    fn pop(&self) -> Option<Task> {
        let mut state = self.state.lock();
        loop {
            match state.tasks.pop() {
                None if !state.is_closed => self.changed.wait(&mut state),
                task => return task,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::{Lane, Principal};
    use minca_record::content_id::ContentId;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn a_flood_does_not_starve_other_lanes_spaces_or_accounts() {
        let metrics = WorkerMetrics::for_test();
        let pool = CpuPool::start(1, Default::default(), &metrics).unwrap();
        let flooder = Submitter::host(ContentId::of(b"a"));
        let (release, gate) = std::sync::mpsc::sync_channel::<()>(0);
        let _blocker = pool.run(flooder, 1, move || gate.recv());
        let finished = Arc::new(AtomicUsize::new(0));
        let submit = |from| {
            let finished = Arc::clone(&finished);
            pool.run(from, 600, move || finished.fetch_add(1, Ordering::SeqCst))
        };
        let _flood: Vec<_> = (0..1_000).map(|_| submit(flooder)).collect();
        let mut others = [flooder; 3];
        others[0].lane = Lane::Live;
        others[1].space = ContentId::of(b"b");
        others[2].principal = Principal::Address(7);
        let others = others.map(submit);
        assert!(metrics.cpu_queue.get() >= 1_003);
        drop(release);
        for position in others {
            assert!(position.await.unwrap() < 10);
        }
        testkit::eventually_eq!(metrics.cpu_queue.get(), 0);
        assert!(metrics.cpu_busy.get() > 0.0);
    }
}
