//! Resolves symlinks among the tracked paths on disk, and writes those that stay among them.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use hub_core::BlobId;
use rustix::fs::{AtFlags, renameat, symlinkat, unlinkat};
use rustix::io::Errno;

use super::{LinkPlan, links_of};
use crate::worktree::directory::Cursor;
use crate::worktree::index::{Entry, Form};
use crate::worktree::names::{COPY_NAME, ancestors, fold_case, is_at_or_below, join, split};
use crate::worktree::privacy::{
    MAX_FOLLOWED, Privacy, Relative, WantedLink, has_rules, is_ignore_file,
};
use crate::worktree::{Checkout, Error, Index, Reason, Worktree};

pub(super) struct LinkWriter<'a> {
    worktree: &'a Worktree,
    cursor: Cursor,
    /// The files and directories on disk. `outcome` has the links.
    index: &'a Index,
    /// The paths that the earlier phases could not update.
    outdated: HashMap<&'a str, Reason>,
    /// The wanted links that have yet to be judged.
    pending: HashSet<&'a str>,
    outcome: Outcome,
}

/// The links on disk, and what has happened to them.
#[derive(Default)]
pub(super) struct Outcome {
    links: BTreeMap<String, Entry>,
    refused: Vec<(String, Reason)>,
    written: Vec<String>,
    removed: Vec<String>,
}

/// Why a target does not resolve.
enum Unresolved {
    Refused(Reason),
    /// The link at this path must be judged first.
    Awaits(String),
}

impl Outcome {
    pub(super) fn has_changed_rules(&self) -> bool {
        let mut changed = self.written.iter().chain(&self.removed);
        changed.any(|path| is_ignore_file(&fold_case(path)))
    }

    pub(super) fn add_to(self, checkout: &mut Checkout) {
        let index = &mut checkout.index;
        index.entries.retain(|entry| !entry.is_link());
        index.entries.extend(self.links.into_values());
        index.entries.sort_by(|a, b| a.path.cmp(&b.path));
        index.unmaterialized.extend(self.refused);
        index.unmaterialized.sort_by(|a, b| a.0.cmp(&b.0));
        index.unmaterialized.dedup_by(|a, b| a.0 == b.0);
        checkout.written += self.written.len();
        checkout.removed += self.removed.len();
    }
}

impl<'a> LinkWriter<'a> {
    pub(super) fn new(worktree: &'a Worktree, index: &'a Index) -> Result<Self, Error> {
        let links = links_of(index).map(|entry| (entry.path.clone(), entry.clone()));
        Ok(LinkWriter {
            worktree,
            cursor: Cursor::guarded(worktree).map_err(Error::io("."))?,
            index,
            outdated: index.unmaterialized().collect(),
            pending: HashSet::new(),
            outcome: Outcome {
                links: links.collect(),
                ..Outcome::default()
            },
        })
    }

    /// Returns the target of the link that is on disk at `path`.
    pub(super) fn read(&mut self, path: &str) -> Option<Vec<u8>> {
        Some(self.cursor.read_link(path).ok()?.0)
    }

    /// Whether a link at `path` with `target` leads to a tracked path, and only through such paths.
    pub(super) fn resolves(&mut self, rules: &Privacy<'_>, path: &str, target: &[u8]) -> bool {
        self.judge(rules, path, target).is_ok()
    }

    fn judge(&mut self, rules: &Privacy<'_>, path: &str, target: &[u8]) -> Result<(), Unresolved> {
        let destination = self.resolve(rules, path, target, &mut 0)?;
        // A directory above the link would open up its ignored files, and the top one `.hub`.
        if is_at_or_below(path, &destination) {
            return Err(Unresolved::Refused(Reason::UnsafeLink));
        }
        Ok(())
    }

    fn resolve(
        &mut self,
        rules: &Privacy<'_>,
        path: &str,
        target: &[u8],
        followed: &mut usize,
    ) -> Result<String, Unresolved> {
        const UNSAFE: Unresolved = Unresolved::Refused(Reason::UnsafeLink);
        *followed += 1;
        let relative = Relative::parse(target)
            .filter(|_| *followed <= MAX_FOLLOWED)
            .ok_or(UNSAFE)?;
        let mut at = relative.start(path).ok_or(UNSAFE)?.to_owned();
        for name in &relative.names {
            at = join(&at, name);
            if self.pending.contains(&*at) {
                return Err(Unresolved::Awaits(at));
            }
            let is_tracked_link = self.outcome.links.contains_key(&at);
            let is_tracked = is_tracked_link
                || self
                    .index
                    .entry_at(&at)
                    .is_some_and(|entry| !entry.is_link());
            if !is_tracked && self.outdated.get(&*at) == Some(&Reason::NotDownloaded) {
                return Err(Unresolved::Refused(Reason::NotDownloaded));
            }
            // A held path is tracked, but has this device's private content.
            if !is_tracked || rules.is_held(&at) {
                return Err(UNSAFE);
            }
            if let Some(target) = self.read(&at) {
                if !is_tracked_link {
                    return Err(UNSAFE);
                }
                at = self.resolve(rules, &at, &target, followed)?;
            }
        }
        Ok(at)
    }

    /// Judges each link of `plan`, after those that it leads through.
    pub(super) fn run(
        mut self,
        plan: &'a LinkPlan,
        rules: &Privacy<'_>,
        before_change: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<Outcome, Error> {
        let paths = plan.links.keys().map(String::as_str);
        self.pending = paths
            .filter(|path| !self.outdated.contains_key(path))
            .collect();
        for first in plan.links.values() {
            // A link stops being pending when it enters the stack, so a cycle ends.
            if !self.pending.remove(&*first.entry.path) {
                continue;
            }
            let mut stack = vec![first];
            while let Some(&link) = stack.last() {
                let path = &link.entry.path;
                let target = link
                    .target
                    .as_deref()
                    .map_err(|&reason| Unresolved::Refused(reason));
                let verdict = match target
                    .and_then(|target| self.judge(rules, path, target).map(|()| target))
                {
                    Ok(target) => Ok(target),
                    Err(Unresolved::Refused(reason)) => Err(reason),
                    Err(Unresolved::Awaits(other)) => {
                        self.pending.remove(&*other);
                        stack.extend(plan.links.get(&other));
                        continue;
                    }
                };
                stack.pop();
                if let Err(reason) = self.update(plan, rules, link, verdict, before_change)? {
                    self.outcome.refused.push((path.clone(), reason));
                }
            }
        }
        self.remove_stray_links(rules, before_change)?;

        let changed = self.outcome.written.iter().chain(&self.outcome.removed);
        let changed: Vec<&str> = changed.map(String::as_str).collect();
        if !changed.is_empty() {
            self.cursor.flush(&changed).map_err(Error::io("."))?;
        }
        Ok(self.outcome)
    }

    /// Brings one link up to date. `verdict` is its target, if that may be written.
    fn update(
        &mut self,
        plan: &LinkPlan,
        rules: &Privacy<'_>,
        link: &WantedLink,
        verdict: Result<&[u8], Reason>,
        before_change: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<Result<(), Reason>, Error> {
        let wanted = &link.entry;
        let path = wanted.path.as_str();
        let tracked = self.outcome.links.get(path).map(|entry| entry.blob);
        if tracked == Some(wanted.blob) {
            return Ok(Ok(()));
        }
        let on_disk = self.read(path).map(|target| BlobId::of(&target));
        if on_disk == wanted.blob {
            let is_written = plan.is_resumed && !plan.own.contains(&wanted.node);
            self.track(
                wanted,
                if is_written {
                    Form::WrittenLink
                } else {
                    Form::OwnLink
                },
            );
            return Ok(Ok(()));
        }

        let is_replacement = tracked.is_some() && on_disk.is_some();
        let permitted = match tracked {
            Some(blob) if blob != on_disk && (is_replacement || !plan.is_resumed) => {
                Err(Reason::Unrecorded)
            }
            _ if plan.immovable.contains(&wanted.node) => Err(Reason::OwnLink),
            _ if is_replacement && !plan.replaceable.contains(&wanted.node) => Err(Reason::OwnLink),
            _ if is_replacement => Ok(()),
            _ => self.check_place(rules, path),
        };
        let target = match verdict.and_then(|target| permitted.map(|()| target)) {
            Ok(target) => target,
            Err(reason) => return Ok(Err(reason)),
        };

        before_change()?;
        Ok(match self.write(path, target, is_replacement) {
            Ok(()) => {
                self.track(wanted, Form::WrittenLink);
                self.outcome.written.push(path.to_owned());
                Ok(())
            }
            Err(error) => Err(self.explain(path, error)),
        })
    }

    /// Writes a link without judging its target.
    pub(super) fn write_requested(
        &mut self,
        rules: &Privacy<'_>,
        path: &str,
        target: &[u8],
    ) -> Result<(), Reason> {
        let on_disk = self.read(path).map(|target| BlobId::of(&target));
        let tracked = self.outcome.links.get(path);
        let is_replacement = tracked.is_some_and(|entry| entry.blob == on_disk);
        if !is_replacement {
            self.check_place(rules, path)?;
        }
        let written = self.write(path, target, is_replacement);
        written.map_err(|error| self.explain(path, error))?;
        Ok(self.cursor.flush(&[path])?)
    }

    fn explain(&mut self, path: &str, error: Errno) -> Reason {
        match error {
            Errno::PERM | Errno::NOSYS | Errno::NOTSUP => Reason::LinksUnsupported,
            _ => self.cursor.explain(path, error.into()),
        }
    }

    /// Fails unless a new link may appear at `path`.
    fn check_place(&mut self, rules: &Privacy<'_>, path: &str) -> Result<(), Reason> {
        for parent in ancestors(split(path).0) {
            let directory = self
                .index
                .entry_at(parent)
                .filter(|entry| entry.is_directory());
            let Some((directory, stat)) = directory.zip(self.cursor.directory_stat(parent)) else {
                return Err(self
                    .outdated
                    .get(parent)
                    .copied()
                    .unwrap_or(Reason::Unrecorded));
            };
            if self
                .index
                .is_mount_changed(self.worktree.root(), directory, parent, &stat)
            {
                return Err(Reason::MountChanged);
            }
        }
        if has_rules(&fold_case(split(path).1)) {
            // hub would not read its rules, and would hold back every new file.
            Err(Reason::ReservedName)
        } else if rules.ignores_link(path) {
            // What the user writes to a private path would reach a tracked one.
            Err(Reason::IgnoredLink)
        } else if self.cursor.file_type(path)?.is_some() {
            Err(Reason::Obstructed)
        } else {
            Ok(())
        }
    }

    fn write(&mut self, path: &str, target: &[u8], is_replacement: bool) -> Result<(), Errno> {
        let target = OsStr::from_bytes(target);
        if is_replacement {
            let (parent, name) = self.cursor.parent(path)?;
            unlinkat(parent, COPY_NAME, AtFlags::empty()).ok();
            symlinkat(target, parent, COPY_NAME)?;
            return renameat(parent, COPY_NAME, parent, name);
        }
        self.cursor.check_new(path)?;
        let (parent, name) = self.cursor.parent(path)?;
        symlinkat(target, parent, name)?;
        self.cursor.note_created(path);
        Ok(())
    }

    fn track(&mut self, wanted: &Entry, form: Form) {
        let stat = self.cursor.read_link(&wanted.path).map(|(_, stat)| stat);
        let entry = Entry {
            form,
            stat: stat.unwrap_or_default().untrusted(),
            ..wanted.clone()
        };
        self.outcome.links.insert(entry.path.clone(), entry);
    }

    /// Removes the links that a checkout has written, and that no longer lead to a tracked path.
    fn remove_stray_links(
        &mut self,
        rules: &Privacy<'_>,
        before_change: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let links = self.outcome.links.values();
        let written: Vec<Entry> = links
            .filter(|entry| entry.form == Form::WrittenLink)
            .cloned()
            .collect();
        for Entry { path, blob, .. } in written {
            let target = self
                .read(&path)
                .filter(|target| Some(BlobId::of(target)) == blob);
            if target.is_none_or(|target| self.resolves(rules, &path, &target)) {
                continue;
            }
            before_change()?;
            let removed = self
                .cursor
                .parent(&path)
                .and_then(|(parent, name)| unlinkat(parent, name, AtFlags::empty()));
            if removed.is_ok() {
                self.cursor.forget(&path);
                self.outcome.links.remove(&path);
                self.outcome.removed.push(path.clone());
            }
            self.outcome.refused.push((
                path,
                removed.map_or_else(Reason::from, |()| Reason::UnsafeLink),
            ));
        }
        Ok(())
    }
}
