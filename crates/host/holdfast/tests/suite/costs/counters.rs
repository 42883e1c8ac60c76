//! Process-wide counters of allocations, task polls, SQL statements and rows.

use std::alloc::System;
use std::array;
use std::fmt::Debug;
use std::future::poll_fn;
use std::ops::{Add, Div, Sub};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::Poll;
use std::time::Duration;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use tokio::runtime::{Builder, Runtime};
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// Counts Rust's allocations on all threads. SQLite's own allocations are not included.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

static POLLS: AtomicU64 = AtomicU64::new(0);
static STATEMENTS: AtomicU64 = AtomicU64::new(0);
/// The rows that statements returned or changed. Rows that SQLite only scanned are not included.
static ROWS: AtomicU64 = AtomicU64::new(0);

/// Whether the most recently polled task was the filler task of [`CountingRuntime::run_until`].
static FILLER_WAS_POLLED: AtomicBool = AtomicBool::new(false);
/// How often the runtime has slept because no task was ready.
static IDLE_SLEEPS: AtomicU64 = AtomicU64::new(0);

/// The consecutive polls of the filler task after which the runtime sleeps. A socket that has
/// become readable needs up to three of them before its task is polled.
const IDLE_POLLS_PER_SLEEP: u64 = 4;
/// The consecutive idle sleeps after which the host counts as quiet.
const SLEEPS_UNTIL_QUIET: u64 = 4;

pub const COUNTER_NAMES: [&str; 4] = ["allocations", "polls", "statements", "rows"];

/// One value per counter, in the order of [`COUNTER_NAMES`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts(pub [f64; 4]);

impl Counts {
    /// The minimum of each counter. It ignores the samples during which a background job ran.
    pub fn minimum(samples: &[Counts]) -> Counts {
        Counts(array::from_fn(|index| {
            let values = samples.iter().map(|sample| sample.0[index]);
            values.fold(f64::INFINITY, f64::min)
        }))
    }
}

impl Add for Counts {
    type Output = Counts;

    fn add(self, other: Counts) -> Counts {
        Counts(array::from_fn(|index| self.0[index] + other.0[index]))
    }
}

impl Sub for Counts {
    type Output = Counts;

    fn sub(self, other: Counts) -> Counts {
        Counts(array::from_fn(|index| self.0[index] - other.0[index]))
    }
}

impl Div<usize> for Counts {
    type Output = Counts;

    fn div(self, operations: usize) -> Counts {
        Counts(self.0.map(|count| count / operations as f64))
    }
}

/// Waits until the [`CountingRuntime`] has no task to poll, and returns the totals of this process.
/// This function does not allocate.
pub fn totals_when_quiet() -> Counts {
    loop {
        let polls = POLLS.load(SeqCst);
        let quiet_at = IDLE_SLEEPS.load(SeqCst) + SLEEPS_UNTIL_QUIET;
        while IDLE_SLEEPS.load(SeqCst) < quiet_at {
            sleep_briefly();
        }
        if POLLS.load(SeqCst) == polls {
            let heap = ALLOCATOR.stats();
            return Counts([
                (heap.allocations + heap.reallocations) as f64,
                polls as f64,
                STATEMENTS.load(SeqCst) as f64,
                ROWS.load(SeqCst) as f64,
            ]);
        }
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "a Tokio timer would add polls to the count"
)]
fn sleep_briefly() {
    std::thread::sleep(Duration::from_micros(200));
}

/// Counts statements and rows from the event that the store logs for each call to SQLite.
pub fn count_statements() {
    let subscriber = tracing_subscriber::registry()
        .with(StatementCounter)
        .with(Targets::new().with_target("store::sqlite", Level::TRACE));
    tracing::subscriber::set_global_default(subscriber).unwrap();
}

struct StatementCounter;

impl<S: Subscriber> Layer<S> for StatementCounter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        STATEMENTS.fetch_add(1, SeqCst);
        event.record(&mut RowCounter);
    }
}

struct RowCounter;

impl tracing::field::Visit for RowCounter {
    fn record_u64(&mut self, field: &Field, value: u64) {
        if field.name() == "rows" {
            ROWS.fetch_add(value, SeqCst);
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn Debug) {}
}

/// A single-threaded runtime that counts the polls of its tasks.
///
/// Tokio reports poll counts only with `tokio_unstable`. With an event interval of 1, however, the
/// scheduler polls at most one task between two polls of the future in `block_on`. A filler task
/// that is always ready makes that exactly one task, so the future can count the other tasks'
/// polls.
pub struct CountingRuntime(Runtime);

impl CountingRuntime {
    /// Creates the runtime, and checks that Tokio's scheduler still behaves as described above.
    pub fn start() -> CountingRuntime {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .event_interval(1)
            // The filler task must not delay tasks that other threads have woken.
            .global_queue_interval(1)
            .build();
        let runtime = CountingRuntime(runtime.unwrap());
        let task = runtime.0.spawn(async {
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
        });
        runtime.run_until(|| task.is_finished());
        assert_eq!(POLLS.load(SeqCst), 101, "the poll counter is inaccurate");
        runtime
    }

    /// Runs `future` without counting polls.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.0.block_on(future)
    }

    /// Runs the spawned tasks and counts their polls, until `is_done` returns true.
    pub fn run_until(&self, is_done: impl Fn() -> bool) {
        let filler = self.0.spawn(poll_fn(|context| {
            FILLER_WAS_POLLED.store(true, SeqCst);
            context.waker().wake_by_ref();
            Poll::<()>::Pending
        }));
        // No task is polled before the first poll of the future below.
        FILLER_WAS_POLLED.store(true, SeqCst);
        let mut idle_polls = 0;
        self.0.block_on(poll_fn(|context| {
            if FILLER_WAS_POLLED.swap(false, SeqCst) {
                idle_polls += 1;
            } else {
                POLLS.fetch_add(1, SeqCst);
                idle_polls = 0;
            }
            if idle_polls == IDLE_POLLS_PER_SLEEP {
                sleep_briefly();
                IDLE_SLEEPS.fetch_add(1, SeqCst);
                idle_polls = 0;
            }
            if is_done() {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        }));
        filler.abort();
    }
}
