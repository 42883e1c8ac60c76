//! Delays the recording of a new directory until it is quiet. An archive or a clone may write its
//! `.env` long before the `.gitignore` that keeps it private.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::worktree::Worktree;

const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// The longest delay, for a directory that keeps changing.
const MAX_DELAY: Duration = Duration::from_secs(300);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The delayed directories, each with the time at which it was first found.
#[derive(Default)]
pub(super) struct NewDirectories(HashMap<String, Instant>);

impl NewDirectories {
    /// Returns whether the new paths in `directory` must wait.
    pub(super) fn delays(&self, worktree: &Worktree, directory: &str) -> bool {
        let since = self.0.get(directory);
        since.is_none_or(|since| since.elapsed() < MAX_DELAY)
            && worktree.has_changed_within(directory, QUIET_PERIOD)
    }

    /// Takes note of the directories that a recording has `delayed`.
    pub(super) fn note_recording(&mut self, delayed: &[String], now: Instant) {
        let since = |path: &String| self.0.get(path).copied().unwrap_or(now);
        self.0 = delayed
            .iter()
            .map(|path| (path.clone(), since(path)))
            .collect();
    }

    pub(super) fn paths(&self) -> impl ExactSizeIterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns when to look at the delayed directories again, if there are any.
    pub(super) fn due_at(&self) -> Option<Instant> {
        (!self.0.is_empty()).then(|| Instant::now() + CHECK_INTERVAL)
    }
}
