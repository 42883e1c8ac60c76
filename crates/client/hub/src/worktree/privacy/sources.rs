//! Keeps track of the ignore files that are on disk.

use std::collections::{BTreeSet, HashSet};

use super::excludes::{Ask, Top};
use super::files::{self, Flaw, GIT_FILE_NAME, GLOBAL_FILE_NAME, Texts, anchor_of, directory_of};
use super::lines::rules_in;
use super::{Privacy, Rule, git};
use crate::worktree::markers::WORD_PREFIX;
use crate::worktree::names::{ancestors, join, split};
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

        let awaited = self.postponed.ignore_files.iter();
        self.flaws
            .extend(awaited.map(|file| (file.clone(), Flaw::Postponed)));
        let mut read = self.read_parents(Ask::Once);
        let is_listed = |file: &String| read.iter().any(|(parent, _)| parent == file);
        self.texts
            .retain(|file, _| !file.starts_with("../") || is_listed(file));
        read.push(files::read_own(root));
        self.note(read);

        let tracked = index.contents().map(|(path, _)| path);
        let tracked = tracked.filter(|path| path.ends_with(GIT_FILE_NAME));
        let files = known.keys().map(String::as_str).chain(tracked);
        self.read_git_files(files.map(directory_of).chain([""]), Ask::Once);
    }

    /// Reads git's ignore files in `directories` and above them again, because git's last answer
    /// may be older than their new paths. Returns whether the rules have changed.
    pub(in crate::worktree) fn refresh<'d>(
        &mut self,
        directories: impl Iterator<Item = &'d str>,
    ) -> bool {
        let above = directories.flat_map(|directory| ancestors(directory).chain([""]));
        let above: HashSet<&str> = above.collect();
        if self.is_frozen || above.is_empty() {
            return false;
        }
        git::forget();

        let flaws = self.flaws.len();
        self.visited.retain(|at| !above.contains(&**at));
        let parents = self.read_parents(Ask::Again);
        let has_changed = self.note(parents) | self.read_git_files(above.into_iter(), Ask::Again);
        if has_changed {
            self.compile();
        }
        has_changed || self.flaws.len() != flaws
    }

    /// Notes what is ignored in the directories that have just been deleted, given the `old` and the
    /// `new` index. One counts if its `.gitignore` has gone, along with all its other tracked files.
    pub(super) fn find_leftovers(&mut self, old: &Index, new: &Index) {
        let files = self.state.seen.keys();
        let gone = files.filter(|file| !self.texts.contains_key(*file));
        // An empty `.gitignore` is known only by the global excludes that go with it.
        let gone: BTreeSet<String> = gone
            .map(|file| anchor_of(file).unwrap_or_else(|| file.clone()))
            .collect();
        let gone = gone
            .iter()
            .filter_map(|file| file.strip_suffix("/.gitignore"));
        let deleted = gone.filter(|at| {
            let mut below = new.entries[new.range_below(at)].iter();
            old.range_below(at).len() > 1
                && below.all(|entry| entry.is_directory() || !self.exists(&entry.path))
        });
        for directory in deleted.map(str::to_owned).collect::<Vec<_>>() {
            self.emptied.insert(join(&directory, GIT_FILE_NAME));
            let mut pending = self.children(&directory);
            while let Some(path) = pending.pop() {
                // A hold does not count, as a rename causes one. But an editor's backup has no other rule.
                let name = self.rotated_from(&path).unwrap_or(&path);
                let matches = |rules| self.decide(rules, name, self.is_directory(&path)).is_some();
                if self.previous.iter().chain([&self.matcher]).any(matches)
                    || path.ends_with(['~', '#'])
                    || split(&path).1.starts_with(WORD_PREFIX)
                {
                    self.emptied.insert(path);
                } else {
                    pending.extend(self.children(&path));
                }
            }
        }
    }

    /// Forgets the leftovers that have gone, are shared, or have a visible rule again.
    pub(super) fn forget_former_leftovers(&mut self) {
        let mut emptied = std::mem::take(&mut self.emptied);
        emptied.retain(|path| match split(path) {
            (directory, GIT_FILE_NAME) => self.exists(directory) && !self.exists(path),
            _ => {
                self.exists(path)
                    && self
                        .rule(path, self.is_directory(path))
                        .is_some_and(Rule::is_invisible)
            }
        });
        self.emptied = emptied;
    }

    /// Whether `path` was ignored when its directory was deleted. A sync is complete without it.
    pub(in crate::worktree) fn is_left_over(&self, path: &str) -> bool {
        ancestors(path).any(|at| self.emptied.contains(at))
    }

    /// Whether `directory` has been deleted together with its rules.
    pub(super) fn is_deleted(&self, directory: &str) -> bool {
        ancestors(directory).any(|at| self.emptied.contains(&join(at, GIT_FILE_NAME)))
    }

    /// Adds the rules of git's ignore files in `directories`.
    pub(in crate::worktree) fn discover<'d>(&mut self, directories: impl Iterator<Item = &'d str>) {
        if !self.is_frozen && self.read_git_files(directories, Ask::Once) {
            self.compile();
        }
    }

    fn read_parents(&mut self, ask: Ask) -> Vec<files::Reading> {
        let root = self.worktree.root();
        files::read_parents(root, self.folds_case, |name, directory| {
            self.excludes
                .read(name, directory, Top::of(root, directory), ask)
        })
    }

    /// Returns whether a text has changed.
    fn read_git_files<'d>(&mut self, directories: impl Iterator<Item = &'d str>, ask: Ask) -> bool {
        let new = directories.filter(|directory| self.visited.insert((*directory).to_owned()));
        let new: Vec<&str> = new.collect();
        let root = self.worktree.root();
        let found = parallel::map(&new, |at| {
            let directory = root.join(at);
            (files::read_git(&directory), Top::of(root, &directory))
        });

        let mut read = Vec::new();
        for (at, (texts, top)) in new.into_iter().zip(found) {
            let name = join(at, GLOBAL_FILE_NAME);
            let global = self.excludes.read(&name, &root.join(at), top, ask);
            read.push((name, global));
            read.extend(texts.map(|(name, text)| (join(at, name), text)));
        }
        self.note(read)
    }

    /// Notes the files that have been `read`, and returns whether a text has changed.
    fn note(&mut self, read: Vec<files::Reading>) -> bool {
        let mut has_changed = false;
        for (file, text) in read {
            match text {
                Err(Flaw::Unlocated) if self.texts.contains_key(&file) => {}
                Ok(text) if text.is_empty() => has_changed |= self.texts.remove(&file).is_some(),
                Ok(text) if self.texts.get(&file) == Some(&text) => {}
                Ok(text) if self.matcher.lines(&text).patterns().is_some() => {
                    self.texts.insert(file, text);
                    has_changed = true;
                }
                text => {
                    _ = self
                        .flaws
                        .insert(file, text.err().unwrap_or(Flaw::TooComplex))
                }
            }
        }
        has_changed
    }
}
