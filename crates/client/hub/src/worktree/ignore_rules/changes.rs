//! Keeps everything as ignored as it is while a recording or a checkout moves, adds and untracks
//! paths.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;

use hub_core::{NodeId, Projection};

use super::clause::{Clause, Clauses};
use super::editors::is_editor_file;
use super::files::{FILE_NAME, MAX_RULES, has_rules, with_literal_braces};
use super::patterns::{Patterns, strip_directory};
use super::{IgnoreRules, Rule, RuleName, renames};
use crate::worktree::files::read_regular;
use crate::worktree::names::{ancestors, join, split};
use crate::worktree::walk::Listing;
use crate::worktree::{BlobSource, Error, Index};

/// The state file in which a new `.hubignore` is written before it replaces the old one.
const NEXT_RULES: &str = "hubignore.next";

/// What the running checkout has done so far.
#[derive(Clone, Default)]
pub(super) struct Progress {
    /// The files that it brings to a new path, and that it may yet hold back.
    pub(super) arrivals: Vec<(String, NodeId)>,
    /// The old and new paths of the directories that it has renamed.
    renamed: Vec<(String, String)>,
    /// The outermost paths that it stops tracking.
    untracked: Vec<String>,
}

impl IgnoreRules<'_> {
    /// Saves the rules after the changes in `listing` were recorded, with `index` as the result.
    /// `renamed` has the old and new paths of the directories that the user renamed.
    pub(in crate::worktree) fn finish_recording(
        mut self,
        renamed: &[(String, String)],
        listing: &Listing,
        announced: impl Iterator<Item = RuleName>,
        index: &Index,
    ) -> Result<(), Error> {
        for (from, to) in renamed {
            self.move_clauses(from, to);
            self.move_holds(from, to);
        }
        self.move_inclusions(renamed);
        for path in &listing.held_back {
            self.hold(path.clone());
        }
        self.note_announced(announced, listing);
        self.state.follow(&listing.followed, index);
        self.forget_needless_holds(index);
        self.save()
    }

    /// Remembers the named rules. A former rule is remembered by its paths, while they are ignored.
    fn note_announced(&mut self, rules: impl Iterator<Item = RuleName>, listing: &Listing) {
        let earlier = std::mem::take(&mut self.state.announced);
        let paths = listing.ignored.iter().filter_map(|ignored| {
            let name = RuleName::former_at(&ignored.path);
            (ignored.rule == Rule::FormerGit || earlier.contains(&name)).then_some(name)
        });
        self.state.announced.extend(paths);
        let current = earlier
            .into_iter()
            .chain(rules)
            .filter(|name| !name.file.is_empty());
        self.state.announced.extend(current);
    }

    /// Only the user's own renames move an inclusion. Another device could otherwise move it to a
    /// path where the user then puts a secret.
    fn move_inclusions(&mut self, renamed: &[(String, String)]) {
        if renamed.is_empty() || self.state.included.is_empty() {
            return;
        }
        let included = self.state.included.iter().map(|path| {
            let moved = ancestors(path).find_map(|at| {
                let (_, to) = renamed.iter().find(|(from, _)| from == at)?;
                Some([to, &path[at.len()..]].concat())
            });
            moved.unwrap_or_else(|| path.clone())
        });
        self.state.included = included.collect();
        self.compile();
    }

    /// Forgets the held-back paths that are untracked, and that are gone or that a pattern ignores.
    fn forget_needless_holds(&mut self, index: &Index) {
        let unwritten: HashSet<&str> = index.unmaterialized().map(|(path, _)| path).collect();
        let mut needed = self.state.held.clone();
        needed.retain(|path| {
            index.node_at(path).is_some()
                || unwritten.contains(path.as_str())
                || (self.exists(path) && !self.matches_a_pattern(path))
        });
        self.retain_held(|path| needed.contains(path));
    }

    /// Puts the rules of `.gitignore` files in force that the disk has another version of. `files`
    /// has their paths and contents.
    pub(in crate::worktree) fn adopt(&mut self, files: &[(String, Vec<u8>)]) -> Result<(), Error> {
        let mut texts = self.state.seen.clone();
        for (path, content) in files {
            let text = String::from_utf8_lossy(content);
            let text = with_literal_braces(text.trim_start_matches('\u{feff}'));
            texts.insert(path.clone(), text);
        }
        let current = self.current_clauses().clone();
        self.state
            .retire(&Clauses::parse(&texts, self.folds_case), &current);
        self.save()
    }

    /// Adds lines to `.hubignore`, so that its rules also apply below the new paths of the
    /// `renamed` directories. Returns whether the file has changed. A rule that cannot be added, for
    /// example because the file would be too large, stays in force as a former rule.
    pub(in crate::worktree) fn copy_rules(&self, renamed: &[(String, String)]) -> bool {
        let file = self.worktree.root().join(FILE_NAME);
        let Ok(Ok(mut text)) = read_regular(&file, MAX_RULES).map(String::from_utf8) else {
            return false;
        };

        if self.flaws.contains_key(FILE_NAME) {
            return false;
        }

        let old_length = text.len();
        for (from, to) in renamed {
            let copied = renames::copy_rules(&text, from, to, self.folds_case);
            if let Some(copied) = copied.filter(|copied| copied.len() as u64 <= MAX_RULES) {
                text = copied;
            }
        }
        if text.len() == old_length
            || Patterns::compile(true, text.lines(), self.folds_case).is_none()
        {
            return false;
        }

        let next = self.worktree.state_path(NEXT_RULES);
        let replace = || {
            durable_fs::write_atomic(&next, text.as_bytes(), file.metadata()?.mode() & 0o777)?;
            durable_fs::rename_durably(&next, &file)
        };
        replace().is_ok()
    }

    /// Keeps everything at and below `from` as ignored as it is, once a checkout has renamed it to
    /// `to`. Call this before the rename.
    pub(in crate::worktree) fn follow_rename(
        &mut self,
        from: &str,
        to: &str,
        is_directory: bool,
    ) -> Result<(), Error> {
        self.discover(ancestors(from));
        self.move_holds(from, to);
        self.hold_back_backups_of(from);
        if is_directory {
            self.move_clauses(from, to);
            self.hold_back_uncovered(from, to);
            self.progress.renamed.push((from.to_owned(), to.to_owned()));
        }
        self.save()
    }

    /// Holds back at and below `to` what is held back at and below `from`.
    fn move_holds(&mut self, from: &str, to: &str) {
        let below = self.state.held.iter();
        let below =
            below.filter_map(|path| Some(join(to, strip_directory(path, from, self.folds_case)?)));
        let mut held_back: Vec<String> = below.collect();
        held_back.extend(self.is_held_back(from).then(|| to.to_owned()));
        for path in held_back {
            self.hold(path);
        }
    }

    /// Holds back the ignored paths below `from` that no rule would match below `to`. This covers
    /// the patterns that [`Clause::moved`] cannot split at their slashes, such as `{a/x,b/x}`.
    fn hold_back_uncovered(&mut self, from: &str, to: &str) {
        let children = fs::read_dir(self.worktree.root().join(from));
        for child in children.into_iter().flatten().flatten() {
            let name = child.file_name();
            let old = join(from, &name.to_string_lossy());
            let new = join(to, &name.to_string_lossy());
            let is_directory = child.file_type().is_ok_and(|kind| kind.is_dir());
            if self.matching_rule(&old, is_directory).is_none() {
                if is_directory {
                    self.hold_back_uncovered(&old, &new);
                }
            } else if !self.matches_at_or_above(&new, is_directory)
                && !is_editor_file(self.worktree.root(), &old)
            {
                self.hold(new);
            }
        }
    }

    fn move_clauses(&mut self, from: &str, to: &str) {
        let current = self.current_clauses();
        let former = &self.state.former;
        let mut moved = Vec::new();
        for clause in current.iter().chain(former.iter()) {
            let clauses = clause.moved(from, to, self.folds_case).into_iter();
            moved.extend(clauses.filter(|moved| !clause.covers(moved)));
        }
        if let Some(rule) = self.rule_at_or_above(from, true)
            && !self.matches_at_or_above(to, true)
        {
            moved = vec![Clause {
                is_git: rule.is_git(),
                ..Clause::everything_below(to)
            }];
        }

        moved.retain(|clause| !current.covers(clause) && !former.covers(clause));
        if !moved.is_empty() {
            for clause in moved {
                self.state.former.insert(clause);
            }
            self.compile();
        }
    }

    /// Notes the paths of `old` that a checkout of `projection` stops tracking. Call this after its
    /// renames.
    pub(in crate::worktree) fn follow_untracking(&mut self, old: &Index, projection: &Projection) {
        for entry in &old.entries {
            let parent = || old.node_at(split(&entry.path).0);
            if !projection.is_untracked(entry.node)
                || parent().is_some_and(|node| projection.is_untracked(node))
            {
                continue;
            }
            let mut path = entry.path.clone();
            for (from, to) in &self.progress.renamed {
                if let Some(rest) = strip_directory(&path, from, self.folds_case) {
                    path = join(to, rest);
                }
            }
            self.progress.untracked.push(path);
        }
    }

    /// Holds back the paths of `old` that its translation `new` no longer tracks, unless a rule
    /// matches them. Their rule may arrive only with the next checkout, or never.
    pub(in crate::worktree) fn follow_translation(
        &mut self,
        old: &Index,
        new: &Index,
        projection: &Projection,
    ) -> Result<(), Error> {
        self.hold_back_translated_arrivals(old, projection);

        let is_dropped = |path: &str| old.node_at(path).is_some() && new.node_at(path).is_none();
        let paths = old.entries.iter().map(|entry| &entry.path);
        let outermost = paths.filter(|path| is_dropped(path) && !is_dropped(split(path).0));
        self.progress.untracked.extend(outermost.cloned());

        self.hold_back_untracked(new);
        self.save()
    }

    /// Holds back the untracked paths that no rule matches, because the next recording would track
    /// them again. The rule of `hub rm --cached` misses a path whose rename this device had not
    /// checked out.
    fn hold_back_untracked(&mut self, index: &Index) {
        let mut untracked = std::mem::take(&mut self.progress.untracked);
        untracked.retain(|path| index.node_at(path).is_none() && !has_rules(path));
        if untracked.is_empty() {
            return;
        }

        let roots: HashSet<&str> = untracked.iter().map(String::as_str).collect();
        let included = &mut self.state.included;
        included.retain(|path| !ancestors(path).any(|at| roots.contains(at)));
        self.compile();

        for path in untracked {
            if !self.matches_a_pattern(&path) {
                self.hold(path.clone());
            }
            if self.follows(&path, self.worktree.root().join(&path).is_dir())
                && let Some(identity) = self.identity(&path)
            {
                self.state.followed.push((identity, path));
            }
        }
    }

    /// Prepares for a checkout that writes and removes files. `old` is the index before the
    /// checkout, `renamed` is the index after its renames, and `wanted` is its goal.
    pub(in crate::worktree) fn follow_checkout(
        &mut self,
        old: &Index,
        renamed: &Index,
        wanted: &Index,
    ) -> Result<(), Error> {
        self.hold_back_ignored_arrivals(old);
        for (entry, in_wanted) in renamed.paired_with(wanted) {
            if in_wanted.is_none() {
                self.hold_back_backups_of(&entry.path);
            }
        }
        self.save()
    }

    /// Saves the rules after a checkout that has resulted in `index`.
    pub(in crate::worktree) fn finish_checkout(
        &mut self,
        index: &Index,
        blobs: &impl BlobSource,
    ) -> Result<(), Error> {
        if !index.is_pinned() {
            self.is_pinned = false;
            self.read_files(index);
            // A rule can arrive together with a rename of its directory.
            if self.state.seen != self.applied {
                for (from, to) in std::mem::take(&mut self.progress.renamed) {
                    self.move_clauses(&from, &to);
                }
            }
            self.hold_back_late_arrivals(index, blobs);
        }
        self.hold_back_untracked(index);
        self.forget_needless_holds(index);
        self.save()
    }

    /// An editor's backup is ignored only while its original exists.
    fn hold_back_backups_of(&mut self, path: &str) {
        let (parent, name) = split(path);
        for backup in [format!("{path}~"), join(parent, &format!("#{name}#"))] {
            if self.exists(&backup) && self.matching_rule(&backup, false).is_some() {
                self.hold(backup);
            }
        }
    }
}
