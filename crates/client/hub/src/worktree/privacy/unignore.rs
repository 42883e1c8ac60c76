//! What waits for `hub unignore`, and that command's effect.

use std::collections::{BTreeSet, HashSet};
use std::{fmt, fs};

use terminal::shell_word;

use super::holds::Kind;
use super::kept::{self, EVERY_NAME};
use super::lines::{is_anchored, is_literal, rule_for, rules_in};
use super::patterns::{Patterns, normalize};
use super::state::State;
use super::{Privacy, Rule, STATE};
use crate::worktree::{Error, Index, Worktree, ancestors, join};

/// Something that keeps paths on this device, although no ignore file says so.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relaxation {
    /// A rule that another account has removed or escaped, or a negation by which it has overridden
    /// one. The line is relative to the root.
    Rule(String),
    /// A held path, with a leading `/`.
    Path(String),
}

impl Relaxation {
    /// Returns the argument with which `hub unignore` ends it.
    pub fn name(&self) -> &str {
        match self {
            Self::Rule(name) | Self::Path(name) => name,
        }
    }

    /// Returns the command that ends it.
    pub(crate) fn command(&self) -> String {
        let name = self.name();
        let word = shell_word(name);
        // Without the option, the name of a file means only that file.
        let may_be_file = is_literal(name) && !is_anchored(name) && !name.starts_with('!');
        match (name.starts_with('-'), may_be_file) {
            (true, _) => format!("hub unignore --rule -- {word}"),
            (false, true) => format!("hub unignore {word} --rule"),
            (false, false) => format!("hub unignore {word}"),
        }
    }
}

impl fmt::Display for Relaxation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rule(line) if line.starts_with('!') => write!(
                formatter,
                "another account's line {line:?} does not override this device's earlier ignore rules. \
                 Remove the line to keep them, or run"
            )?,
            Self::Rule(rule) if rule.ends_with(EVERY_NAME) => write!(
                formatter,
                "this device cannot keep all the ignore rules that other accounts have removed, so the new \
                 paths under {rule:?} wait. Check that the ignore files cover what is private, and run"
            )?,
            Self::Rule(rule) => write!(
                formatter,
                "the ignore rule {rule:?} is in no ignore file, but stays in force on this device. Put it back \
                 in .hubignore to keep it, or run"
            )?,
            Self::Path(path) => write!(
                formatter,
                "{path:?} is held, so this device does not upload its content. Add it to .hubignore to \
                 keep that (`hub rm --cached` does so for a tracked path), or run"
            )?,
        }
        write!(formatter, " `{}` to sync the files", self.command())
    }
}

impl Privacy<'_> {
    /// Returns the names of all kept rules and overriding negations.
    pub(in crate::worktree) fn kept_rules(&self) -> HashSet<String> {
        let lines = self.state.kept.lines();
        lines
            .map(|(directory, sign, pattern)| kept::name(directory, sign, pattern))
            .collect()
    }

    /// Returns the kept rules that no ignore file shows, sorted, apart from the `known` ones. The
    /// rules of a directory are omitted while it is missing.
    pub(in crate::worktree) fn lost_rules(&self, known: &HashSet<String>) -> Vec<Relaxation> {
        let rules = self.invisible_rules();
        let names = rules.map(|(directory, pattern)| kept::name(directory, "", pattern));
        let names: BTreeSet<String> = names.filter(|name| !known.contains(name)).collect();
        names.into_iter().map(Relaxation::Rule).collect()
    }

    /// Returns what keeps `path`, which no visible rule ignores, on this device.
    pub(in crate::worktree) fn explain(&self, path: &str, is_directory: bool) -> Relaxation {
        let verdicts = self.verdicts(path, is_directory);
        if let Some(verdict) = verdicts.filter(|verdict| verdict.rule == Rule::Kept).last() {
            return Relaxation::Rule(verdict.line);
        }
        let held = ancestors(path).filter(|at| self.is_held(at));
        Relaxation::Path(format!("/{}", held.last().unwrap_or(path)))
    }

    /// Whether an ignore file has `line` as a rule.
    pub(in crate::worktree) fn shows_rule(&self, line: &str) -> bool {
        let mut texts = self.sources.texts.values();
        texts.any(|text| rules_in(text).any(|rule| rule == ("", line)))
    }

    /// Ends every kept rule, and releases every path that no ignore file matches.
    pub(in crate::worktree) fn unignore_all(&mut self, index: &Index) {
        self.state.kept.end(|_| true);
        self.compile();
        let held = self.holds.iter().map(|hold| hold.path.clone());
        let released = held.filter(|path| index.blob_at(path).is_some() || self.is_free(path));
        self.release(&released.collect::<Vec<_>>());
    }

    /// Ends the kept rules named `lines`, and includes `paths` whatever rule matches them. Then
    /// releases what those lines match and what is below those paths, unless another rule applies.
    pub(in crate::worktree) fn unignore(&mut self, lines: &[String], paths: &[String]) {
        let folds_case = self.folds_case;
        // A rule that names only an included path has no purpose any more.
        let exact = paths.iter().map(|path| rule_for(path));
        let exact = exact.flat_map(|rule| [format!("{rule}/"), rule]);
        let names = lines.iter().cloned().chain(exact);
        let names = names.map(|name| normalize(&name, folds_case).into_owned());
        let names: HashSet<String> = names.collect();
        (self.state.kept).end(|name| names.contains(&*normalize(name, folds_case)));
        self.compile();

        self.release(paths);
        for path in paths {
            let is_file = self.worktree.root().join(path).is_file();
            if self.has_verdict(path, self.is_directory(path))
                || (!is_file && self.matches_any_name_in(path))
            {
                self.state.included.insert(path.clone());
            }
        }

        let patterns = lines.iter().map(|line| line.trim_start_matches('!'));
        let patterns = Patterns::compile(false, patterns, folds_case);
        let is_matched = |path: &str| {
            let matches = |at, is_directory| {
                let patterns = patterns.as_ref();
                patterns.is_some_and(|patterns| patterns.matched(at, is_directory).is_ignore())
            };
            ancestors(path)
                .any(|at| matches(at, at != path || !self.worktree.root().join(at).is_file()))
        };
        let roots: HashSet<&str> = paths.iter().map(String::as_str).collect();
        let is_below = |path: &str| ancestors(path).chain([""]).any(|at| roots.contains(at));
        let selected = self.holds.iter().filter(|hold| {
            let name = self.rotated_from(&hold.path).unwrap_or(&hold.path);
            is_matched(name) || (hold.kind != Kind::Untracked && is_below(&hold.path))
        });
        let released = selected.filter(|hold| self.is_free(&hold.path));
        let released: Vec<String> = released.map(|hold| hold.path.clone()).collect();
        self.release(&released);
    }

    /// Whether only its hold keeps `path` on this device.
    fn is_free(&self, path: &str) -> bool {
        let is_directory = !self.worktree.root().join(path).is_file();
        let mut names = [path].into_iter().chain(self.rotated_from(path));
        !names.any(|name| self.has_verdict(name, is_directory))
    }

    /// Releases the `files` that have returned with a recorded content, if they are held only
    /// because they were ignored. The rest of their directories stays held. Returns whether it has
    /// released any.
    pub(in crate::worktree) fn release_returned(&mut self, files: &[&str]) -> bool {
        let mut released = Vec::new();
        for &file in files {
            if !self.is_free(file) || ancestors(file).any(|at| self.holds_edits(at)) {
                continue;
            }
            for path in ancestors(file).collect::<Vec<_>>().into_iter().rev() {
                if !self.is_held(path) {
                    continue;
                }
                self.holds.remove(path);
                released.push(path.to_owned());
                let children = fs::read_dir(self.worktree.root().join(path)).ok();
                for child in children
                    .filter(|_| path != file)
                    .into_iter()
                    .flatten()
                    .flatten()
                {
                    let child = join(path, &child.file_name().to_string_lossy());
                    self.holds.add(&child, Kind::Ignored);
                }
            }
        }
        self.release(&released);
        !released.is_empty()
    }

    /// Stops holding and following `paths`.
    fn release(&mut self, paths: &[String]) {
        paths.iter().for_each(|path| self.holds.remove(path));
        let identities = paths.iter().filter_map(|path| self.identity(path));
        let identities: HashSet<_> = identities.collect();
        let followed = &mut self.state.followed;
        followed.retain(|(identity, _)| !identities.contains(identity));
    }
}

impl Worktree {
    /// Returns the held paths if they are in the first format of `.hub/ignore-rules`. The caller
    /// must then [finish the upgrade](Self::finish_upgrade).
    pub fn held_before_upgrade(&self) -> Option<BTreeSet<String>> {
        let state = State::read(&self.state_path(STATE)).ok()??;
        let paths = state.holds.into_iter().map(|hold| hold.path);
        state.awaits_upgrade.then(|| paths.collect())
    }

    /// Stops holding the `released` paths, and keeps the others.
    pub fn finish_upgrade(&self, index: &Index, released: &[String]) -> Result<(), Error> {
        let mut rules = Privacy::load(self, index)?;
        rules.release(released);
        rules.state.awaits_upgrade = false;
        rules.save()
    }
}
