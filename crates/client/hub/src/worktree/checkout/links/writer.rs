//! Resolves symlinks among the tracked paths on disk, and writes and removes them.

use std::collections::{BTreeMap, HashMap};

use hub_core::BlobId;
use rustix::fs::{AtFlags, renameat, symlinkat, unlinkat};
use rustix::io::Errno;

use super::links_of;
use crate::worktree::directory::Cursor;
use crate::worktree::index::{Entry, Form};
use crate::worktree::names::{COPY_NAME, ancestors, fold_case, is_at_or_below, join, split};
use crate::worktree::privacy::{MAX_FOLLOWED, Privacy, has_rules, parse_target};
use crate::worktree::{Error, Index, Reason, Worktree};

pub(super) struct LinkWriter<'a> {
    worktree: &'a Worktree,
    cursor: Cursor,
    /// The files and directories on disk.
    index: &'a Index,
    /// The tracked links on disk.
    links: BTreeMap<String, Entry>,
    /// The paths that the earlier phases could not update.
    pub(super) outdated: HashMap<&'a str, Reason>,
    /// The paths of the links that have been written or removed.
    pub(super) changed: Vec<String>,
}

impl<'a> LinkWriter<'a> {
    pub(super) fn new(worktree: &'a Worktree, index: &'a Index) -> Result<Self, Error> {
        let links = links_of(index).map(|entry| (entry.path.clone(), entry.clone()));
        Ok(LinkWriter {
            worktree,
            cursor: Cursor::guarded(worktree).map_err(Error::io("."))?,
            index,
            links: links.collect(),
            outdated: index.unmaterialized().collect(),
            changed: Vec::new(),
        })
    }

    /// Returns the target of the link that is on disk at `path`.
    pub(super) fn read(&mut self, path: &str) -> Option<Vec<u8>> {
        Some(self.cursor.read_link(path).ok()?.0)
    }

    pub(super) fn present_target(&mut self, path: &str) -> Option<BlobId> {
        Some(BlobId::of(&self.read(path)?))
    }

    pub(super) fn tracked_target(&self, path: &str) -> Option<BlobId> {
        self.links.get(path)?.blob
    }

    pub(super) fn is_tracked(&self, path: &str) -> bool {
        let entry = self.index.entry_at(path);
        self.links.contains_key(path) || entry.is_some_and(|entry| !entry.is_link())
    }

    /// Fails unless a link at `path` with `target` leads to a tracked path, and only through such
    /// paths.
    pub(super) fn judge(
        &mut self,
        rules: &Privacy<'_>,
        path: &str,
        target: &[u8],
    ) -> Result<(), Reason> {
        // A directory above the link would open up its ignored files, and the top one `.hub`.
        if is_at_or_below(path, &self.resolve(rules, path, target, &mut 0)?) {
            return Err(Reason::UnsafeLink);
        }
        Ok(())
    }

    fn resolve(
        &mut self,
        rules: &Privacy<'_>,
        path: &str,
        target: &[u8],
        followed: &mut usize,
    ) -> Result<String, Reason> {
        *followed += 1;
        let parsed = parse_target(path, target).filter(|_| *followed <= MAX_FOLLOWED);
        let (start, names) = parsed.ok_or(Reason::UnsafeLink)?;
        let mut at = start.to_owned();
        for name in names {
            at = join(&at, name);
            if !self.is_tracked(&at) && self.outdated.get(&*at) == Some(&Reason::NotDownloaded) {
                return Err(Reason::NotDownloaded);
            }
            // A held path is tracked, but has this device's private content.
            if !self.is_tracked(&at) || rules.is_held(&at) {
                return Err(Reason::UnsafeLink);
            }
            if let Some(target) = self.read(&at) {
                self.links.get(&at).ok_or(Reason::UnsafeLink)?;
                at = self.resolve(rules, &at, &target, followed)?;
            }
        }
        Ok(at)
    }

    /// Returns the links that a checkout has written, and that no longer lead to a tracked path.
    pub(super) fn stray_links(&mut self, rules: &Privacy<'_>) -> Vec<String> {
        let mut links = self.links.clone();
        links.retain(|path, link| {
            let target = self.read(path).filter(|_| link.form == Form::WrittenLink);
            let target = target.filter(|target| link.blob == Some(BlobId::of(target)));
            target.is_some_and(|target| self.judge(rules, path, &target).is_err())
        });
        links.into_keys().collect()
    }

    /// Fails unless a new link may appear at `path`.
    pub(super) fn check_place(&mut self, rules: &Privacy<'_>, path: &str) -> Result<(), Reason> {
        let index = self.index;
        for parent in ancestors(split(path).0) {
            let directory = index.entry_at(parent).filter(|entry| entry.is_directory());
            let Some((directory, stat)) = directory.zip(self.cursor.directory_stat(parent)) else {
                return Err(*self.outdated.get(parent).unwrap_or(&Reason::Unrecorded));
            };
            if index.is_mount_changed(self.worktree.root(), directory, parent, &stat) {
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

    fn has_intact_link(&mut self, path: &str) -> bool {
        let tracked = self.tracked_target(path);
        tracked.is_some() && tracked == self.present_target(path)
    }

    /// Writes a link without judging it. It replaces only a tracked link that is unchanged.
    pub(super) fn write(&mut self, path: &str, target: &[u8]) -> Result<(), Reason> {
        self.place(path, target).map_err(|error| match error {
            Errno::PERM | Errno::NOSYS | Errno::NOTSUP => Reason::LinksUnsupported,
            _ => self.cursor.explain(path, error.into()),
        })?;
        self.cursor.note_created(path);
        self.changed.push(path.to_owned());
        Ok(())
    }

    fn place(&mut self, path: &str, target: &[u8]) -> Result<(), Errno> {
        if self.has_intact_link(path) {
            let (parent, name) = self.cursor.parent(path)?;
            unlinkat(parent, COPY_NAME, AtFlags::empty()).ok();
            symlinkat(target, parent, COPY_NAME)?;
            return renameat(parent, COPY_NAME, parent, name);
        }
        self.cursor.check_new(path)?;
        let (parent, name) = self.cursor.parent(path)?;
        symlinkat(target, parent, name)
    }

    pub(super) fn remove(&mut self, path: &str) -> Result<(), Reason> {
        self.cursor.unlink(path, AtFlags::empty())?;
        self.cursor.forget(path);
        self.links.remove(path);
        self.changed.push(path.to_owned());
        Ok(())
    }

    pub(super) fn track(&mut self, wanted: &Entry, form: Form) {
        let stat = self.cursor.read_link(&wanted.path).map(|(_, stat)| stat);
        let entry = Entry {
            form,
            stat: stat.unwrap_or_default().untrusted(),
            ..wanted.clone()
        };
        self.links.insert(entry.path.clone(), entry);
    }

    /// Makes the changes durable. Returns the tracked links, and the changed paths.
    pub(super) fn finish(mut self) -> Result<(BTreeMap<String, Entry>, Vec<String>), Error> {
        if !self.changed.is_empty() {
            let paths: Vec<&str> = self.changed.iter().map(String::as_str).collect();
            self.cursor.flush(&paths).map_err(Error::io("."))?;
        }
        Ok((self.links, self.changed))
    }
}

impl Worktree {
    /// Writes a link that the user has asked for, wherever it leads. It may replace the link that
    /// `index` has at `path`. The next checkout takes it for the user's own.
    pub fn write_own_link(
        &self,
        index: &Index,
        path: &str,
        target: &[u8],
    ) -> Result<Result<(), Reason>, Error> {
        let mut rules = Privacy::load(self, index)?;
        rules.discover(ancestors(split(path).0));
        let mut disk = LinkWriter::new(self, index)?;
        if !disk.has_intact_link(path)
            && let Err(reason) = disk.check_place(&rules, path)
        {
            return Ok(Err(reason));
        }
        let written = disk.write(path, target);
        disk.finish().map(|_| written)
    }
}
