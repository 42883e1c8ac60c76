//! Turns a fault that comes and goes into a stable decision to leave service, or to return to it.

use tokio::time::{Duration, Instant};

/// `Hysteresis` accumulates the time for which a fault is present. Each second without the fault
/// reduces that total by one second divided by this number. The total therefore grows if the fault
/// is present more than a fifth of the time.
const DECAY_DIVISOR: u32 = 4;

/// A relapse occurs when a process leaves service again soon after returning to it. Each relapse
/// doubles how long the process must be free of the fault before it returns (its wait). A departure
/// counts as a relapse if the time since the return is less than the current wait multiplied by
/// this number.
const RELAPSE_WAITS: u32 = 4;

/// Whether a process has a fault, and whether the other processes have it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process does not have the fault.
    Absent,
    /// The process has the fault, and another process may not have it.
    Local,
    /// All processes have the fault. It takes no process out of service, but a process that is
    /// already out of service stays out.
    Shared,
}

/// Decides whether a process is out of service because of one kind of fault, and keeps that
/// decision stable when the fault comes and goes.
#[derive(Debug)]
pub struct Hysteresis {
    period: Duration,
    max_wait: Duration,
    /// How long the fault must be absent before the process returns to service.
    wait: Duration,
    /// The accumulated time with the fault, which decays while the fault is absent.
    total: Duration,
    observed_at: Option<Instant>,
    /// When the fault was last seen, if the process is out of service. `None` while it is in
    /// service.
    failed_at: Option<Instant>,
    returned_at: Option<Instant>,
}

impl Hysteresis {
    /// Creates the state of a process that is in service. The process leaves service once its time
    /// with the fault adds up to `period`, and returns after `period` without the fault. Each
    /// relapse doubles the wait before returning, up to `max_wait`.
    pub fn new(period: Duration, max_wait: Duration) -> Hysteresis {
        Hysteresis {
            period,
            max_wait,
            wait: period,
            total: Duration::ZERO,
            observed_at: None,
            failed_at: None,
            returned_at: None,
        }
    }

    /// Whether the process is out of service.
    pub fn is_out_of_service(&self) -> bool {
        self.failed_at.is_some()
    }

    /// Records whether the process has had the fault since the previous call, and updates the
    /// decision.
    pub fn observe(&mut self, fault: Fault) {
        let now = Instant::now();
        // Ignore a gap of `period` or more between observations, because it is unknown whether the
        // fault was present during the gap.
        let elapsed = self.observed_at.replace(now).map(|at| now - at);
        let elapsed = elapsed
            .filter(|elapsed| *elapsed < self.period)
            .unwrap_or_default();
        match self.failed_at {
            Some(_) if fault != Fault::Absent => self.failed_at = Some(now),
            Some(at) if now - at >= self.wait => {
                self.failed_at = None;
                self.returned_at = Some(now);
            }
            Some(_) => {}
            None if fault == Fault::Local => self.total += elapsed,
            None => self.total = self.total.saturating_sub(elapsed / DECAY_DIVISOR),
        }
        if self.total >= self.period {
            self.leave();
        }
    }

    /// Takes the process out of service now.
    pub fn leave(&mut self) {
        let now = Instant::now();
        if self.failed_at.replace(now).is_none() {
            let is_relapse = self
                .returned_at
                .is_some_and(|at| now - at < self.wait * RELAPSE_WAITS);
            self.wait = if is_relapse {
                self.max_wait.min(self.wait * 2)
            } else {
                self.period
            };
        }
        self.total = Duration::ZERO;
    }

    /// Returns the process to service without a wait. Call this when no other process serves
    /// better.
    pub fn end_wait(&mut self) {
        self.failed_at = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(15);

    /// Observes `fault` once a second for `seconds` seconds, and returns whether the process is
    /// then out of service.
    async fn run(state: &mut Hysteresis, seconds: u32, fault: Fault) -> bool {
        for _ in 0..seconds {
            tokio::time::advance(Duration::from_secs(1)).await;
            state.observe(fault);
        }
        state.is_out_of_service()
    }

    #[tokio::test(start_paused = true)]
    async fn an_intermittent_fault_adds_up_and_a_rare_one_does_not() {
        let mut state = Hysteresis::new(PERIOD, PERIOD);
        for _ in 0..20 {
            assert!(
                !run(&mut state, 10, Fault::Local).await
                    && !run(&mut state, 50, Fault::Absent).await
            );
        }
        assert!(
            !run(&mut state, 12, Fault::Local).await && !run(&mut state, 10, Fault::Absent).await
        );
        for _ in 0..20 {
            assert!(
                run(&mut state, 12, Fault::Local).await && run(&mut state, 10, Fault::Absent).await
            );
        }
        assert!(!run(&mut state, 5, Fault::Absent).await);
    }

    #[tokio::test(start_paused = true)]
    async fn each_relapse_doubles_the_wait_until_the_process_has_served_for_long() {
        let mut state = Hysteresis::new(PERIOD, 4 * PERIOD);
        for (wait, in_service) in [(15, 1), (30, 1), (60, 1), (60, 240), (15, 1)] {
            assert!(
                run(&mut state, 16, Fault::Local).await
                    && run(&mut state, wait - 1, Fault::Absent).await
            );
            assert!(!run(&mut state, in_service, Fault::Absent).await);
        }
    }
}
