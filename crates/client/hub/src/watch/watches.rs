//! Subscribes to the file system's events. Every directory that a scan lists has a watch.
//!
//! Linux needs a watch for each directory, and limits their number, so ignored directories get
//! none. Other systems watch the whole tree at once.

use std::collections::BTreeSet;
use std::path::Path;

use hub_core::Frontier;
use notify::{
    Config, ErrorKind, EventHandler, EventKindMask, RecommendedWatcher, RecursiveMode, Watcher,
};

use crate::worktree::{Index, Worktree, ancestors, is_ignore_file, join, split};

const WATCHES_EACH_DIRECTORY: bool = cfg!(target_os = "linux");

pub(super) struct Watches {
    watcher: Option<RecommendedWatcher>,
    /// The error that keeps events from arriving for some or all directories.
    failure: Option<String>,
    /// The directories that have a watch. The root is empty.
    watched: BTreeSet<String>,
    /// The directories at and below which watches may be missing or needless.
    doubtful: BTreeSet<String>,
    /// The version whose tracked directories have been checked.
    checked: Frontier,
}

impl Watches {
    pub(super) fn new(root: &Path, handler: impl EventHandler) -> Watches {
        // Merely reading a file must trigger no scan. Of the access events, take only the close
        // after writing, which is the one sign of a write through a memory map.
        let config = Config::default()
            .with_event_kinds(EventKindMask::CORE | EventKindMask::ACCESS_CLOSE)
            .with_follow_symlinks(false);
        let watcher = RecommendedWatcher::new(handler, config).and_then(|mut watcher| {
            if !WATCHES_EACH_DIRECTORY {
                watcher.watch(root, RecursiveMode::Recursive)?;
            }
            Ok(watcher)
        });
        Watches {
            failure: watcher.as_ref().err().map(ToString::to_string),
            watcher: watcher.ok(),
            watched: BTreeSet::new(),
            doubtful: BTreeSet::from([String::new()]),
            checked: Frontier::default(),
        }
    }

    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Makes the next [`update`](Self::update) check every directory.
    pub(super) fn renew_all(&mut self) {
        self.doubtful.insert(String::new());
    }

    /// Takes note of an event for `path`, which may be a new, moved or newly readable directory.
    pub(super) fn note_event(&mut self, worktree: &Worktree, path: &str) {
        let found = worktree.root().join(path).symlink_metadata();
        if is_ignore_file(path) {
            self.doubtful.insert(split(path).0.to_owned());
        } else if self.watched.contains(path) || found.is_ok_and(|found| found.is_dir()) {
            self.doubtful.insert(path.to_owned());
        }
    }

    /// Adds and removes watches where needed. Returns the directories that had none before.
    pub(super) fn update(&mut self, worktree: &Worktree, index: &Index) -> Vec<String> {
        let Some(watcher) = self.watcher.as_mut().filter(|_| WATCHES_EACH_DIRECTORY) else {
            return Vec::new();
        };
        // A checkout can start to track an ignored directory, which causes no event.
        if self.checked != *index.base() && self.failure.is_none() {
            self.checked.clone_from(index.base());
            let missing = index
                .directories()
                .filter(|path| !self.watched.contains(*path));
            self.doubtful.extend(missing.map(str::to_owned));
        }
        let doubtful = std::mem::take(&mut self.doubtful);
        let is_outermost = |path: &&String| {
            path.is_empty()
                || !ancestors(split(path).0)
                    .chain([""])
                    .any(|at| doubtful.contains(at))
        };
        let roots: Vec<String> = doubtful.iter().filter(is_outermost).cloned().collect();
        if roots.is_empty() {
            return Vec::new();
        }
        if doubtful.contains("") {
            self.failure = None;
        }

        let mut earlier = BTreeSet::new();
        for root in &roots {
            let prefix = join(root, "");
            let below = self.watched.range(prefix.clone()..);
            earlier.extend(below.take_while(|path| path.starts_with(&prefix)).cloned());
            earlier.extend(self.watched.get(root).cloned());
        }
        // A renamed directory keeps its watch, so the old name must go before the new one comes.
        for path in &earlier {
            self.watched.remove(path);
            if !worktree.root().join(path).is_dir() {
                watcher.unwatch(&worktree.root().join(path)).ok();
            }
        }

        let mut added = Vec::new();
        let visited = worktree.visit_directories(index, roots, |path| {
            let directory = match path {
                "" => worktree.root().to_owned(),
                _ => worktree.root().join(path),
            };
            match watcher.watch(&directory, RecursiveMode::NonRecursive) {
                Ok(()) => {
                    self.watched.insert(path.to_owned());
                    added.extend((!earlier.remove(path)).then(|| path.to_owned()));
                }
                Err(error) if matches!(error.kind, ErrorKind::MaxFilesWatch) => {
                    self.failure = Some(notify::Error::new(error.kind).to_string());
                }
                // The directory is gone or unreadable. Its parent reports when that changes.
                Err(_) => {}
            }
        });
        match visited {
            Ok(()) => earlier
                .iter()
                .for_each(|path| _ = watcher.unwatch(&worktree.root().join(path))),
            // The recording reports the cause.
            Err(_) => self.doubtful = doubtful,
        }
        added
    }
}
