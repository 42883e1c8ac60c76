//! The ignore files that are on disk.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;

use super::Privacy;
use super::files::{self, Flaw, GIT_FILE_NAME, GIT_FILE_NAMES, Texts, directory_of};
use super::lines::rules_in;
use super::matcher::Compiler;
use crate::worktree::names::{IGNORE_FILE, join};
use crate::worktree::{Index, parallel};

#[derive(Clone)]
pub(super) struct Sources {
    /// A file with a flaw keeps its last usable text.
    pub(super) texts: Texts,
    pub(super) flaws: BTreeMap<String, Flaw>,
    /// The directories in which git's ignore files have been looked for.
    visited: HashSet<String>,
}

impl Sources {
    pub(super) fn known(texts: Texts) -> Sources {
        Sources {
            texts,
            flaws: BTreeMap::new(),
            visited: HashSet::new(),
        }
    }

    /// Reads git's ignore files in those of `directories` that are new. Returns whether a text has
    /// changed.
    pub(super) fn discover<'d>(
        &mut self,
        root: &Path,
        directories: impl Iterator<Item = &'d str>,
        compiler: &Compiler,
    ) -> bool {
        let new = directories.filter(|directory| self.visited.insert((*directory).to_owned()));
        let new: Vec<&str> = new.collect();
        let texts = parallel::map(&new, |directory| {
            let directory = root.join(directory);
            GIT_FILE_NAMES.map(|name| files::read_git(&directory, name))
        });

        let mut has_changed = false;
        for (directory, texts) in new.into_iter().zip(texts) {
            for (name, text) in GIT_FILE_NAMES.into_iter().zip(texts) {
                has_changed |= self.note(join(directory, name), text, compiler);
            }
        }
        has_changed
    }

    /// Returns whether the text of `file` has changed.
    fn note(&mut self, file: String, text: Result<String, Flaw>, compiler: &Compiler) -> bool {
        match text {
            Ok(text) if text.is_empty() => self.texts.remove(&file).is_some(),
            Ok(text) if self.texts.get(&file) == Some(&text) => false,
            Ok(text) if compiler.accepts(&text, file == IGNORE_FILE) => {
                self.texts.insert(file, text);
                true
            }
            text => {
                let flaw = text.err().unwrap_or(Flaw::TooComplex);
                self.flaws.insert(file, flaw);
                false
            }
        }
    }

    /// Returns `false` only if these files ignore everything that the `earlier` ones do.
    pub(super) fn may_ignore_less_than(&self, earlier: &Texts) -> bool {
        let mut files = earlier.keys().chain(self.texts.keys());
        files.any(|file| may_lose_rules(earlier.get(file), self.texts.get(file)))
    }
}

/// Whether a file's text has changed, and has lost a line or has a negation.
pub(super) fn may_lose_rules(old: Option<&String>, new: Option<&String>) -> bool {
    if old == new {
        return false;
    }
    let lines: HashSet<_> = rules_in(new.map_or("", String::as_str)).collect();
    lines.iter().any(|(sign, _)| !sign.is_empty())
        || rules_in(old.map_or("", String::as_str)).any(|line| !lines.contains(&line))
}

impl Privacy<'_> {
    /// Reads the ignore files that are `known`, tracked, or above the root.
    pub(super) fn read_sources(&self, known: &Texts, index: &Index) -> Sources {
        let root = self.worktree.root();
        let mut sources = Sources::known(known.clone());
        match files::read_own(root) {
            Ok(text) => _ = sources.note(IGNORE_FILE.to_owned(), Ok(text), &self.compiler),
            Err((file, flaw)) => _ = sources.flaws.insert(file, flaw),
        }

        let parents = files::read_parents(root, self.folds_case);
        let is_listed = |file: &String| parents.iter().any(|(parent, _)| parent == file);
        (sources.texts).retain(|file, _| !file.starts_with("../") || is_listed(file));
        for (file, text) in parents {
            sources.note(file, text, &self.compiler);
        }

        let tracked = index.contents().map(|(path, _)| path);
        let tracked = tracked.filter(|path| path.ends_with(GIT_FILE_NAME));
        let files = known.keys().map(String::as_str).chain(tracked);
        sources.discover(root, files.map(directory_of).chain([""]), &self.compiler);
        sources
    }
}
