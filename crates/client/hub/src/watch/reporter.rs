//! Tells the user what `hub watch` does, without repeating itself.

use std::collections::BTreeMap;
use std::mem::replace;
use std::time::{Duration, Instant};

use anyhow::Error;
use hub_core::Frontier;
use units::{describe_size, plural};

use super::event::Event;
use crate::console::{Console, describe_changes};
use crate::repository::{ConflictReport, Location, Lock, Login, Recording};

pub(super) const PROBLEMS_FILE: &str = "watch-problems";

/// The shortest interval between two reports of a transfer's progress.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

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

/// Returns the current problems of the `hub watch` that runs in this working directory, if there is
/// such a process.
pub(crate) fn watch_problems(location: &Location) -> Vec<String> {
    let text = std::fs::read_to_string(location.state_path(PROBLEMS_FILE)).unwrap_or_default();
    if text.is_empty() || !Lock::is_watching(location) {
        return Vec::new();
    }
    text.lines().map(str::to_owned).collect()
}

/// The state of the folder.
#[derive(Clone, PartialEq)]
pub(super) enum Outcome {
    /// The last [`Outcome::Synced`] may no longer be true, and work is in progress.
    Syncing,
    /// Some changed files are recorded only once they stop changing. The fields are the first path
    /// and the number of files.
    Deferred(String, usize),
    /// Every save is recorded. Every host has all records and current files, and the files on disk
    /// are up to date. The field is the folder's latest version.
    Synced(Frontier),
    /// Nothing is in progress, but something is missing on a host or on this device.
    PartlySynced(Frontier),
}

impl Outcome {
    fn event(&self) -> Event {
        match self {
            Outcome::Syncing => Event::new("syncing", "Syncing"),
            Outcome::Deferred(path, files) => {
                let others = match files {
                    0 | 1 => String::new(),
                    _ => format!(" and {} more", files - 1),
                };
                let message =
                    format!("Not synced yet: waiting for {path:?}{others} to stop changing");
                Event::new("deferred", message).with_count(*files)
            }
            Outcome::Synced(version) => Event::new("synced", "Synced").at(version),
            Outcome::PartlySynced(version) => {
                Event::new("partly-synced", "Partly synced: see `hub status`").at(version)
            }
        }
    }
}

/// Reports events, and remembers what the user was told.
#[derive(Clone)]
pub(super) struct Reporter<'a> {
    login: &'a Login,
    console: Console,
    is_ready: bool,
    /// What the user was last told about the connection, if anything.
    is_connected: Option<bool>,
    /// The kind of each host's last failure since the last connection, by node URL.
    failure_kinds: BTreeMap<String, String>,
    /// `None` before the first report, and after a disconnection, a recording or a report of
    /// progress.
    outcome: Option<Outcome>,
    /// The current problems of each task, as sentences for the user.
    problems: BTreeMap<Task, Vec<String>>,
    /// The open conflicts at the last check.
    conflicts: Vec<ConflictReport>,
    last_error: Option<String>,
    progress_due_at: Instant,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(login: &'a Login, console: &Console) -> Reporter<'a> {
        Reporter {
            login,
            console: console.clone(),
            is_ready: false,
            is_connected: None,
            failure_kinds: BTreeMap::new(),
            outcome: None,
            problems: BTreeMap::new(),
            conflicts: Vec::new(),
            last_error: None,
            progress_due_at: Instant::now(),
        }
    }

    fn print(&self, event: Event) {
        // Syncing continues even if the output is closed or its disk is full.
        self.console.print(&event).ok();
    }

    pub(super) fn warn(&self, problem: &str) {
        self.print(Event::new("problem", format!("Warning: {problem}")));
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub(super) fn has_reported_disconnection(&self) -> bool {
        self.is_connected == Some(false)
    }

    pub(super) fn ready(&mut self) {
        if !replace(&mut self.is_ready, true) {
            self.print(Event::new("ready", "Watching; stop with Ctrl-C"));
        }
    }

    pub(super) fn connected(&mut self) {
        if self.is_connected.replace(true) != Some(true) {
            self.failure_kinds.clear();
            self.store_problems(Task::Connect, Vec::new());
            self.print(Event::new("connected", "Connected"));
        }
    }

    /// Stores the cause for `hub status`, and prints it if its kind is new for the host at `url`.
    pub(super) fn disconnected(&mut self, url: String, cause: &str) {
        if self.is_connected.replace(false) != Some(false) {
            self.outcome = None;
        }
        let problem = format!("not connected, so head may be outdated: {cause}");
        self.store_problems(Task::Connect, vec![problem]);

        // Causes of one kind can differ in their times and counts.
        let kind = cause.replace(|character: char| character.is_ascii_digit(), "");
        if self.failure_kinds.insert(url, kind.clone()) != Some(kind) {
            let message = format!("Not connected, but still recording: {cause}");
            self.print(Event::new("disconnected", message));
        }
    }

    /// Reports the state of the folder if it has changed. [`Outcome::Syncing`] is reported only to
    /// retract [`Outcome::Synced`].
    pub(super) fn outcome(&mut self, outcome: Outcome) {
        let is_news = match outcome {
            Outcome::Syncing => matches!(self.outcome, Some(Outcome::Synced(_))),
            _ => self.outcome.as_ref() != Some(&outcome),
        };
        if is_news {
            self.print(outcome.event());
            self.outcome = Some(outcome);
        }
    }

    /// Reports a recording. The next outcome is reported even if it is the same, so that the last
    /// line names the files that are still deferred.
    pub(super) fn recorded(&mut self, version: &Frontier, recording: &Recording) {
        self.forget_error();
        self.outcome = None;
        let count = recording.changes.len();
        let message = format!(
            "Recorded {}",
            describe_changes(count, recording.deleted_files)
        );
        self.print(
            Event::new("recorded", message)
                .at(version)
                .with_count(count),
        );
    }

    /// Reports that `done` of `total` bytes are downloaded, unless the last such report is recent.
    pub(super) fn downloading(&mut self, done: u64, total: u64) {
        self.progress("downloading", "Downloading", done, total);
    }

    /// Like [`downloading`](Reporter::downloading), for an upload.
    pub(super) fn uploading(&mut self, done: u64, total: u64) {
        self.progress("uploading", "Uploading", done, total);
    }

    fn progress(&mut self, kind: &'static str, label: &str, done: u64, total: u64) {
        let now = Instant::now();
        if now >= self.progress_due_at {
            self.progress_due_at = now + PROGRESS_INTERVAL;
            self.outcome = None;
            let message = format!(
                "{label}: {} of {}",
                describe_size(done),
                describe_size(total)
            );
            self.print(Event::new(kind, message));
        }
    }

    /// Reports a checkout that has written, moved or removed this number of `files`.
    pub(super) fn updated(&self, version: &Frontier, files: usize) {
        let message = format!("Updated {}", plural(files, "file"));
        self.print(Event::new("updated", message).at(version).with_count(files));
    }

    /// Replaces the reasons why mirrors cannot be used. After a change, the next outcome is
    /// reported even if it is the same, so that the user learns when a drive that has returned is
    /// synced.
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
            let message = format!("{}: see `hub status`", plural(open.len(), "open conflict"));
            let event = Event::new("conflicts", message).with_count(open.len());
            self.print(event.with_conflicts(new));
        }
        self.conflicts = open;
    }

    /// Reports an error with its remedy, unless it repeats the last one.
    pub(super) fn error(&mut self, error: Error) {
        self.error_message(self.console.explain(error));
    }

    /// Like [`error`](Reporter::error), for a finished sentence.
    pub(super) fn error_message(&mut self, message: String) {
        if self.last_error.as_ref() != Some(&message) {
            self.print(Event::new("error", format!("Will retry: {message}")));
            self.last_error = Some(message);
        }
    }

    /// Takes note of a success, after which the last error is reported again if it recurs.
    pub(super) fn forget_error(&mut self) {
        self.last_error = None;
    }

    /// Replaces the problems of a task, and reports the new ones.
    pub(super) fn set_problems(&mut self, task: Task, problems: Vec<String>) {
        let old = self.store_problems(task, problems.clone());
        let new = problems.iter().filter(|problem| !old.contains(problem));
        new.for_each(|problem| self.warn(problem));
    }

    /// Replaces the problems of a task without reporting them, and returns the previous problems.
    /// Updates the file that `hub status` reads.
    fn store_problems(&mut self, task: Task, problems: Vec<String>) -> Vec<String> {
        let old = self.problems.insert(task, problems).unwrap_or_default();
        // Only the problems of `Task::Monitor` and `Task::Connect` go into the file, because
        // `hub status` detects the other problems itself.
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
