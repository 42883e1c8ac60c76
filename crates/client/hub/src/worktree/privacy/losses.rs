//! Finds the rules that a checkout has taken away on behalf of another account, by comparing the
//! ignore files before and after it.

use std::collections::{BTreeSet, HashMap};

use super::Privacy;
use super::arrivals::Arrivals;
use super::editors::EDITOR_NAMES;
use super::files::{Texts, directory_of, has_rules, is_ignore_file, is_local_ignore_file};
use super::files::{text_of, with_literal_braces};
use super::lines::{anchored, from_above, lines_below, rules_in};
use super::patterns::DEFAULTS;
use super::sources::{Sources, may_lose_rules};
use crate::worktree::changes::Changes;
use crate::worktree::names::{IGNORE_FILE, ancestors, is_at_or_below, relocate};
use crate::worktree::{Error, Index, Worktree};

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
    let files = files.map(|(file, text)| (file.as_str(), text.as_str()));
    let mut files: Vec<(&str, &str)> = files
        .filter(|(file, _)| {
            let base = directory_of(file);
            is_at_or_below(base, directory) || is_at_or_below(directory, base)
        })
        .collect();
    // The default rules precede `.hubignore`, even if that is missing.
    let defaults = [DEFAULTS.join("\n"), EDITOR_NAMES.join("\n")].join("\n");
    files.insert(0, (IGNORE_FILE, &defaults));
    files.sort_by_key(|(file, _)| rank(file));

    let mut flat = String::new();
    for (file, text) in files {
        let base = directory_of(file);
        let has_rules = is_selected(file);
        let lines = rules_in(text).filter(|(sign, _)| has_rules || !sign.is_empty());
        if base.len() < directory.len() {
            let text: String = lines.flat_map(|(sign, line)| [sign, line, "\n"]).collect();
            let below = directory[base.len()..].trim_start_matches('/');
            flat.push_str(&lines_below(&text, below, folds_case));
            continue;
        }
        let inner = base[directory.len()..].trim_start_matches('/');
        for (sign, pattern) in lines {
            let pattern = match base {
                "" => pattern.to_owned(),
                _ => from_above(&anchored(pattern), inner),
            };
            flat.extend([sign, &pattern, "\n"]);
        }
    }
    flat
}

/// Returns the paths of the ignore files that `changes` affect, each with whether only this account
/// has caused that.
fn changed_files<'a>(changes: &Changes<'a>) -> HashMap<&'a str, bool> {
    let mut files = HashMap::new();
    for change in changes.iter() {
        let paths = change.from.into_iter().chain(change.to);
        for path in paths.map(|entry| entry.path.as_str()) {
            if is_ignore_file(path) {
                let file = if has_rules(path) { IGNORE_FILE } else { path };
                *files.entry(file).or_insert(true) &= change.cause.is_own();
            }
        }
    }
    files
}

/// Returns `texts` with a copy of each file that one of the `renamed` directories carries along.
fn with_carried_files(texts: &Texts, renamed: &HashMap<&str, &str>) -> Texts {
    let mut carried = texts.clone();
    for (file, text) in texts {
        let mut directories = ancestors(directory_of(file));
        let moved = directories.find_map(|at| relocate(file, at, renamed.get(at)?));
        carried.extend(moved.map(|moved| (moved, text.clone())));
    }
    carried
}

impl Privacy<'_> {
    /// Reads the ignore files after a checkout that has resulted in `index`, and keeps the rules
    /// that other accounts have taken away. A repeated call finds only further losses.
    pub(in crate::worktree) fn keep_lost_rules(
        &mut self,
        changes: &Changes<'_>,
        arrivals: &Arrivals<'_>,
        index: &Index,
    ) {
        let mut renames = arrivals.directories.clone();
        renames.retain(|rename| index.node_at(rename.to) == changes.wanted.node_at(rename.to));
        let renamed = renames.iter().map(|rename| (rename.from, rename.to));
        let renamed: HashMap<&str, &str> = renamed.collect();

        let mut after = with_carried_files(&self.state.seen, &renamed);
        self.is_frozen = index.is_pinned();
        if self.is_frozen {
            self.sources = Sources::known(self.state.seen.clone());
        } else {
            self.sources = self.read_sources(&after, index);
            after.clone_from(&self.sources.texts);
        }

        // The checkout that left an old version is not the one that changed its ignore files.
        let is_known = !changes.old.is_pinned();
        let are_all_own = changes.iter().all(|change| change.cause.is_own());
        let changed = changed_files(changes);
        let is_own = |file: &str| {
            is_local_ignore_file(file)
                || (is_known && changed.get(file).copied().unwrap_or(are_all_own))
        };
        let before = merge(&self.state.seen, &after, is_own);

        for rename in &renames {
            self.state
                .kept
                .copy(rename.from, rename.to, self.folds_case);
            if rename.is_own {
                continue;
            }
            if rename.was_ignored && !self.has_verdict(rename.to, true) {
                let everything = "/**\n".to_owned();
                self.state.kept.add(rename.to, everything, String::new());
            }
            self.keep_escaped_rules(&before, &after, rename.from, rename.to);
        }

        let carried = merge(&with_carried_files(&before, &renamed), &after, is_own);
        for file in before
            .keys()
            .filter(|file| before.get(*file) != carried.get(*file))
        {
            self.keep_rules_of(file, &before, after.get(file));
        }
        let files: BTreeSet<&String> = carried.keys().chain(after.keys()).collect();
        for file in files {
            self.keep_rules_of(file, &carried, after.get(file));
        }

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

    /// Keeps what `texts` would stop ignoring if `file` had the text `new`.
    fn keep_rules_of(&mut self, file: &String, texts: &Texts, new: Option<&String>) {
        if !may_lose_rules(texts.get(file), new) {
            return;
        }
        let directory = directory_of(file);
        let is_weaker = |other: &str| rank(other) <= rank(file);
        let others = texts.iter().filter(|(other, _)| *other != file);
        let changed = others.chain(new.map(|text| (file, text)));
        let before = flatten(texts.iter(), directory, is_weaker, self.folds_case);
        let after = flatten(changed, directory, is_weaker, self.folds_case);
        self.state.kept.add_difference(directory, &before, &after);
    }

    /// Keeps the rules that an unfinished checkout has taken away, whoever caused that.
    pub(in crate::worktree) fn abandon_checkout(mut self, index: &Index) -> Result<(), Error> {
        if !index.is_pinned() {
            let before = self.state.seen.clone();
            let after = self.read_sources(&before, index).texts;
            for file in before.keys().chain(after.keys()) {
                self.keep_rules_of(file, &before, after.get(file));
            }
        }
        self.save()
    }

    /// Returns the kept rules that the ignore files of their directory do not show.
    pub(super) fn invisible_rules(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut shown: Option<(&str, Option<BTreeSet<String>>)> = None;
        let lines = self.state.kept.lines();
        lines.filter_map(move |(directory, sign, pattern)| {
            if shown.as_ref().is_none_or(|(known, _)| *known != directory) {
                let lines = self.exists(directory).then(|| {
                    let texts = self.sources.texts.iter();
                    let flat = flatten(texts, directory, |_| true, self.folds_case);
                    flat.lines().map(anchored).collect()
                });
                shown = Some((directory, lines));
            }
            let lines = shown.as_ref()?.1.as_ref()?;
            (sign.is_empty() && !lines.contains(&anchored(pattern))).then_some((directory, pattern))
        })
    }
}

/// Returns `old`, but with the files that `is_updated` accepts as they are in `new`.
fn merge(old: &Texts, new: &Texts, is_updated: impl Fn(&str) -> bool) -> Texts {
    let staying = old.iter().filter(|(file, _)| !is_updated(file));
    let updated = new.iter().filter(|(file, _)| is_updated(file));
    let files = staying.chain(updated);
    files
        .map(|(file, text)| (file.clone(), text.clone()))
        .collect()
}

impl Worktree {
    /// Applies the folder's versions of `.gitignore` files, given by path and content, in addition
    /// to those on disk.
    pub fn adopt_rules(&self, index: &Index, files: &[(String, Vec<u8>)]) -> Result<(), Error> {
        let mut rules = Privacy::load(self, index)?;
        let on_disk = rules.sources.texts.clone();
        let mut texts = on_disk.clone();
        for (path, content) in files {
            texts.insert(path.clone(), with_literal_braces(&text_of(content)));
        }
        for (path, _) in files {
            rules.keep_rules_of(path, &texts, on_disk.get(path));
        }
        rules.save()
    }
}
