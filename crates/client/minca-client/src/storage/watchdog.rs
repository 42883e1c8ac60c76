//! Stops waiting for a mirror whose file system stops answering in the middle of an operation.
//!
//! Each step runs on a thread of its own, which is abandoned if the step stands still. Nothing
//! joins that thread, and the mirror counts as unplugged until it ends. To the mirror's content, an
//! abandoned step is like a crash.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use super::probe;

/// How long a step may stand still while the mirror answers no [probe].
pub(super) const PATIENCE: Duration = probe::WAKE_TIMEOUT;

/// A mirror that answers probes gets this many times the patience. It may be busy with another
/// program's writes, but a cache may also be answering for a dead server.
const ANSWERING_FACTOR: u32 = 10;

/// The number of times that a step is examined within its patience.
const CHECKS: u32 = 30;

/// The link between a step and the thread that waits for it.
#[derive(Debug, Default)]
pub(crate) struct Pulse {
    has_advanced: AtomicBool,
    is_abandoned: AtomicBool,
}

impl Pulse {
    /// Notes that the step advances. Fails if it was abandoned, and must change nothing more.
    pub(crate) fn beat(&self) -> io::Result<()> {
        self.has_advanced.store(true, Ordering::Relaxed);
        if self.is_abandoned() {
            return Err(probe::silence());
        }
        Ok(())
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Relaxed)
    }
}

/// Runs a step on the mirror with the marker file `marker`. Fails at once while an abandoned step
/// is pending there.
pub(crate) fn run<T: Send + 'static>(
    marker: &Path,
    step: impl FnOnce(&Pulse) -> T + Send + 'static,
) -> io::Result<T> {
    if probe::is_stuck(marker) {
        return Err(probe::silence());
    }
    run_with(marker, PATIENCE, step)
}

/// Like [`run`], but always starts the step, which may have a file to close.
pub(super) fn run_with<T: Send + 'static>(
    marker: &Path,
    patience: Duration,
    step: impl FnOnce(&Pulse) -> T + Send + 'static,
) -> io::Result<T> {
    watch(marker, patience, step, || probe::answers(marker))
}

fn watch<T: Send + 'static>(
    marker: &Path,
    patience: Duration,
    step: impl FnOnce(&Pulse) -> T + Send + 'static,
    answers: impl Fn() -> bool,
) -> io::Result<T> {
    let pulse = Arc::new(Pulse::default());
    let own_pulse = Arc::clone(&pulse);
    // Without a buffer, the step's thread drops a late result. Closing a file can block too.
    let (sender, results) = sync_channel(0);
    thread::Builder::new().spawn(move || drop(sender.send(step(&own_pulse))))?;

    let interval = patience.min(PATIENCE) / CHECKS;
    let mut advanced_at = Instant::now();
    let mut answered_at = advanced_at;
    let mut is_hopeless = false;
    loop {
        match results.recv_timeout(interval) {
            Ok(result) => return Ok(result),
            Err(RecvTimeoutError::Disconnected) => return Err(io::Error::other("a thread failed")),
            Err(RecvTimeoutError::Timeout) => probe::note_overdue(marker, &pulse),
        }

        if pulse.has_advanced.swap(false, Ordering::Relaxed) {
            advanced_at = Instant::now();
            answered_at = advanced_at;
        } else if is_hopeless {
            pulse.is_abandoned.store(true, Ordering::Relaxed);
            return Err(probe::silence());
        } else if answers() {
            answered_at = Instant::now();
        }
        // The step gets one more interval, since this process may have been suspended.
        is_hopeless = answered_at.elapsed() > patience
            || advanced_at.elapsed() > patience.saturating_mul(ANSWERING_FACTOR);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const SHORT: Duration = Duration::from_millis(30);

    #[test]
    fn a_step_that_stands_still_is_abandoned_and_changes_nothing_more() {
        for (marker, answers) in [("/dead/marker", false), ("/cached/marker", true)] {
            let marker = Path::new(marker);
            let (release, released) = sync_channel::<()>(0);
            let (report, reports) = sync_channel(1);
            let step = move |pulse: &Pulse| {
                let _ = released.recv();
                report.send(pulse.beat().is_ok()).unwrap();
            };
            let error = watch(marker, SHORT, step, || answers).unwrap_err();
            assert_eq!(error.to_string(), "the drive does not answer");
            assert!(!probe::answers(marker));
            assert!(run(marker, |_| ()).is_err());
            assert!(run(Path::new("/healthy/marker"), |_| ()).is_ok());

            drop(release);
            assert!(!reports.recv().unwrap());
            while run(marker, |_| ()).is_err() {
                thread::yield_now();
            }
        }
    }

    #[test]
    fn a_step_that_advances_outlasts_any_patience() {
        // The step advances once for each probe, and no probe is answered.
        let (tick, ticks) = sync_channel::<()>(0);
        let (acknowledge, acknowledgments) = sync_channel::<()>(0);
        let rounds = CHECKS * ANSWERING_FACTOR / 2 + 1;
        let step = move |pulse: &Pulse| {
            for _ in 0..rounds {
                ticks.recv().unwrap();
                pulse.beat().unwrap();
                acknowledge.send(()).unwrap();
            }
        };
        let probes = Cell::new(0);
        let answers = || {
            probes.set(probes.get() + 1);
            let _ = tick.send(()).map(|()| acknowledgments.recv());
            probes.get() > rounds
        };
        watch(Path::new("/slow/marker"), 2 * SHORT, step, answers).unwrap();
    }
}
