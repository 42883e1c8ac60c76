//! Checks out a version (hub §1.5). One list of [changes](Changes) says what the checkout does and
//! who caused it. The checkout then renames paths, writes and removes files, and writes symlinks.

mod apply;
mod links;
mod modes;
mod moves;
mod omissions;
mod permissions;
mod plan;
mod replaced;
mod set_aside;
mod times;

use std::collections::HashMap;
use std::fs::File;

use hub_core::{BlobId, NodeId, Projection};

use self::links::LinkPlan;
use self::modes::Modes;
use self::moves::RenamedTree;
pub use self::omissions::Omissions;
use self::plan::Plan;
#[cfg(test)]
pub(super) use self::plan::wanted_index;
use crate::file_time::FileTime;
use crate::worktree::changes::{Authorship, Changes};
use crate::worktree::directory::Cursor;
use crate::worktree::privacy::{Privacy, Relaxation};
use crate::worktree::root::INDEX;
use crate::worktree::{Error, Index, Reason, Target, Worktree, ancestors, probes};

/// How a checkout treats the unrecorded changes that it would overwrite or remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalChanges {
    /// The changed paths stay as they are on disk, and the index lists them as not updated
    /// (unmaterialized).
    Keep,
    /// Nothing changes, and the error is [`Error::UnrecordedChanges`].
    Refuse,
    /// All changes to tracked paths are discarded. New files are kept, but are renamed if the
    /// checkout needs their path.
    Discard,
}

/// Supplies file contents, and facts about their history, to a checkout.
pub trait BlobSource: Authorship {
    /// Writes a blob to `file` and verifies its hash. Never called for the empty blob.
    fn write_blob(&mut self, blob: BlobId, file: &mut File) -> Result<(), Reason>;

    /// Returns a blob that is the target of a symlink. Never called for the empty blob.
    fn read_target(&mut self, blob: BlobId) -> Result<Vec<u8>, Reason>;

    /// Returns the modification times for `files`, which the checkout creates at paths that had no
    /// file. A file that the result omits gets the current time.
    fn modification_times(&self, _files: Vec<(NodeId, BlobId)>) -> HashMap<NodeId, FileTime> {
        HashMap::new()
    }

    /// Returns, for each conflict sibling, the file whose other side it holds.
    fn sibling_originals(&self) -> HashMap<NodeId, NodeId> {
        HashMap::new()
    }

    /// Returns each node's changes of access since the base, or since the start, oldest first.
    fn access_changes(&self, _since_start: bool) -> HashMap<NodeId, Vec<AccessChange>> {
        HashMap::new()
    }
}

/// An author, or `None` for this account, and whether it has restricted a node to its owner.
pub type AccessChange = (Option<String>, bool);

/// The result of a checkout. Its warnings are [`Index::unmaterialized`],
/// [`Index::kept_directories`] and `set_aside`.
#[derive(Debug, Default)]
pub struct Checkout {
    /// The new index, already saved.
    pub index: Index,
    /// The number of files written.
    pub written: usize,
    /// The number of files removed.
    pub removed: usize,
    /// The number of files and directories renamed.
    pub moved: usize,
    /// The new paths of files that were renamed because they changed while they were being replaced
    /// or removed.
    pub set_aside: Vec<String>,
    /// The rules that this checkout has removed, and that stay in force.
    pub relaxations: Vec<Relaxation>,
}

impl Worktree {
    /// Saves a new index for a working tree in which `target` is checked out, without changing any
    /// file. `projection` lists the files of `target`. Files that differ from it then appear as
    /// modified. Missing files count as not yet written rather than deleted.
    ///
    /// `target` must be [`Self::last_target`] or the empty version. With any other version, an
    /// outdated file would appear modified, and recording it would revert newer work.
    pub fn rebuild_index(
        &self,
        target: &Target,
        projection: &Projection,
        omissions: &Omissions,
    ) -> Result<Index, Error> {
        let index =
            omissions.build_index(projection, |kept| plan::rebuild_index(self, target, kept))?;
        self.save_index(&index)?;
        if self.interrupted_checkout().is_err() {
            Privacy::load(self, &index)?.abandon_checkout(&index)?;
            self.unmark_checkout()?;
        }
        Ok(index)
    }

    /// Forgets an interrupted checkout. This is safe only if that checkout changed no path that
    /// `index` tracks.
    pub fn abandon_checkout(&self, index: &Index) -> Result<(), Error> {
        if self.interrupted_checkout()?.is_some() {
            self.flush()?;
            Privacy::load(self, index)?.abandon_checkout(index)?;
            self.unmark_checkout()?;
        }
        Ok(())
    }

    /// Creates the directory `path` and its parents, and stops at the first one that is obstructed.
    pub(crate) fn make_directories(&self, index: &Index, path: &str) -> Result<(), Error> {
        let rules = Privacy::load(self, index)?;
        let mut cursor = Cursor::guarded(self).map_err(Error::io("."))?;
        for directory in ancestors(path).collect::<Vec<_>>().into_iter().rev() {
            let is_ignored = || rules.ignores(directory, true);
            if cursor.make_directory(directory, None, is_ignored).is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Updates the files on disk to match `projection`, which must be the file tree of `target`,
    /// and saves the new index. The files that `omissions` contains are removed like deleted ones.
    ///
    /// Unrecorded changes at paths that the checkout does not touch are kept. When an interrupted
    /// checkout is resumed, changed files that are in its way are renamed. Ignored files
    /// and special files are never changed, but they move with their directory. A path that cannot
    /// be updated stays as it is, and is [unmaterialized](Index::unmaterialized) until a later
    /// checkout succeeds.
    pub fn checkout(
        &self,
        index: &Index,
        target: &Target,
        projection: &Projection,
        omissions: &Omissions,
        local_changes: LocalChanges,
        blobs: &mut impl BlobSource,
    ) -> Result<Checkout, Error> {
        let folding = probes::folding(self);
        let wanted = omissions.build_index(projection, |kept| {
            Ok(plan::wanted_index(self.root(), target, kept, folding))
        })?;
        self.update(
            index,
            &wanted,
            projection,
            local_changes,
            blobs,
            &mut || Ok(()),
        )
    }

    /// Changes the working tree from the state in `index` to the state in `wanted`. Tests simulate
    /// an interruption by returning an error from `between_steps`.
    pub(super) fn update(
        &self,
        index: &Index,
        wanted: &Index,
        projection: &Projection,
        local_changes: LocalChanges,
        blobs: &mut impl BlobSource,
        between_steps: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<Checkout, Error> {
        let interrupted = self.interrupted_checkout()?;
        let is_resumed = interrupted.is_some();
        if interrupted.is_some_and(|marker| marker.version != wanted.target.version) {
            return Err(Error::CheckoutInterrupted);
        }

        let mut rules = self.settle(Privacy::load(self, index)?, index)?;
        let earlier_rules = rules.kept_rules();
        let changes = Changes::new(index, wanted, projection, blobs);
        let mode = Mode {
            local_changes,
            is_resumed,
        };
        let mut unmoved = RenamedTree::none(index, projection);
        let mut links = LinkPlan::new(self, &mut rules, &mut unmoved, &changes, mode, blobs)?;
        if local_changes == LocalChanges::Refuse && !is_resumed {
            let unmoved = RenamedTree::none(index, projection);
            let refused = Plan::new(self, &rules, unmoved, &links.wanted, mode)?.refused();
            if !refused.is_empty() {
                return Err(Error::UnrecordedChanges(refused));
            }
        }

        let mut has_marker = is_resumed;
        let mut before_change = || {
            if !std::mem::replace(&mut has_marker, true) {
                between_steps()?;
                self.mark_checkout(&wanted.target)?;
            }
            between_steps()
        };
        let arrivals = rules.arrivals(&changes);
        rules.hold_departures(&changes)?;
        links.prepare(self, &mut unmoved, &mut before_change)?;
        let mut modes = Modes::new(self, &changes, blobs);
        let moved = unmoved.apply(
            self,
            &mut rules,
            &mut links,
            mode,
            &mut modes,
            &mut before_change,
        )?;
        let renames = moved.count;
        let plan = Plan::new(self, &rules, moved, &links.wanted, mode)?;
        let mut checkout = apply::apply(
            self,
            &mut rules,
            index,
            plan,
            modes,
            blobs,
            &mut before_change,
        )?;
        checkout.moved = renames;

        let seen = rules.state.seen.clone();
        // The links depend on the new rules, and an ignore file can itself be a link.
        rules.keep_lost_rules(&changes, &arrivals, &checkout.index);
        rules.hold_arrivals(&arrivals, &checkout.index, blobs);
        if links.finish(self, &mut rules, &mut checkout, &mut before_change)? {
            rules.keep_lost_rules(&changes, &arrivals, &checkout.index);
        }

        checkout.index.remember_modes(index);
        // The new index may need the room of the removed files.
        if self.is_disk_tight() {
            self.discard_replaced_files();
        }

        between_steps()?;
        // A resumed checkout must judge its arrivals by the ignore files from before it.
        let seen = std::mem::replace(&mut rules.state.seen, seen);
        rules.save()?;
        rules.state.seen = seen;
        if checkout.index != *index || !self.state_path(INDEX).exists() {
            self.save_index(&checkout.index)?;
        } else if is_resumed {
            self.save_base(index)?;
        }
        between_steps()?;
        self.prune_restrictions(&checkout.index)?;
        self.unmark_checkout()?;

        let rules = self.settle(rules, &checkout.index)?;
        if checkout.written + checkout.removed > 0 {
            let recovered = self.recover_late_writes(&checkout.index)?;
            checkout.set_aside.extend(recovered);
        }
        checkout.relaxations.extend(rules.lost_rules());
        checkout
            .relaxations
            .retain(|rule| !earlier_rules.contains(rule.name()));
        Ok(checkout)
    }
}

/// How a checkout runs.
#[derive(Clone, Copy)]
struct Mode {
    local_changes: LocalChanges,
    /// Whether it continues an interrupted checkout.
    is_resumed: bool,
}
