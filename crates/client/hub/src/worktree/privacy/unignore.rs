//! What waits for `hub unignore`, and that command's effect.

use std::collections::HashSet;
use std::fmt;

use terminal::shell_word;

use super::holds::Kind;
use super::kept::{self, EVERY_NAME};
use super::lines::{is_anchored, is_literal, patterns_in, rule_for};
use super::patterns::{Patterns, normalize};
use super::{Privacy, Rule};
use crate::worktree::{Error, Index, ancestors};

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

    /// Returns the command that ends it. The user must choose a file to share, which may be a secret.
    fn command(&self) -> String {
        let name = self.name();
        let word = shell_word(name);
        // Without the option, the name of a file means only that file.
        let may_be_file = is_literal(name) && !is_anchored(name) && !name.starts_with('!');
        match (name.starts_with('-'), may_be_file) {
            _ if matches!(self, Self::Path(_)) => "hub unignore PATH".to_owned(),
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
                "the ignore rule {rule:?} is in no ignore file, but stays in force on this device. Delete the \
                 files that it matches, put it back in .hubignore to keep it, or run"
            )?,
            Self::Path(path) => write!(
                formatter,
                "{path:?} is held, so this device does not upload its content. Delete it, add it to \
                 .hubignore (`hub rm --cached` does so for a tracked path), or run"
            )?,
        }
        write!(formatter, " `{}` to share the files", self.command())
    }
}

impl Privacy<'_> {
    /// Returns the names of all kept rules and overriding negations.
    pub(crate) fn kept_rules(&self) -> HashSet<String> {
        let names = self.state.kept.iter().flat_map(|(directory, text)| {
            let (sign, lines) = text.named();
            patterns_in(lines).map(move |pattern| kept::name(directory, sign, pattern))
        });
        names.collect()
    }

    /// Returns what keeps `path`, which no visible rule ignores, on this device.
    pub(in crate::worktree) fn explain(&self, path: &str, is_directory: bool) -> Relaxation {
        let verdicts = self.verdicts(path, is_directory);
        if let Some(verdict) = verdicts.filter(|verdict| verdict.rule == Rule::Kept).last() {
            return Relaxation::Rule(verdict.name.line);
        }
        let held = ancestors(path).filter(|at| self.is_held(at));
        Relaxation::Path(format!("/{}", held.last().unwrap_or(path)))
    }

    /// Whether an ignore file has `line` as a rule.
    pub(crate) fn shows_rule(&self, line: &str) -> bool {
        self.texts
            .values()
            .any(|text| patterns_in(text).any(|rule| rule == line))
    }

    /// Ends every kept rule, and releases every path that no ignore file matches.
    pub(crate) fn unignore_all(mut self, index: &Index) -> Result<(), Error> {
        self.state.kept.end(|_| true);
        self.compile();
        let held = self.holds.iter().map(|hold| hold.path.clone());
        let released = held.filter(|path| index.blob_at(path).is_some() || self.is_free(path));
        self.release(&released.collect::<Vec<_>>());
        self.save()
    }

    /// Ends the kept rules named `lines`, and includes `paths` whatever rule matches them. Then
    /// releases what those lines match and what is below those paths, unless another rule applies.
    pub(crate) fn unignore(mut self, lines: &[String], paths: &[String]) -> Result<(), Error> {
        let folds_case = self.folds_case;
        // A rule that names only an included path has no purpose any more.
        let exact = paths.iter().map(|path| rule_for(path));
        let exact = exact.flat_map(|rule| [format!("{rule}/"), rule]);
        let names = lines.iter().cloned().chain(exact);
        let names = names.map(|name| normalize(&name, folds_case).into_owned());
        let names: HashSet<String> = names.collect();
        self.state
            .kept
            .end(|name| names.contains(&*normalize(name, folds_case)));
        self.compile();

        self.release(paths);
        for path in paths {
            if self.has_verdict(path, self.is_directory(path))
                || (self.may_be_directory(path) && self.matches_any_name_in(path))
            {
                self.state.included.insert(path.clone());
            }
        }

        let patterns = lines.iter().map(|line| line.trim_start_matches('!'));
        let patterns = Patterns::compile(&Vec::from_iter(patterns).join("\n"), folds_case);
        let is_matched = |path: &str| {
            ancestors(path).any(|at| {
                let is_directory = at != path || self.may_be_directory(at);
                patterns
                    .iter()
                    .any(|lines| lines.matched(at, is_directory).is_ignore())
            })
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
        self.save()
    }

    /// Whether only its hold keeps `path` on this device.
    fn is_free(&self, path: &str) -> bool {
        let is_directory = self.may_be_directory(path);
        let mut names = [path].into_iter().chain(self.rotated_from(path));
        !names.any(|name| self.has_verdict(name, is_directory))
    }

    /// Releases the `files` that have returned with a recorded content, if they are held only
    /// because they were ignored. The rest of their directories stays held. Returns whether it has
    /// released any.
    pub(in crate::worktree) fn release_returned(mut self, files: &[&str]) -> Result<bool, Error> {
        let mut released = Vec::new();
        for &file in files {
            if !self.is_free(file) || ancestors(file).any(|at| self.holds_edits(at)) {
                continue;
            }
            while let Some(path) = ancestors(file).filter(|at| self.is_held(at)).last() {
                self.holds.remove(path);
                released.push(path.to_owned());
                for child in self.children(path) {
                    self.holds.add(&child, Kind::Ignored);
                }
            }
        }
        self.release(&released);
        self.save().map(|()| !released.is_empty())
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
