//! Scheduling and supervision, on tokio's virtual clock.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;

use jobs::{Error, Job, JobMetrics, Next, Queue, Runner};
use parking_lot::Mutex;
use tokio::time::{Duration, Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

struct Fixture {
    runner: Runner,
    queue: Queue<u32>,
    metrics: JobMetrics,
    starts: Arc<Mutex<Vec<(u32, Duration)>>>,
}

impl Fixture {
    /// `run` gets the key and the number of its earlier runs.
    fn new<R>(job: Job, run: impl Fn(u32, usize) -> R + Send + Sync + 'static) -> Fixture
    where
        R: Future<Output = Result<Next, Error>> + Send + 'static,
    {
        let metrics = JobMetrics::register(&instrumentation::Registry::new()).unwrap();
        let fixture = Fixture {
            runner: Runner::new(metrics.clone()),
            queue: Queue::default(),
            metrics,
            starts: Arc::default(),
        };
        let start = Instant::now();
        let starts = Arc::clone(&fixture.starts);
        fixture
            .runner
            .spawn(job, &fixture.queue, starts, move |starts, key| {
                let earlier = starts.lock().iter().filter(|entry| entry.0 == key).count();
                starts.lock().push((key, start.elapsed()));
                run(key, earlier)
            });
        fixture
    }

    fn starts(&self, key: u32) -> Vec<Duration> {
        let starts = self.starts.lock();
        starts
            .iter()
            .filter(|entry| entry.0 == key)
            .map(|entry| entry.1)
            .collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_survives_an_error_a_panic_and_a_hang() {
    let job = Fixture::new(Job::new("test").timeout(SECOND), async |_, run| match run {
        0 => Err("injected".into()),
        1 => panic!("injected"),
        2 => pending().await,
        _ => Ok(Next::Done),
    });
    assert!(!job.queue.run_now(0).await);
    assert_eq!(job.metrics.failing("test"), 1);
    sleep(100 * SECOND).await;
    for outcome in ["error", "panic", "timeout", "ok"] {
        assert_eq!(job.metrics.runs("test", outcome), 1, "{outcome}");
    }
    assert_eq!(job.metrics.failing("test"), 0);
}

#[tokio::test(start_paused = true)]
async fn backoff_doubles_with_jitter_and_only_run_now_skips_it() {
    let settings = Job::new("test").backoff(SECOND, 8 * SECOND);
    let job = Fixture::new(settings, async |_, _| Err("injected".into()));
    for _ in 0..200 {
        job.queue.trigger(0);
        job.queue.trigger(1);
        sleep(SECOND / 2).await;
    }
    let starts = job.starts(0);
    for (retry, base) in [1, 2, 4, 8, 8, 8].into_iter().enumerate() {
        let delay = (starts[retry + 1] - starts[retry]).as_secs();
        assert!((base..=2 * base).contains(&delay), "{starts:?}");
    }
    assert_ne!(starts, job.starts(1));
    let before = Instant::now();
    assert!(!job.queue.run_now(0).await);
    assert_eq!(before.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn triggers_during_a_run_cause_one_more_run_after_it() {
    let job = Fixture::new(Job::new("test").concurrency(4), async |_, _| {
        sleep(2 * SECOND).await;
        Ok(Next::Done)
    });
    job.queue.schedule(0, 50 * SECOND);
    job.queue.trigger(0);
    sleep(SECOND).await;
    job.queue.trigger(0);
    assert!(job.queue.run_now(0).await);
    assert_eq!(job.metrics.runs("test", "ok"), 2);
    sleep(100 * SECOND).await;
    assert_eq!(job.starts(0), [Duration::ZERO, 2 * SECOND]);
}

#[tokio::test(start_paused = true)]
async fn slices_of_a_long_task_alternate_with_other_keys() {
    let job = Fixture::new(Job::new("test"), async |_, run| {
        sleep(SECOND).await;
        Ok(if run < 2 { Next::Continue } else { Next::Done })
    });
    job.queue.trigger(0);
    assert!(job.queue.run_now(1).await);
    assert_eq!(job.starts(1), [SECOND, 3 * SECOND, 5 * SECOND]);
}

#[tokio::test(start_paused = true)]
async fn hanging_retries_leave_slots_for_healthy_keys() {
    let settings = Job::new("test").concurrency(2).timeout(3_600 * SECOND);
    let job = Fixture::new(settings, async |key, run| match (key, run) {
        (0, _) => Ok(Next::Done),
        (_, 0) => Err("injected".into()),
        _ => pending().await,
    });
    (1..10).for_each(|key| job.queue.trigger(key));
    sleep(10 * SECOND).await;
    assert!(job.queue.run_now(0).await);
    assert_eq!(job.starts(0), [10 * SECOND]);
}

#[tokio::test(start_paused = true)]
async fn a_scan_reaches_past_pages_of_poisoned_keys() {
    let table = Arc::new(Mutex::new((0..500).collect::<BTreeSet<u32>>()));
    let rows = Arc::clone(&table);
    let job = Fixture::new(Job::new("test"), move |key, _| {
        let is_done = key >= 200 && rows.lock().remove(&key);
        async move { is_done.then_some(Next::Done).ok_or("poisoned".into()) }
    });
    let scans = Queue::default();
    let context = (job.queue.clone(), Arc::clone(&table));
    job.runner.spawn(
        Job::new("scan"),
        &scans,
        context,
        |(queue, table), ()| async move {
            let find =
                |limit| async move { Ok(table.lock().iter().copied().take(limit).collect()) };
            queue.refill(3_600 * SECOND, find).await
        },
    );
    scans.trigger(());
    sleep(5 * SECOND).await;
    assert_eq!(table.lock().len(), 200);
}

#[tokio::test(start_paused = true)]
async fn stopping_cancels_runs_and_fails_waiters() {
    let job = Fixture::new(Job::new("test"), async |_, _| pending().await);
    job.runner
        .spawn_periodic(Job::new("tick"), 2 * SECOND, (), async |()| Ok(()));
    let waiter = job.queue.run_now(0);
    sleep(5 * SECOND).await;
    job.runner.stop().await;
    assert_eq!(
        Arc::strong_count(&job.starts),
        1,
        "the job's context was dropped"
    );
    assert!(!waiter.await);
    assert!(!job.queue.run_now(1).await);
    sleep(5 * SECOND).await;
    assert_eq!(job.metrics.runs("tick", "ok"), 3);
}
