//! Finds the rules that a checkout has taken away on behalf of another account, by comparing the
//! ignore files before and after it.

use std::collections::{BTreeSet, HashMap};

use super::arrivals::Arrival;
use super::files::{GIT_FILE_NAME, anchor_of, text_of, with_literal_braces};
use super::files::{Texts, directory_of, has_rules, is_ignore_file, is_local_ignore_file};
use super::lines::{
    anchored, from_above, lines_below, patterns_in, relative_to, retain_rules, rules_in,
};
use super::patterns::default_rules;
use super::postponed::Postponed;
use super::sources::loosened_files;
use super::{Privacy, Relaxation, kept};
use crate::worktree::changes::Changes;
use crate::worktree::names::{IGNORE_FILE, ancestors, is_at_or_below, join, relocate};
use crate::worktree::{Error, Index};

/// Orders the ignore files by precedence, weakest first.
fn rank(file: &str) -> (bool, usize, &str) {
    (file == IGNORE_FILE, directory_of(file).len(), file)
}

/// Returns what `files` say about the paths below `directory`, as one text that is relative to it.
/// The text has every negation, but only the rules of the files that `is_selected` accepts.
fn flatten<'t>(
    files: impl Iterator<Item = (&'t String, &'t String)>,
    directory: &str,
    is_selected: impl Fn(&str) -> bool,
    folds_case: bool,
) -> String {
    // The default rules precede `.hubignore`, even if that is missing.
    let defaults = default_rules();
    let files = files.map(|(file, text)| (file.as_str(), text));
    let mut related = Vec::from_iter([(IGNORE_FILE, &defaults)].into_iter().chain(files));
    related.retain(|(file, _)| {
        let base = directory_of(file);
        is_at_or_below(base, directory) || is_at_or_below(directory, base)
    });
    related.sort_by_key(|(file, _)| rank(file));

    let mut flat = String::new();
    for (file, text) in related {
        let base = directory_of(file);
        let text = retain_rules(text, |_| is_selected(file));
        match relative_to(base, directory) {
            None => flat += &lines_below(&text, base, directory, folds_case),
            Some(_) if base.is_empty() => flat += &text,
            Some(inner) => {
                for (sign, pattern) in rules_in(&text) {
                    flat.extend([sign, &from_above(&anchored(pattern), inner), "\n"]);
                }
            }
        }
    }
    flat
}

/// Returns the paths of the ignore files that `changes` affect, each with whether only this account
/// has caused that.
fn changed_files<'a>(changes: &Changes<'a>) -> HashMap<&'a str, bool> {
    let mut files = HashMap::new();
    for change in changes.iter() {
        let entries = change.from.into_iter().chain(change.to);
        for path in entries.map(|at| &*at.path).filter(|at| is_ignore_file(at)) {
            let file = if has_rules(path) { IGNORE_FILE } else { path };
            *files.entry(file).or_insert(true) &= change.cause.is_own();
        }
    }
    files
}

/// Returns where the innermost of the `renamed` directories above `path` carries it.
pub(super) fn carried(path: &str, renamed: &HashMap<&str, &str>) -> Option<String> {
    ancestors(path).find_map(|at| relocate(path, at, renamed.get(at)?))
}

/// Returns `texts` with a copy of each file that one of the `renamed` directories carries along.
fn with_carried_files(texts: &Texts, renamed: &HashMap<&str, &str>) -> Texts {
    let copies = texts
        .iter()
        .filter_map(|(file, text)| Some((carried(file, renamed)?, text.clone())));
    texts.clone().into_iter().chain(copies).collect()
}

impl Privacy<'_> {
    /// Reads the ignore files after a checkout that has resulted in `index`, and keeps the rules
    /// that other accounts have taken away. A repeated call finds only further losses.
    pub(in crate::worktree) fn keep_lost_rules(
        &mut self,
        changes: &Changes<'_>,
        arrivals: &[Arrival<'_>],
        index: &Index,
    ) {
        let has_arrived = |path| index.node_at(path) == changes.wanted.node_at(path);
        let renames = arrivals.iter().filter_map(|arrival| {
            let to = arrival.entry.path.as_str();
            let from = arrival.renamed_from?;
            has_arrived(to).then_some((from, to, arrival))
        });
        let renamed = renames.clone().map(|(from, to, _)| (from, to)).collect();

        self.postponed = Postponed::new(index, changes.wanted);
        let mut after = with_carried_files(&self.state.seen, &renamed);
        self.is_frozen = index.is_pinned();
        if self.is_frozen {
            self.read_files(&self.state.seen.clone(), index);
        } else {
            self.read_files(&after, index);
            after.clone_from(&self.texts);
        }
        self.find_leftovers(changes.old, index);

        // The checkout that left an old version is not the one that changed its ignore files.
        let is_known = !changes.old.is_pinned();
        let are_all_own = changes.iter().all(|change| change.cause.is_own());
        let changed = changed_files(changes);
        let is_own_change =
            |file: &str| is_known && changed.get(file).copied().unwrap_or(are_all_own);
        let root = self.worktree.root();
        let is_own = |file: &str| match anchor_of(file) {
            // Without a repository, the `.gitignore` files decide where the global excludes apply.
            Some(anchor) if !root.join(&anchor).with_file_name(".git").exists() => {
                let mut above = ancestors(directory_of(file)).chain([""]);
                is_own_change(&anchor)
                    && above.all(|at| changed.get(&*join(at, GIT_FILE_NAME)) != Some(&false))
            }
            _ => is_local_ignore_file(file) || is_own_change(file),
        };
        let before = merge(&self.state.seen, &after, is_own);

        for (from, to, rename) in renames {
            self.state.kept.copy(from, to, self.folds_case);
            if rename.is_own {
                continue;
            }
            if rename.was_ignored && !self.has_verdict(to, true) {
                self.state.kept.add(to, "/**\n".to_owned(), String::new());
            }
            self.keep_escaped_rules(&before, &after, from, to);
        }

        let carried = merge(&with_carried_files(&before, &renamed), &after, is_own);
        // A carried file can take the place of another.
        let mut remaining = merge(&before, &after, |at| before.get(at) != carried.get(at));
        remaining.retain(|file, _| before.contains_key(file));
        self.keep_differences(&before, &remaining);
        self.keep_differences(&carried, &after);

        // What this account has removed remains a previous rule, until a scan has applied it.
        if !index.is_pinned() {
            self.state.seen = merge(&self.state.seen, &after, |file| !is_own(file));
        }
        self.compile();
    }

    /// Keeps below `to` the rules that reached the directory at `from`.
    fn keep_escaped_rules(&mut self, before: &Texts, after: &Texts, from: &str, to: &str) {
        let folds_case = self.folds_case;
        let inherited = |texts: &Texts, directory: &str| {
            let is_above = |file: &str| !is_at_or_below(directory_of(file), directory);
            flatten(texts.iter(), directory, is_above, folds_case)
        };
        let remaining = inherited(after, to);
        let kept = &mut self.state.kept;
        kept.add_difference(to, &inherited(before, from), &remaining);
        // A rule can arrive together with the rename that escapes it.
        if before != after {
            kept.add_removed(to, &inherited(after, from), &remaining);
        }
    }

    /// Keeps what the `old` files would stop ignoring if any one of them had its `new` text.
    fn keep_differences(&mut self, old: &Texts, new: &Texts) {
        for file in loosened_files(old, new) {
            let directory = directory_of(file);
            let is_weaker = |other: &str| rank(other) <= rank(file);
            let others = old.iter().filter(|(other, _)| *other != file);
            let changed = others.chain(new.get_key_value(file));
            let before = flatten(old.iter(), directory, is_weaker, self.folds_case);
            let after = flatten(changed, directory, is_weaker, self.folds_case);
            self.state.kept.add_difference(directory, &before, &after);
        }
    }

    /// Keeps the rules that an unfinished checkout has taken away, whoever caused that.
    pub(in crate::worktree) fn abandon_checkout(mut self, index: &Index) -> Result<(), Error> {
        let before = self.state.seen.clone();
        self.is_frozen = index.is_pinned();
        self.read_files(&before, index);
        self.keep_differences(&before, &self.texts.clone());
        self.save()
    }

    /// Applies the folder's versions of `.gitignore` files, given by path and content, in addition
    /// to those on disk.
    pub(crate) fn adopt(mut self, files: &[(String, Vec<u8>)]) -> Result<(), Error> {
        let mut texts = self.texts.clone();
        for (path, content) in files {
            texts.insert(path.clone(), with_literal_braces(&text_of(content)));
        }
        self.keep_differences(&texts, &self.texts.clone());
        self.save()
    }

    /// Returns the kept rules that the ignore files of their directory do not show. The rules of a
    /// directory are omitted while it is missing or deleted.
    pub(in crate::worktree) fn lost_rules(&self) -> BTreeSet<Relaxation> {
        let mut lost = BTreeSet::new();
        let is_present = |at: &str| self.exists(at) && !self.is_deleted(at);
        for (directory, texts) in self.state.kept.0.iter().filter(|(at, _)| is_present(at)) {
            let flat = flatten(self.texts.iter(), directory, |_| true, self.folds_case);
            let shown: BTreeSet<String> = flat.lines().map(anchored).collect();
            let removed = texts.iter().filter(|text| text.overrides.is_empty());
            let rules = removed.flat_map(|text| patterns_in(&text.rules));
            let rules = rules.filter(|rule| !shown.contains(&anchored(rule)));
            lost.extend(rules.map(|rule| Relaxation::Rule(kept::name(directory, "", rule))));
        }
        lost
    }
}

/// Returns `old`, but with the files that `is_updated` accepts as they are in `new`.
fn merge(old: &Texts, new: &Texts, is_updated: impl Fn(&str) -> bool) -> Texts {
    let mut merged = old.clone();
    merged.retain(|file, _| !is_updated(file));
    merged.extend(new.clone().into_iter().filter(|(file, _)| is_updated(file)));
    merged
}
