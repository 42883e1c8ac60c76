//! Finds out whether a mirror's file system answers, without blocking on one that does not.
//!
//! A probe opens the mirror's marker file in a child process. A thread would not do: Linux cannot
//! kill a thread whose FUSE request is unanswered, so this process could never exit or release its
//! locks. Each mirror has at most one pending probe. The [`watchdog`](super::watchdog) covers a
//! file system that stops answering after its probe.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::watchdog::Pulse;

/// How long a caller waits for a mirror whose last answer was quick.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How long a caller waits for a disk that may be waking.
pub(super) const WAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// An answer that took longer than this was an outage, and says nothing about the mirror's speed.
const MAX_LATENCY: Duration = Duration::from_secs(5);

/// An answer counts for this long, or for ten times its latency. That bounds the probes' share of
/// the time of a long exchange.
const MIN_VALIDITY: Duration = Duration::from_millis(100);

/// A cache may answer a `stat`, but a network file system asks its server to open a file.
const SCRIPT: &str = r#"test -f "$0" && : <"$0""#;

/// The state of each mirror that this process has used, by the path of its marker file.
static MIRRORS: Mutex<BTreeMap<PathBuf, State>> = Mutex::new(BTreeMap::new());
static ANSWERED: Condvar = Condvar::new();

#[derive(Default)]
struct State {
    pending_since: Option<Instant>,
    valid_until: Option<Instant>,
    /// The duration of the last probe that was no outage.
    latency: Duration,
    allows_waking: bool,
    /// The steps that have taken long. Each entry is dead once its step has ended.
    overdue: Vec<Weak<Pulse>>,
}

impl State {
    fn overdue_steps(&self) -> impl Iterator<Item = Arc<Pulse>> {
        self.overdue.iter().filter_map(Weak::upgrade)
    }

    fn is_stuck(&self) -> bool {
        self.overdue_steps().any(|step| step.is_abandoned())
    }

    fn timeout(&self) -> Duration {
        if self.allows_waking {
            WAKE_TIMEOUT
        } else {
            TIMEOUT + 2 * self.latency
        }
    }
}

/// Returns whether the file system of `marker` answers, even if only that the file is missing.
/// Returns at once while an overdue probe or an abandoned step is pending.
pub(crate) fn answers(marker: &Path) -> bool {
    answers_with(marker, Duration::ZERO, touch)
}

/// Like [`answers`], but waits for up to 30 s.
pub(crate) fn wakes(marker: &Path) -> bool {
    answers_with(marker, WAKE_TIMEOUT, touch)
}

/// The error for a mirror that does not answer.
pub(crate) fn silence() -> io::Error {
    io::Error::other("the drive does not answer")
}

/// Returns whether an abandoned step is pending on a mirror.
pub(super) fn is_stuck(marker: &Path) -> bool {
    MIRRORS.lock().get(marker).is_some_and(State::is_stuck)
}

/// Remembers a step that takes long, until it ends.
pub(super) fn note_overdue(marker: &Path, step: &Arc<Pulse>) {
    let mut mirrors = MIRRORS.lock();
    let overdue = &mut mirrors.entry(marker.to_owned()).or_default().overdue;
    let step = Arc::downgrade(step);
    overdue.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&step));
    overdue.push(step);
}

/// Makes this process wait for up to 30 s for each answer about `marker`.
pub(crate) fn allow_waking(marker: &Path) {
    let mut mirrors = MIRRORS.lock();
    mirrors.entry(marker.to_owned()).or_default().allows_waking = true;
}

fn answers_with(
    marker: &Path,
    min_timeout: Duration,
    probe: impl FnOnce(&Path) + Send + 'static,
) -> bool {
    let mut mirrors = MIRRORS.lock();
    let state = mirrors.entry(marker.to_owned()).or_default();
    if state.is_stuck() {
        return false;
    }

    let now = Instant::now();
    if state.pending_since.is_none() {
        if state.valid_until.is_some_and(|time| now < time) {
            return true;
        }
        let marker = marker.to_owned();
        let spawned = thread::Builder::new().spawn(move || {
            probe(&marker);
            note_answer(marker, now.elapsed());
        });
        // A lack of threads says nothing about the mirror.
        if spawned.is_err() {
            return true;
        }
    }

    let started_at = *state.pending_since.get_or_insert(now);
    let deadline = started_at + state.timeout().max(min_timeout);
    let is_pending = |mirrors: &mut BTreeMap<PathBuf, State>| {
        let state = mirrors.get(marker);
        state.is_some_and(|state| state.pending_since == Some(started_at))
    };
    ANSWERED.wait_while_until(&mut mirrors, is_pending, deadline);
    !is_pending(&mut mirrors)
}

fn touch(marker: &Path) {
    // A child would inherit the file of an overdue step, and hang when it closes that file.
    let has_overdue_step = |state: &State| state.overdue_steps().next().is_some();
    if MIRRORS.lock().values().any(has_overdue_step) {
        let _ = marker.is_file().then(|| File::open(marker));
        return;
    }

    // The child may outlive this process, so it must not keep the pipes of its output open.
    let _ = Command::new("/bin/sh")
        .args(["-c", SCRIPT])
        .arg(marker)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();

    // This is the whole probe on a system without a shell.
    let _ = marker.metadata();
}

fn note_answer(marker: PathBuf, duration: Duration) {
    let mut mirrors = MIRRORS.lock();
    let state = mirrors.entry(marker).or_default();
    if duration <= MAX_LATENCY {
        state.latency = duration;
    }
    state.pending_since = None;
    state.valid_until = Some(Instant::now() + (10 * state.latency).clamp(MIN_VALIDITY, TIMEOUT));
    ANSWERED.notify_all();
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    #[test]
    #[ignore = "slow: ./test core"]
    fn a_silent_mirror_has_one_probe_and_counts_again_once_it_answers() {
        let marker = Path::new("/silent/marker");
        let (release, released) = sync_channel::<()>(0);
        assert!(!answers_with(marker, Duration::ZERO, move |_| _ = released.recv()));
        // A second probe would answer at once.
        assert!(!answers_with(marker, Duration::ZERO, |_| {}));
        assert!(answers(Path::new("/other/marker")));

        allow_waking(marker);
        let waiting = thread::spawn(move || answers_with(marker, Duration::ZERO, |_| {}));
        drop(release);
        assert!(waiting.join().unwrap());
    }
}
