//! Decides when an open space closes for idleness, and when it reports its memory usage.

use engine::{Engine, MemoryEstimate, Millis};
use tokio::time::{Duration, Instant};

use crate::accounts::{MemoryShare, MemoryUsage, Pressure};

/// The estimated memory overhead of a space's task, in bytes. [`CONNECTION_BYTES`] is added for
/// each connection.
const TASK_BYTES: usize = 16 << 10;
const CONNECTION_BYTES: usize = 4 << 10;

/// How often an active space reports its memory usage.
const REPORT_INTERVAL: Millis = 100;

/// The monotonic clock of all engines, in milliseconds since the worker started.
#[derive(Clone, Copy)]
pub(super) struct EngineClock(Instant);

impl EngineClock {
    pub(super) fn start() -> EngineClock {
        EngineClock(Instant::now())
    }

    pub(super) fn now(self) -> Millis {
        u64::try_from(self.0.elapsed().as_millis()).unwrap_or(Millis::MAX)
    }

    pub(super) fn to_instant(self, millis: Millis) -> Instant {
        self.0 + Duration::from_millis(millis)
    }
}

/// A space's idle timer and its share of the memory budget.
pub(super) struct Activity {
    clock: EngineClock,
    idle_timeout: Duration,
    idle_since: Option<Instant>,
    /// When a peer last joined or sent a message.
    last_active: Millis,
    memory: MemoryShare,
    /// When memory usage was last reported.
    reported_at: Millis,
    is_report_stale: bool,
}

impl Activity {
    pub(super) fn new(
        clock: EngineClock,
        idle_timeout: Duration,
        memory: MemoryShare,
        is_idle: bool,
    ) -> Activity {
        Activity {
            clock,
            idle_timeout,
            idle_since: is_idle.then(Instant::now),
            last_active: clock.now(),
            memory,
            reported_at: 0,
            is_report_stale: false,
        }
    }

    pub(super) fn clock(&self) -> EngineClock {
        self.clock
    }

    /// Records that a peer joined or sent a message.
    pub(super) fn touch(&mut self) {
        self.last_active = self.clock.now();
    }

    /// Updates the idle timer, and reports memory usage if a report is due. Call this after each
    /// engine event. `held` is the memory of the space's unsent messages, in bytes.
    pub(super) fn update(&mut self, engine: &Engine, held: usize, is_idle: bool) {
        let has_changed = is_idle != self.idle_since.is_some();
        if has_changed {
            self.idle_since = is_idle.then(Instant::now);
        }
        let is_due = self.clock.now() >= self.reported_at + REPORT_INTERVAL;
        if is_due || has_changed || self.memory.is_report_due() {
            self.report_memory(engine, held, is_idle);
        } else {
            self.is_report_stale = true;
        }
    }

    pub(super) fn report_memory(&mut self, engine: &Engine, held: usize, is_idle: bool) {
        self.reported_at = self.clock.now();
        self.is_report_stale = false;
        let MemoryEstimate { bytes, reclaimable } = engine.memory();
        self.memory.report(MemoryUsage {
            bytes: bytes + held + TASK_BYTES + engine.peer_count() * CONNECTION_BYTES,
            reclaimable,
            resident: engine.resident_memory() + held,
            is_idle,
            last_active: self.last_active,
        });
    }

    /// Waits for the next signal from the worker's memory budget, such as a request that this space
    /// shrink or close. Cancel-safe.
    pub(super) async fn pressure(&mut self) -> Pressure {
        self.memory.pressure().await
    }

    /// Increments the metric of responses to memory pressure. `action` is `evict`, `disconnect` or
    /// `shrink`.
    pub(super) fn count_reclaim(&self, action: &str) {
        self.memory.count_reclaim(action);
    }

    /// Returns when the idle timeout expires or the next memory report is due, whichever is
    /// earlier. Returns `None` if the space is not idle and its last memory report is up to date.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let idle = self.idle_since.map(|since| since + self.idle_timeout);
        let report_at = self.clock.to_instant(self.reported_at + REPORT_INTERVAL);
        idle.into_iter()
            .chain(self.is_report_stale.then_some(report_at))
            .min()
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.idle_since
            .is_some_and(|since| since.elapsed() >= self.idle_timeout)
    }
}
