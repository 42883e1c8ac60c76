//! Runs jobs, contains their failures and cancels them at shutdown.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::{FutureExt, TryFutureExt};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::job::{Error, Job, Next};
use crate::metrics::JobMetrics;
use crate::queue::{Key, Queue};

/// A job logs at most one failure per interval, because an outage fails all its keys.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A group of jobs that stop together. Dropping it cancels them.
pub struct Runner {
    metrics: JobMetrics,
    cancel: CancellationToken,
    tasks: TaskTracker,
}

impl Runner {
    /// An empty group.
    pub fn new(metrics: JobMetrics) -> Runner {
        Runner {
            metrics,
            cancel: CancellationToken::new(),
            tasks: TaskTracker::new(),
        }
    }

    /// Calls `run` with a clone of `context` for each key that becomes due in `queue`. A queue
    /// belongs to one job.
    pub fn spawn<K, C, F, R>(&self, job: Job, queue: &Queue<K>, context: C, run: F)
    where
        K: Key,
        C: Clone + Send + Sync + 'static,
        F: Fn(C, K) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Next, Error>> + Send + 'static,
    {
        self.metrics.initialize(job.name);
        let supervisor = Supervisor {
            job,
            queue: queue.clone(),
            metrics: self.metrics.clone(),
            last_warning: None,
            is_reported_failing: false,
        };
        let run = Arc::new(move |key| run(context.clone(), key).boxed());
        self.tasks.spawn(supervisor.run(run, self.cancel.clone()));
    }

    /// Calls `run` now, and again `interval` after each successful run.
    pub fn spawn_periodic<C, F, R>(&self, job: Job, interval: Duration, context: C, run: F)
    where
        C: Clone + Send + Sync + 'static,
        F: Fn(C) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let queue = Queue::default();
        queue.trigger(());
        self.spawn(job, &queue, context, move |context, ()| {
            run(context).map_ok(move |()| Next::After(interval))
        });
    }

    /// Cancels all jobs and returns once their runs have been dropped.
    pub async fn stop(&self) {
        self.cancel.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

type Handler<K> =
    Arc<dyn Fn(K) -> futures::future::BoxFuture<'static, Result<Next, Error>> + Send + Sync>;

/// Dispatches one job's keys. It runs no job code itself, so a job cannot bring it down.
struct Supervisor<K> {
    job: Job,
    queue: Queue<K>,
    metrics: JobMetrics,
    last_warning: Option<Instant>,
    is_reported_failing: bool,
}

impl<K: Key> Supervisor<K> {
    async fn run(mut self, handler: Handler<K>, cancel: CancellationToken) {
        let mut running = JoinSet::new();
        loop {
            tokio::select! {
                biased;
                () = cancel.cancelled() => break,
                Some(Ok((key, result))) = running.join_next() => self.finish(key, result),
                key = self.queue.start_next(&self.job), if running.len() < self.job.concurrency => {
                    running.spawn(attempt(self.job, self.metrics.clone(), Arc::clone(&handler), key));
                }
            }
        }
        running.shutdown().await;
        self.queue.close();
        // A former leader must not keep reporting its last failures.
        self.metrics.set_failing(self.job.name, 0);
    }

    fn finish(&mut self, key: K, result: Result<Next, Error>) {
        let job = self.job.name;
        let next = result.as_ref().ok().copied();
        let failing = self.queue.finish(&self.job, key, next);
        if let Err(error) = &result
            && self
                .last_warning
                .is_none_or(|at| at.elapsed() >= LOG_INTERVAL)
        {
            tracing::warn!(job, failing, %error, "background job failed; retrying with backoff");
            self.last_warning = Some(Instant::now());
            self.is_reported_failing = true;
        }
        if let Err(error) = result {
            self.metrics.record_failure(job, error);
        }
        self.metrics.set_failing(job, failing);
        if failing == 0 && std::mem::take(&mut self.is_reported_failing) {
            tracing::info!(job, "background job recovered");
        }
    }
}

async fn attempt<K: Key>(
    job: Job,
    metrics: JobMetrics,
    handler: Handler<K>,
    key: K,
) -> (K, Result<Next, Error>) {
    let started = Instant::now();
    let run = AssertUnwindSafe(async { timeout(job.timeout, handler(key.clone())).await });
    let (outcome, result) = match run.catch_unwind().await {
        Ok(Ok(Ok(next))) => ("ok", Ok(next)),
        Ok(Ok(Err(error))) => ("error", Err(error)),
        Ok(Err(_)) => {
            let error = format!(
                "timed out after {:?}; check the bucket and the database",
                job.timeout
            );
            ("timeout", Err(error.into()))
        }
        Err(_) => {
            let error = "panicked; please report this bug with the panic message on standard error";
            ("panic", Err(error.into()))
        }
    };
    metrics.record(job.name, outcome, started.elapsed());
    (key, result)
}
