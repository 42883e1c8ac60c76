//! Checks out versions of the folder. Afterwards, the files match the *projection* of the
//! checked-out version, which is its mapping from paths to contents (hub §1.5).

use std::cell::OnceCell;
use std::collections::HashSet;

use anyhow::{Context, Result, ensure};
use hub_core::{BlobId, Frontier, Projection, Tree};

use super::blobs::{Blobs, Cause};
use super::changes::Change;
use super::disk::DiskSpace;
use super::exclusions::Exclusions;
use super::files::list_files;
use super::labels::add_checkpoint;
use super::open::Repository;
use super::set_aside::{keep_displaced_files, keep_omitted_files};
use super::standing::REMOVED;
use super::switch::has_unfinished_prune;
use crate::space::{PackForecast, check_writable};
use crate::text::short_id;
use crate::worktree::{LocalChanges, Omissions, Target, split};

impl Repository {
    /// Updates the files on disk to `version`, or to the folder's latest version if `version` is
    /// `None`. A file whose content is not downloaded is not updated. Returns the number of files
    /// written, moved or removed.
    pub(crate) fn checkout(
        &mut self,
        version: Option<Frontier>,
        local_changes: LocalChanges,
    ) -> Result<usize> {
        let resumed = self.resume_checkout()?;
        self.check_base()?;
        // If the account was removed from the space, the latest version (head) lacks the account's
        // last changes. A checkout of head would undo those changes on disk.
        let follows_head = version.is_none() && !self.index.is_pinned();
        ensure!(!(follows_head && self.is_removed()), REMOVED);

        let history = self.store.history();
        let head = self.store.head();
        let base = self.index.base();
        let version = version.unwrap_or_else(|| head.clone());
        let pinned = version != *head;
        let is_shrinking = !pinned && !self.index.is_pinned() && !history.includes(head, base)?;
        let previous = short_id(base);

        if is_shrinking {
            // The checkout will remove withdrawn changes from the files. Add a checkpoint of the
            // current version first, because withdrawn changes survive a rebuild of the caches only
            // if a checkpoint or ref refers to them.
            add_checkpoint(self, "before changes were withdrawn")?;
        }

        let updated = self.apply(&Target { version, pinned }, local_changes)?;
        if is_shrinking {
            self.login.notices.warn(format!(
                "some changes were withdrawn (see `hub warnings`), so the files no longer show \
                 them. Read them with `hub ls {previous}` and `hub cat PATH --at {previous}`. \
                 `hub reid --rescue` restores those that this device made"
            ));
        }
        Ok(resumed + updated)
    }

    /// Checks out a version that a command has just written, and returns its changes from `before`.
    pub(crate) fn show(&mut self, version: Frontier, before: &Projection) -> Result<Vec<Change>> {
        let after = self.tree(&version)?.projection();
        let target = Target {
            version,
            pinned: false,
        };
        self.apply_for(&target, LocalChanges::Keep, Cause::Command)
            .context("the change was recorded, but not applied to the files")?;
        let describe = |change: hub_core::Change<'_>| {
            // An untracked node has no path in `after`, so the change is a removal.
            if after.is_untracked(change.entry.node) {
                return Change::new("untracked", change.path.to_owned());
            }
            Change::from(change)
        };
        Ok(before.diff(&after).into_iter().map(describe).collect())
    }

    /// Completes an interrupted adoption or checkout. Returns the number of files written, moved or
    /// removed.
    pub(crate) fn resume_checkout(&mut self) -> Result<usize> {
        self.finish_adoption()?;
        let target = self.location().worktree().interrupted_checkout()?;
        target.map_or(Ok(0), |target| self.apply(&target, LocalChanges::Keep))
    }

    /// Updates the files on disk to `target`, and returns the number of files written, moved or
    /// removed. New files get their recorded times only if the working directory follows head, as
    /// it does in a sync.
    pub(crate) fn apply(&mut self, target: &Target, local_changes: LocalChanges) -> Result<usize> {
        // `hub checkout` never passes `Keep`, but resuming an interrupted checkout does.
        let follows_head =
            local_changes == LocalChanges::Keep && !target.pinned && !self.index.is_pinned();
        let cause = if follows_head {
            Cause::Sync
        } else {
            Cause::Checkout
        };
        self.apply_for(target, local_changes, cause)
    }

    pub(super) fn apply_for(
        &mut self,
        target: &Target,
        local_changes: LocalChanges,
        cause: Cause,
    ) -> Result<usize> {
        let tree = self.tree(&target.version)?;
        let mut exclusions = Exclusions::load(self.location())?;
        if exclusions.resolve(&tree) {
            exclusions.save(self.location())?;
        }

        let omissions = match local_changes {
            LocalChanges::Discard => self.excluded(&tree)?,
            _ => self.omissions(&tree)?,
        };
        self.set_old_files_aside(&tree, &omissions)?;
        self.hold_back_excluded_files(&exclusions, &tree)?;
        let leaving = self.omitted_files(&tree, &omissions);
        keep_omitted_files(self, &leaving)?;

        let updated = self.update_files(target, &omissions, local_changes, cause)?;

        let paths = leaving.iter().map(|(path, _)| path);
        let removed: Vec<&String> = paths
            .filter(|path| self.index.node_at(path).is_none())
            .collect();
        if !removed.is_empty() {
            self.login.notices.notify(&format!(
                "Removed from this device, because they are now in a directory that it leaves out: {}",
                list_files(&removed)
            ));
        }
        Ok(updated)
    }

    /// Returns the paths and contents of the files that `exclusions` would remove from the disk.
    pub(crate) fn files_leaving(
        &mut self,
        exclusions: &Exclusions,
    ) -> Result<Vec<(String, BlobId)>> {
        let tree = self.base_tree()?;
        Ok(self.omitted_files(&tree, &exclusions.locate(&tree)))
    }

    /// Applies new exclusions. The caller must have found another copy of each
    /// [leaving file](Self::files_leaving).
    pub(crate) fn remove_excluded_files(&mut self) -> Result<()> {
        let tree = self.base_tree()?;
        let omissions = self.omissions(&tree)?;
        self.update_files(&self.target(), &omissions, LocalChanges::Keep, Cause::Sync)?;
        Ok(())
    }

    fn omitted_files(&self, tree: &Tree, omissions: &Omissions) -> Vec<(String, BlobId)> {
        if omissions.is_empty() {
            return Vec::new();
        }
        let files = self.index.tracked_files();
        files
            .filter(|(_, node, _)| {
                tree.path(*node)
                    .is_some_and(|path| omissions.contains(&path))
            })
            .map(|(path, _, blob)| (path.to_owned(), blob))
            .collect()
    }

    fn update_files(
        &mut self,
        target: &Target,
        omissions: &Omissions,
        local_changes: LocalChanges,
        cause: Cause,
    ) -> Result<usize> {
        let tree = self.tree(&target.version)?;
        let projection = tree.projection();
        if has_unfinished_prune(&self.login) {
            keep_displaced_files(&self.login, &self.index, &projection)?;
        }

        self.hold_back_missed_files(&tree, &projection)?;

        let follows_head = local_changes == LocalChanges::Keep && !target.pinned;
        let files = self.index.files();
        let mut unmerged: HashSet<_> = files
            .filter(|&(node, blob)| follows_head && tree.awaits_merge(node, blob))
            .filter_map(|(node, _)| Some(tree.node(node)?.blob))
            .collect();
        if !unmerged.is_empty() && check_writable(&mut self.replica).is_err() {
            unmerged.clear();
        }

        let mut blobs = Blobs {
            unmerged,
            base: self.index.base(),
            tree: &tree,
            is_pinned: target.pinned,
            account: self.login.account(),
            foreign_nodes: OnceCell::new(),
            ledger: OnceCell::new(),
            last_writes: OnceCell::new(),
            space: DiskSpace::measure(&self.login.disks(), &self.index),
            forecast: PackForecast::default(),
            store: &self.store,
            cause,
            reader: self.store.reader(&mut self.replica),
        };
        let worktree = self.login.location.worktree();
        let checkout = worktree.checkout(
            &self.index,
            target,
            &projection,
            omissions,
            local_changes,
            &mut blobs,
        )?;
        drop(blobs);

        let notices = &self.login.notices;
        for path in &checkout.set_aside {
            notices.warn(format!("kept an unrecorded edit as {path:?}"));
        }
        match checkout.relaxations.as_slice() {
            [] => {}
            [relaxation] => notices.warn(relaxation),
            _ => notices.warn(
                "another account has removed ignore rules, which stay in force on this device: see `hub status`",
            ),
        }

        let kept = checkout.index.kept_directories();
        let known = self.index.kept_directories();
        for path in kept.iter().filter(|path| !known.contains(path)) {
            if !kept.iter().any(|other| other == split(path).0) {
                notices.warn(format!("kept the deleted directory {path:?}, because it has files that hub does not sync"));
            }
        }

        self.index = checkout.index;
        Ok(checkout.written + checkout.moved + checkout.removed)
    }

    /// Sets the recorded modification times of the files that were created before those times
    /// arrived.
    pub(crate) fn correct_times(&self) {
        let files = self.index.files_with_estimated_times();
        let times = self.store.file_times(&self.replica, files);
        let worktree = self.location().worktree();
        worktree.correct_times(&self.index, &times);
    }

    /// Returns whether every file on disk has been updated to the folder's latest version or, if
    /// the working directory is pinned to another version, to that version.
    pub(crate) fn is_checked_out(&self) -> bool {
        (self.index.is_pinned() || self.index.base() == self.store.head())
            && self.index.outdated().next().is_none()
    }
}
