//! Judges the paths that a scan finds, and remembers the ignored ones for the next scan.
//!
//! A renamed path is recognized by its inode and birth time. It is held, unless only a wildcard had
//! matched it, because programs write new files under names such as `*.part`. If its new name
//! extends the old one, a directory is held, and a file keeps its rule, as in a log's rotation.

use std::collections::{BTreeMap, HashSet};

use clock::UnixTime;

use super::holds::{Hold, Kind};
use super::lines::{is_catch_all, rules_in};
use super::losses::carried;
use super::matcher::Verdict;
use super::{Privacy, Rule, RuleName};
use crate::worktree::Index;
use crate::worktree::names::{join, split};
use crate::worktree::stat::Identity;

/// The number of inodes that are followed although a scan has not found them. Such a path may have
/// been in the middle of a move, or outside the folder for a while.
const MAX_ABSENT: usize = 1000;

/// A path on disk.
pub(in crate::worktree) struct Found<'p> {
    pub(in crate::worktree) path: &'p str,
    pub(in crate::worktree) is_directory: bool,
    pub(in crate::worktree) is_tracked: bool,
    /// `None` if the disk has no birth times.
    pub(in crate::worktree) identity: Option<Identity>,
    /// The path before the user renamed a directory above it.
    pub(in crate::worktree) old_path: Option<&'p str>,
    /// The rule of its directory.
    pub(in crate::worktree) inherited: Option<Rule>,
}

/// What to remember about a private path.
#[derive(Clone, Debug)]
pub(in crate::worktree) struct Sighting {
    hold: Option<Hold>,
    /// The inode, and the path by which its renames are judged.
    followed: Option<(Identity, String)>,
}

impl Sighting {
    /// A tracked file whose edits stay on this device.
    pub(in crate::worktree) fn of_held_file(path: &str, identity: Identity) -> Sighting {
        Sighting {
            hold: Some(Hold::new(path.to_owned(), Kind::Edits)),
            followed: identity
                .has_birth_time()
                .then(|| (identity, path.to_owned())),
        }
    }
}

fn is_rotation(old: &str, new: &str) -> bool {
    let suffix = split(new).1.strip_prefix(split(old).1);
    suffix.is_some_and(|suffix| !suffix.is_empty())
}

impl Privacy<'_> {
    /// Returns the kind of rule that ignores `found`.
    pub(in crate::worktree) fn judge(&self, found: &Found<'_>) -> Option<Rule> {
        if self.is_included(found.path) {
            return self.holds_edits(found.path).then_some(Rule::Held);
        }
        let inherited = found.inherited.filter(|rule| *rule != Rule::Unusable);
        let is_unusable = || found.inherited.is_some() || self.awaits_usable_rules(found.path);
        // A visible rule outranks the others, because it leaves the sync complete.
        let own_rule = || match self.rule(found.path, found.is_directory) {
            Some(Rule::Held) => self.rule_before_rename(found).or(Some(Rule::Held)),
            rule => rule,
        };
        inherited
            .filter(|rule| !rule.is_invisible())
            .or_else(own_rule)
            .or(inherited)
            .or_else(|| self.rule_before_rename(found))
            .or_else(|| is_unusable().then_some(Rule::Unusable))
    }

    fn rule_before_rename(&self, found: &Found<'_>) -> Option<Rule> {
        let is_directory = found.is_directory;
        // A file that replaces a tracked one is a save through a temporary name.
        let origin = self.origin(found);
        let origin = origin.filter(|_| is_directory || !found.is_tracked);
        if let Some(origin) = origin.filter(|origin| is_rotation(origin, found.path)) {
            let verdict = self.verdict_before_rotation(origin, found.path);
            let verdict = verdict.filter(|_| !is_directory);
            return Some(verdict.map_or(Rule::Held, |verdict| verdict.rule));
        }

        let old_path = found.old_path.filter(|_| !found.is_tracked);
        let is_held = old_path.is_some_and(|old| self.matches(old, is_directory))
            || origin.is_some_and(|origin| {
                split(origin).1 == split(found.path).1 || self.survives_rename(origin, is_directory)
            });
        is_held.then_some(Rule::Held)
    }

    /// Returns the line that ignores `origin`, or its name in the directory of `path`.
    fn verdict_before_rotation(&self, origin: &str, path: &str) -> Option<Verdict> {
        let beside = || self.verdict(&join(split(path).0, split(origin).1), false);
        self.verdict(origin, false).or_else(beside)
    }

    /// Returns the ignored path of which the held `path` is a rotated name.
    pub(super) fn rotated_from(&self, path: &str) -> Option<&str> {
        let origin = self.followed.get(&self.identity(path)?)?;
        (is_rotation(origin, path) && !self.is_directory(path)).then_some(origin)
    }

    /// Returns the other path at which `found` was ignored.
    fn origin(&self, found: &Found<'_>) -> Option<&str> {
        let origin = self.followed.get(&found.identity?)?;
        (origin != found.path).then_some(origin.as_str())
    }

    /// Whether what is private at `path` stays so under any name.
    fn survives_rename(&self, path: &str, is_directory: bool) -> bool {
        self.holds_edits(path)
            || !self.has_verdict(path, is_directory)
            || self.matcher.names(path, is_directory)
            || self
                .postponed
                .destination(path)
                .is_some_and(|at| self.matcher.names(&at, is_directory))
    }

    /// Returns what to remember about `found`, which is untracked and which `rule` ignores.
    pub(in crate::worktree) fn sighting(&self, found: &Found<'_>, rule: Rule) -> Sighting {
        let path = found.path;
        let is_directory = found.is_directory;
        let origin = self.origin(found);
        let verdict = self.verdict(path, is_directory);
        let rotated_from =
            origin.filter(|origin| verdict.is_none() && !is_directory && is_rotation(origin, path));

        // Moving a file out of an ignored directory shares it.
        let is_followed = rule == Rule::Held
            || verdict.is_some_and(|verdict| match verdict.rule {
                Rule::Default => is_directory || self.matcher.names(path, is_directory),
                _ => !is_catch_all(&verdict.name.line),
            });
        let outlasts = |origin: &&str| {
            !is_followed
                || (self.survives_rename(origin, is_directory)
                    && !self.survives_rename(path, is_directory))
        };
        let followed_as = rotated_from
            .or(origin.filter(outlasts))
            .or(is_followed.then_some(path));

        let is_remembered = !matches!(rule, Rule::Default | Rule::Unusable);
        Sighting {
            hold: is_remembered.then(|| Hold::new(path.to_owned(), Kind::Ignored)),
            followed: found.identity.zip(followed_as.map(str::to_owned)),
        }
    }

    /// Whether the untracked `path` is ignored, and a scan would learn nothing about it.
    pub(in crate::worktree) fn is_noted(&self, path: &str, is_directory: bool) -> bool {
        let found = Found {
            path,
            is_directory,
            is_tracked: false,
            identity: self.identity(path),
            old_path: None,
            inherited: self
                .verdicts(split(path).0, true)
                .next()
                .map(|verdict| verdict.rule),
        };
        self.judge(&found).is_some_and(|rule| {
            let Sighting { hold, followed } = self.sighting(&found, rule);
            rule != Rule::Unusable
                && !self.leads_to_inclusion(path)
                && self
                    .line_for(path, is_directory)
                    .is_none_or(|name| self.state.announced.contains(&name))
                && hold.is_none_or(|_| self.is_present_hold(path))
                && followed.is_none_or(|(inode, origin)| self.followed.get(&inode) == Some(&origin))
        })
    }

    fn is_present_hold(&self, path: &str) -> bool {
        let hold = self.holds.get(path);
        hold.is_some_and(|hold| hold.absent_since.is_none())
    }

    /// Whether the last scan has found `path`, and has reported that it waits for `hub unignore`.
    pub(in crate::worktree) fn was_waiting(&self, path: &str) -> bool {
        let rule = |is_directory| self.rule(path, is_directory);
        let rules = [rule(false), rule(true)];
        self.is_present_hold(path) && rules.into_iter().flatten().any(Rule::is_invisible)
    }

    /// Whether a full scan must apply the previous rules before they can be forgotten.
    pub(in crate::worktree) fn awaits_scan(&self) -> bool {
        self.previous.is_some() || self.state.is_unused
    }

    /// Remembers the `sightings` of a scan, after which the current rules count as the previous
    /// ones. `index` has the tracked paths, and `is_full` says that the scan has covered them all.
    pub(in crate::worktree) fn settle(
        &mut self,
        sightings: &[Sighting],
        is_full: bool,
        index: &Index,
    ) {
        let holds = || sightings.iter().filter_map(|found| found.hold.as_ref());
        holds().for_each(|hold| self.holds.insert(hold.clone()));
        self.holds.adapt_to(index);
        self.follow(sightings, index);
        if is_full {
            let found: HashSet<&str> = holds().map(|hold| hold.path.as_str()).collect();
            let on_disk = |path: &str| self.worktree.root().join(path).symlink_metadata().is_ok();
            let exists = |path: &str| found.contains(path) || on_disk(path);
            self.holds.expire(exists, UnixTime::now().seconds());

            let inodes = sightings.iter().filter_map(|found| found.followed.as_ref());
            let present: HashSet<Identity> = inodes.map(|(identity, _)| *identity).collect();
            let followed = &mut self.state.followed;
            followed.sort_by_key(|(identity, _)| present.contains(identity));
            let absent = followed.partition_point(|(identity, _)| !present.contains(identity));
            followed.drain(..absent.saturating_sub(MAX_ABSENT));
        }
        self.adopt_current_rules();
    }

    /// Makes the current rules the previous ones. That needs a [scan](Self::awaits_scan) first.
    pub(in crate::worktree) fn adopt_current_rules(&mut self) {
        self.state.is_unused = false;
        self.previous = None;
        if self.state.seen != self.texts {
            self.state.seen.clone_from(&self.texts);
            // A rule that has ended is new if it returns.
            let lines = self.texts.iter().flat_map(|(file, text)| {
                rules_in(text).map(move |(_, pattern)| (file.as_str(), pattern))
            });
            let lines: HashSet<(&str, &str)> = lines.collect();
            for names in [&mut self.state.announced, &mut self.state.warned] {
                names.retain(|name| lines.contains(&(&*name.file, &*name.line)));
            }
        }
    }

    /// Follows the inodes of `sightings`, and stops following those that `index` tracks.
    pub(in crate::worktree) fn follow(&mut self, sightings: &[Sighting], index: &Index) {
        let mut all = std::mem::take(&mut self.state.followed);
        all.extend(sightings.iter().filter_map(|found| found.followed.clone()));
        self.followed = all.iter().cloned().collect();
        for entry in &index.entries {
            self.followed.remove(&entry.stat.identity);
        }

        // An inode keeps its first position, and gets its latest path.
        let mut latest = self.followed.clone();
        let listed = all.iter().filter_map(|old| latest.remove_entry(&old.0));
        self.state.followed = listed.collect();
    }

    /// Carries the kept rules, the holds and the inclusions along with the directories that the
    /// user has `renamed`. A checkout moves no inclusion, because another device could move it to
    /// a path where the user then puts a secret.
    pub(in crate::worktree) fn follow_own_renames(&mut self, renamed: &[(String, String)]) {
        for (from, to) in renamed {
            self.state.kept.copy(from, to, self.folds_case);
            self.holds.copy(from, to);
        }
        let renamed = renamed.iter().map(|(from, to)| (&**from, &**to)).collect();
        let included = std::mem::take(&mut self.state.included).into_iter();
        let included = included.map(|path| carried(&path, &renamed).unwrap_or(path));
        self.state.included = included.collect();
    }

    /// Returns the line of an ignore file that ignores `path`, an ancestor, or the name from which
    /// `path` was rotated.
    fn line_for(&self, path: &str, is_directory: bool) -> Option<RuleName> {
        let verdicts = self.verdicts(path, is_directory);
        let visible = verdicts.filter(|verdict| verdict.rule != Rule::Kept);
        let rotated = || self.verdict_before_rotation(self.rotated_from(path)?, path);
        let verdict = visible.last().or_else(rotated)?;
        matches!(verdict.rule, Rule::User | Rule::Git).then_some(verdict.name)
    }

    /// Groups `paths`, each given with whether it is a directory, by the lines that ignore them.
    pub(in crate::worktree) fn by_line<'p>(
        &self,
        paths: impl Iterator<Item = (&'p str, bool)>,
    ) -> BTreeMap<RuleName, Vec<&'p str>> {
        let mut lines: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (path, is_directory) in paths {
            if let Some(name) = self.line_for(path, is_directory) {
                lines.entry(name).or_default().push(path);
            }
        }
        lines
    }
}
