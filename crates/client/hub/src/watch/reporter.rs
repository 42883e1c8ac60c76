//! Tells the user what `hub watch` does, without repeating itself.

use std::collections::BTreeMap;
use std::mem::replace;

use anyhow::Error;
use hub_core::Frontier;

use crate::repository::{ConflictReport, Location, Lock, Login};

pub(super) const PROBLEMS_FILE: &str = "watch-problems";

/// An event that `hub watch` reports to the user.
pub(crate) enum Event {
    /// The working directory is being monitored.
    Ready,
    Connected,
    Disconnected(String),
    /// Changes were recorded. The fields are the new version, the number of changes, and the number of
    /// deleted files.
    Recorded(Frontier, usize, usize),
    /// The files were updated. The fields are the checked-out version and the number of files written,
    /// moved or removed.
    Updated(Frontier, usize),
    /// New conflicts have appeared. The fields are the number of all open conflicts, and the new conflicts.
    Conflicts(usize, Vec<ConflictReport>),
    /// The last [`Event::Synced`] may no longer be true, and work is in progress.
    Syncing,
    /// Some changed files are recorded only once they stop changing. The fields are the first path and the number
    /// of files.
    Deferred(String, usize),
    /// Every save is recorded. Every host has all records and current files, and the files on disk are up to
    /// date. The field is the folder's latest version.
    Synced(Frontier),
    /// Nothing is in progress, but something is missing on a host or on this device.
    PartlySynced(Frontier),
    Error(String),
    /// A warning for the user, for example that some changes are held back until the user acts.
    Problem(String),
}

/// The parts of the work of `watch` that can fail on their own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    Monitor,
    Record,
    Connect,
    Mirror,
    Upload,
    Receive,
    Update,
    Merge,
}

/// Returns the current problems of the `hub watch` that runs in this working directory, if there is such a
/// process.
pub(crate) fn watch_problems(location: &Location) -> Vec<String> {
    let text = std::fs::read_to_string(location.state_path(PROBLEMS_FILE)).unwrap_or_default();
    let is_running = || matches!(Lock::try_acquire(&location.state_path("watch")), Ok(None));
    if text.is_empty() || !is_running() {
        return Vec::new();
    }
    text.lines().map(str::to_owned).collect()
}

/// The connection state that the user was last told.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkState {
    Unknown,
    Connected,
    Disconnected,
}

/// The state of the folder. Each variant is reported as the [`Event`] of that name.
#[derive(Clone, PartialEq)]
pub(super) enum Outcome {
    Syncing,
    Deferred(String, usize),
    Synced(Frontier),
    PartlySynced(Frontier),
}

/// Reports events, and remembers what the user was told.
pub(super) struct Reporter<'a> {
    login: &'a Login,
    report: &'a dyn Fn(Event),
    is_ready: bool,
    link: LinkState,
    /// `None` before the first report, and after a disconnection or a recording.
    outcome: Option<Outcome>,
    /// The current problems of each task, as sentences for the user.
    problems: BTreeMap<Task, Vec<String>>,
    /// The open conflicts at the last check.
    conflicts: Vec<ConflictReport>,
    last_error: Option<String>,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(login: &'a Login, report: &'a dyn Fn(Event)) -> Reporter<'a> {
        Reporter {
            login,
            report,
            is_ready: false,
            link: LinkState::Unknown,
            outcome: None,
            problems: BTreeMap::new(),
            conflicts: Vec::new(),
            last_error: None,
        }
    }

    pub(super) fn event(&self, event: Event) {
        (self.report)(event);
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub(super) fn link(&self) -> LinkState {
        self.link
    }

    pub(super) fn ready(&mut self) {
        if !replace(&mut self.is_ready, true) {
            self.event(Event::Ready);
        }
    }

    pub(super) fn connected(&mut self) {
        if replace(&mut self.link, LinkState::Connected) != LinkState::Connected {
            self.store_problems(Task::Connect, Vec::new());
            self.event(Event::Connected);
        }
    }

    pub(super) fn disconnected(&mut self, cause: String) {
        if replace(&mut self.link, LinkState::Disconnected) != LinkState::Disconnected {
            self.outcome = None;
            let problem = format!("not connected, so head may be outdated: {cause}");
            self.store_problems(Task::Connect, vec![problem]);
            self.event(Event::Disconnected(cause));
        }
    }

    /// Reports the state of the folder if it has changed. [`Outcome::Syncing`] is reported only to retract
    /// [`Outcome::Synced`].
    pub(super) fn outcome(&mut self, outcome: Outcome) {
        let is_news = match outcome {
            Outcome::Syncing => matches!(self.outcome, Some(Outcome::Synced(_))),
            _ => self.outcome.as_ref() != Some(&outcome),
        };
        if is_news {
            self.outcome = Some(outcome.clone());
            self.event(match outcome {
                Outcome::Syncing => Event::Syncing,
                Outcome::Deferred(path, files) => Event::Deferred(path, files),
                Outcome::Synced(version) => Event::Synced(version),
                Outcome::PartlySynced(version) => Event::PartlySynced(version),
            });
        }
    }

    /// Reports a recording. The next outcome is reported even if it is the same, so that the last line names
    /// the files that are still deferred.
    pub(super) fn recorded(&mut self, version: Frontier, changes: usize, deleted_files: usize) {
        self.forget_error();
        self.outcome = None;
        self.event(Event::Recorded(version, changes, deleted_files));
    }

    /// Replaces the reasons why mirrors cannot be used. After a change, the next outcome is reported even if it
    /// is the same, so that the user learns when a drive that has returned is synced.
    pub(super) fn set_mirror_failures(&mut self, failures: Vec<String>) {
        if self
            .problems
            .get(&Task::Mirror)
            .is_some_and(|old| *old != failures)
        {
            self.outcome(Outcome::Syncing);
            self.outcome = None;
        }
        self.set_problems(Task::Mirror, failures);
    }

    /// Replaces the open conflicts, and reports the new ones.
    pub(super) fn set_conflicts(&mut self, open: Vec<ConflictReport>) {
        let new: Vec<_> = open
            .iter()
            .filter(|conflict| !self.conflicts.iter().any(|old| old.is_like(conflict)))
            .cloned()
            .collect();
        if !new.is_empty() {
            self.event(Event::Conflicts(open.len(), new));
        }
        self.conflicts = open;
    }

    /// Reports an error with its remedy, unless it repeats the last one.
    pub(super) fn error(&mut self, error: Error) {
        self.error_message(self.login.console().explain(error));
    }

    /// Like [`error`](Reporter::error), for a finished sentence.
    pub(super) fn error_message(&mut self, message: String) {
        if self.last_error.as_ref() != Some(&message) {
            self.last_error = Some(message.clone());
            self.event(Event::Error(message));
        }
    }

    /// Takes note of a success, after which the last error is reported again if it recurs.
    pub(super) fn forget_error(&mut self) {
        self.last_error = None;
    }

    /// Replaces the problems of a task, and reports the new ones.
    pub(super) fn set_problems(&mut self, task: Task, problems: Vec<String>) {
        let old = self.store_problems(task, problems.clone());
        let new = problems
            .into_iter()
            .filter(|problem| !old.contains(problem));
        new.map(Event::Problem).for_each(self.report);
    }

    /// Replaces the problems of a task without reporting them, and returns the previous problems. Updates
    /// the file that `hub status` reads.
    fn store_problems(&mut self, task: Task, problems: Vec<String>) -> Vec<String> {
        let old = self.problems.insert(task, problems).unwrap_or_default();
        // Only the problems of `Task::Monitor` and `Task::Connect` go into the file, because `hub status`
        // detects the other problems itself.
        if old != self.problems[&task] && matches!(task, Task::Monitor | Task::Connect) {
            let lines = [Task::Monitor, Task::Connect]
                .into_iter()
                .filter_map(|task| self.problems.get(&task));
            let text: String = lines
                .flatten()
                .map(|problem| format!("`hub watch`: {problem}\n"))
                .collect();
            // Ignore a failed write, for example on a full disk: `watch` also prints the problem.
            crate::fs::write_atomic(
                &self.login.location().state_path(PROBLEMS_FILE),
                text.as_bytes(),
            )
            .ok();
        }
        old
    }
}
