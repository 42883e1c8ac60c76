//! Recording, checkout and single edits. After each, the files follow the projection (hub §1.5).

use std::fmt;
use std::fs::{self, File};

use anyhow::{Context, Result, bail, ensure};
use client_cli::member::escape_control;
use clock::UnixTime;
use hub_core::{BlobId, Draft, Frontier, Kind, NodeId, OpId, Projection, ROOT};
use minca_record::version::Version;
use serde::Serialize;

use super::sync::REMOVED;
use super::{Repository, conflicts};
use crate::console::{Progress, count, short_id};
use crate::space::{BlobReader, check_writable};
use crate::worktree::{self, BlobSource, BoxError, ChangeKind, SkipReason, Target};

/// A change to one path, as shown to the user.
#[derive(Debug, Serialize)]
pub(crate) struct Change {
    kind: &'static str,
    path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    blob: Option<String>,
}

impl From<worktree::Change> for Change {
    fn from(change: worktree::Change) -> Change {
        let (kind, from) = match change.kind {
            ChangeKind::Added => ("added", None),
            ChangeKind::Modified => ("modified", None),
            ChangeKind::Deleted => ("deleted", None),
            ChangeKind::Renamed { from, .. } => ("moved", Some(from)),
        };
        Change {
            kind,
            path: change.path,
            from,
            blob: None,
        }
    }
}

impl From<hub_core::Change<'_>> for Change {
    fn from(change: hub_core::Change<'_>) -> Change {
        let (kind, entry, from) = match change {
            hub_core::Change::Added { entry, .. } => ("added", entry, None),
            hub_core::Change::Modified { entry, .. } => ("modified", entry, None),
            hub_core::Change::Removed { entry, .. } => ("deleted", entry, None),
            hub_core::Change::Moved { entry, from, .. } => ("moved", entry, Some(from)),
        };
        Change {
            kind,
            path: change.path().to_owned(),
            from: from.map(str::to_owned),
            blob: (entry.kind == Kind::File).then(|| entry.blob.to_string()),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<9}", self.kind)?;
        if let Some(from) = &self.from {
            write!(f, "{} -> ", escape_control(from))?;
        }
        f.write_str(&escape_control(&self.path))
    }
}

/// The result of recording the working directory.
#[derive(Default)]
pub(crate) struct Recording {
    pub(crate) changes: Vec<Change>,
    /// The new records.
    pub(super) records: Vec<Version>,
}

/// Nothing was recorded, because this path is changing, for example during an editor's save (hub
/// §1.6).
#[derive(Debug, thiserror::Error)]
#[error("nothing was recorded, because {0:?} is being saved or moved: try again in a few seconds")]
pub(super) struct Unstable(String);

/// A change that a command makes directly. Paths are relative to the root.
pub(crate) enum Edit {
    MakeDirectory(String),
    Touch(String),
    Move { from: String, to: String },
    Remove(String),
    Resolve(String),
}

impl Repository {
    /// Records the changes in the working directory.
    pub(crate) fn record(&mut self) -> Result<Recording> {
        self.resume_checkout()?;
        ensure!(!self.is_removed(), REMOVED);
        ensure!(
            !self.index.is_pinned(),
            "cannot record while pinned at {}: move any edited files aside, return to head with \
             `hub checkout`, and move them back",
            short_id(self.index.base())
        );
        let tree = self.base_tree()?;
        let worktree = self.login.location.worktree();
        let scan = worktree.scan(&self.index)?;
        let mut changes = scan.changes();
        if !changes.is_empty() {
            check_writable(&mut self.replica)?;
        }
        let mut batch = self.store.begin(&mut self.replica, tree.version())?;
        let mut draft = Draft::new(&tree, batch.provisional_id(), batch.counter_floor());
        let (mut progress, mut done) = (Progress::files("Recording"), 0);
        let mut recorded = scan.record(&mut draft, |file, _| {
            done += 1;
            progress.set(done, changes.len() as u64);
            Ok(self.store.add_blob(&mut self.replica, &mut batch, file)?)
        })?;
        let ops = draft.finish();
        drop((scan, tree, progress));
        for skipped in &recorded.skipped {
            if ops.is_empty() && skipped.reason == SkipReason::Unstable {
                self.replica.remove_unreferenced_files()?;
                return Err(Unstable(skipped.path.clone()).into());
            }
            if let SkipReason::Unreadable(_) | SkipReason::Unstable = skipped.reason {
                let warning = format!("did not record {:?}: {}", skipped.path, skipped.reason);
                self.login.console.warn(warning);
                changes.retain(|change| change.path != skipped.path);
            }
        }
        if ops.is_empty() {
            if recorded.index != self.index {
                worktree.save_index(&recorded.index)?;
                self.index = recorded.index;
            }
            return Ok(Recording::default());
        }
        let provisional = batch.provisional_id();
        let batch = self.store.seal(&mut self.replica, batch, ops)?;
        (recorded.index).replace_replica(provisional, batch.replica_id());
        worktree.prepare_index(&recorded.index)?;
        let records = (self.store).commit(&mut self.replica, batch, UnixTime::now())?;
        worktree.promote_index(&recorded.index)?;
        self.index = recorded.index;
        // The ops may have changed the suffixes of colliding names.
        self.apply(&self.target(), false)?;
        let changes = changes.into_iter().map(Change::from).collect();
        Ok(Recording { changes, records })
    }

    /// Makes the files show `version`, or head. Returns the number of files written or removed.
    pub(crate) fn checkout(&mut self, version: Option<Frontier>, force: bool) -> Result<usize> {
        let resumed = self.resume_checkout()?;
        self.check_base()?;
        // Head lacks a removed account's last changes.
        let follows_head = version.is_none() && !self.index.is_pinned();
        ensure!(!(follows_head && self.is_removed()), REMOVED);
        let (history, head, base) = (self.store.history(), self.store.head(), self.index.base());
        let version = version.unwrap_or_else(|| head.clone());
        let pinned = version != *head;
        let is_shrinking = !pinned && !self.index.is_pinned() && !history.includes(head, base)?;
        let previous = short_id(base);
        if is_shrinking {
            // Only a label keeps withdrawn changes readable when the caches are rebuilt.
            self.add_checkpoint("before changes were withdrawn")?;
        }
        let updated = self.apply(&Target { version, pinned }, force)?;
        if is_shrinking {
            self.login.console.warn(format!(
                "some changes were withdrawn (see `hub warnings`), so the files no longer show \
                 them. Read them with `hub ls {previous}` and `hub cat PATH --at {previous}`. \
                 `hub reid --rescue` restores those that this device made"
            ));
        }
        Ok(resumed + updated)
    }

    /// Records the working directory, so that `edit` cannot lose anything, and then the edit.
    pub(crate) fn edit(&mut self, edit: &Edit) -> Result<Vec<Change>> {
        let mut changes = self.record()?.changes;
        let tree = self.base_tree()?;
        let before = tree.projection();
        let batch = self.store.begin(&mut self.replica, tree.version())?;
        let mut draft = Draft::new(&tree, batch.provisional_id(), batch.counter_floor());
        let existing = |path: &str| match before.get(path) {
            Some(entry) => Ok(entry.node),
            None => bail!("{path:?} is not a tracked file or directory"),
        };
        let mut rename = None;
        match edit {
            Edit::Touch(path) if path.is_empty() || before.get(path).is_some() => {}
            Edit::Touch(path) => {
                let (parent, name) = self.free_place(&before, path)?;
                draft.create(parent, name, Kind::File)?;
            }
            Edit::MakeDirectory(path) => {
                let (parent, name) = self.free_place(&before, path)?;
                draft.create(parent, name, Kind::Directory)?;
            }
            Edit::Move { from, to } => {
                let node = existing(from)?;
                let to = match directory_at(&before, to) {
                    Some(_) if to.is_empty() => split(from).1.to_owned(),
                    Some(_) => format!("{to}/{}", split(from).1),
                    None => to.clone(),
                };
                let (parent, name) = self.free_place(&before, &to)?;
                draft.move_to(node, parent, name)?;
                rename = Some((from, to));
            }
            Edit::Remove(path) => draft.delete(existing(path)?)?,
            Edit::Resolve(path) => conflicts::settle(&tree, path, &mut draft)?,
        }
        let ops = draft.finish();
        let Some(counter) = ops.last().map(|op| op.id.counter) else {
            return Ok(changes);
        };
        let batch = self.store.seal(&mut self.replica, batch, ops)?;
        let version = OpId::new(counter, batch.replica_id()).into();
        (self.store).commit(&mut self.replica, batch, UnixTime::now())?;
        let after = self.tree(&version)?.projection();
        if let Some((from, to)) = rename.filter(|(from, _)| after.get(from).is_none()) {
            // Unlike the checkout, which takes over if this fails, it keeps modes and ignored files.
            let root = self.location().root();
            let _ = fs::rename(root.join(from), root.join(to));
        }
        let pinned = false;
        self.apply(&Target { version, pinned }, false)
            .context("the change was recorded, but not applied to the files")?;
        changes.extend(before.diff(&after).into_iter().map(Change::from));
        Ok(changes)
    }

    /// Returns the parent and the name for a new node at `path`.
    fn free_place<'a>(&self, paths: &Projection, path: &'a str) -> Result<(NodeId, &'a str)> {
        let (parent, name) = split(path);
        let node = directory_at(paths, parent);
        let node = node.with_context(|| format!("{parent:?} is not a tracked directory"))?;
        let on_disk = fs::symlink_metadata(self.location().root().join(path));
        ensure!(
            paths.get(path).is_none() && on_disk.is_err(),
            "{path:?} already exists"
        );
        if let Some(reason) = self.location().worktree().unusable(path) {
            bail!("cannot create {path:?}: {reason}");
        }
        Ok((node, name))
    }

    /// Returns the version that the files show.
    pub(super) fn target(&self) -> Target {
        Target {
            version: self.index.base().clone(),
            pinned: self.index.is_pinned(),
        }
    }

    /// Completes an interrupted checkout.
    pub(super) fn resume_checkout(&mut self) -> Result<usize> {
        let target = self.location().worktree().interrupted_checkout()?;
        target.map_or(Ok(0), |target| self.apply(&target, false))
    }

    fn apply(&mut self, target: &Target, force: bool) -> Result<usize> {
        let projection = self.tree(&target.version)?.projection();
        let mut blobs = Blobs {
            reader: self.store.reader(&mut self.replica),
            progress: Progress::files("Checking out"),
        };
        let worktree = self.login.location.worktree();
        let checkout = worktree.checkout(&self.index, target, &projection, force, &mut blobs)?;
        drop(blobs);
        let console = &self.login.console;
        for path in &checkout.set_aside {
            console.warn(format!("kept an unrecorded edit as {path:?}"));
        }
        let missing = checkout.index.unmaterialized().len();
        if missing > self.index.unmaterialized().len() {
            let paths = count(missing, "path");
            console.warn(format!("{paths} could not be written: see `hub status`"));
        }
        self.index = checkout.index;
        Ok(checkout.written + checkout.removed)
    }
}

struct Blobs<'a> {
    reader: BlobReader<'a>,
    progress: Progress,
}

impl BlobSource for Blobs<'_> {
    fn write_blob(&mut self, blob: BlobId, file: &mut File) -> Result<(), BoxError> {
        Ok(self.reader.read(&blob, file).map(drop)?)
    }

    fn progress(&mut self, done: usize, total: usize) {
        self.progress.set(done as u64, total as u64);
    }
}

pub(super) fn directory_at(paths: &Projection, path: &str) -> Option<NodeId> {
    let entry = paths.get(path).filter(|e| e.kind == Kind::Directory);
    entry.map(|e| e.node).or(path.is_empty().then_some(ROOT))
}

/// Splits a path into its parent, which is empty for the root, and its name.
pub(super) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}
