//! Keeps track of the ignore files that are on disk.

use std::collections::{BTreeSet, HashSet};

use super::Privacy;
use super::files::{self, Flaw, GIT_FILE_NAME, GIT_FILE_NAMES, Texts, directory_of};
use super::lines::rules_in;
use crate::worktree::names::{ancestors, join};
use crate::worktree::{Index, parallel};

/// Returns the files whose text has changed, and has lost a line or has a negation. Without such a
/// file, `new` ignores everything that `old` does.
pub(super) fn loosened_files<'t>(old: &'t Texts, new: &'t Texts) -> BTreeSet<&'t String> {
    let files = old.keys().chain(new.keys());
    let changed = files.filter(|file| old.get(*file) != new.get(*file));
    let loosened = changed.filter(|file| {
        let rules = |texts: &'t Texts| rules_in(texts.get(*file).map_or("", String::as_str));
        let lines: HashSet<_> = rules(new).collect();
        lines.iter().any(|(sign, _)| !sign.is_empty())
            || rules(old).any(|line| !lines.contains(&line))
    });
    loosened.collect()
}

impl Privacy<'_> {
    /// Reads the ignore files that are `known`, tracked, or above the root.
    pub(super) fn read_files(&mut self, known: &Texts, index: &Index) {
        let root = self.worktree.root();
        self.texts.clone_from(known);
        self.flaws.clear();
        self.visited.clear();
        if self.is_frozen {
            return;
        }

        let mut read = files::read_parents(root, known, self.folds_case);
        let is_listed = |file: &String| read.iter().any(|(parent, _)| parent == file);
        (self.texts).retain(|file, _| !file.starts_with("../") || is_listed(file));
        read.push(files::read_own(root));
        self.note(read);

        let tracked = index.contents().map(|(path, _)| path);
        let tracked = tracked.filter(|path| path.ends_with(GIT_FILE_NAME));
        let files = known.keys().map(String::as_str).chain(tracked);
        self.read_git_files(files.map(directory_of).chain([""]));
    }

    /// Finds the deleted directories that are still on disk, given the `old` and the `new` index. One
    /// counts if its `.gitignore` has gone, along with all its other tracked files.
    pub(super) fn find_deleted_directories(&mut self, old: &Index, new: &Index) {
        let mut emptied = std::mem::take(&mut self.emptied);
        let files = self.state.seen.keys();
        let gone = files.filter(|file| !self.texts.contains_key(*file));
        let gone = gone.filter_map(|file| file.strip_suffix("/.gitignore"));
        let gone = gone.filter(|at| old.range_below(at).len() > 1);
        emptied.extend(gone.map(str::to_owned));
        emptied.retain(|at| {
            let mut below = new.entries[new.range_below(at)].iter();
            self.exists(at) && below.all(|entry| entry.is_directory() || !self.exists(&entry.path))
        });
        self.emptied = emptied;
    }

    /// Whether `path` is in a deleted directory. A sync is complete without what is private there.
    pub(in crate::worktree) fn is_left_over(&self, path: &str) -> bool {
        ancestors(path).any(|at| self.emptied.contains(at))
    }

    /// Adds the rules of git's ignore files in `directories`.
    pub(in crate::worktree) fn discover<'d>(&mut self, directories: impl Iterator<Item = &'d str>) {
        if !self.is_frozen && self.read_git_files(directories) {
            self.compile();
        }
    }

    /// Returns whether a text has changed.
    fn read_git_files<'d>(&mut self, directories: impl Iterator<Item = &'d str>) -> bool {
        let new = directories.filter(|directory| self.visited.insert((*directory).to_owned()));
        let root = self.worktree.root();
        let read = parallel::map(&Vec::from_iter(new), |at| {
            let is_known = |name| self.texts.contains_key(&join(at, name));
            let read = |name| files::read_git(&root.join(at), name, is_known(name));
            GIT_FILE_NAMES.map(|name| (join(at, name), read(name)))
        });
        self.note(read.into_flattened())
    }

    /// Notes the files that have been `read`, and returns whether a text has changed.
    fn note(&mut self, read: Vec<files::Reading>) -> bool {
        let mut has_changed = false;
        for (file, text) in read {
            match text {
                Err(Flaw::Unlocated) => {}
                Ok(text) if text.is_empty() => has_changed |= self.texts.remove(&file).is_some(),
                Ok(text) if self.texts.get(&file) == Some(&text) => {}
                Ok(text) if self.matcher.lines(&text).patterns().is_some() => {
                    self.texts.insert(file, text);
                    has_changed = true;
                }
                text => _ = (self.flaws).insert(file, text.err().unwrap_or(Flaw::TooComplex)),
            }
        }
        has_changed
    }
}
