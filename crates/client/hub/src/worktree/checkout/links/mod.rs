//! Symlinks in a checkout (hub §1.5). No member can make this device create a link to anything but
//! a tracked path.
//!
//! The other phases only move and delete links. The [last phase](LinkPlan::finish) writes them,
//! because only then is it known which of the folder's paths this disk really has. It also judges
//! again each link that an earlier checkout wrote.

mod writer;

use std::collections::{BTreeMap, HashMap, HashSet};

use hub_core::{BlobId, NodeId};

use self::writer::LinkWriter;
use super::moves::RenamedTree;
use super::{BlobSource, Checkout, LocalChanges, Mode};
use crate::worktree::changes::{Cause, Changes};
use crate::worktree::index::{Entry, Form};
use crate::worktree::names::{ancestors, fold_case, relocate, split};
use crate::worktree::privacy::{
    LinkGuard, MAX_FOLLOWED, Privacy, destination, is_ignore_file, stays_in_untracked,
};
use crate::worktree::{Error, Index, Reason, Worktree};

/// What a checkout does with symlinks.
pub(super) struct LinkPlan<'a> {
    /// The goal of the other phases. It has only the links that are on disk and stay there, with
    /// their present targets.
    pub(super) wanted: Index,
    pub(super) guard: LinkGuard<'a>,
    changes: &'a Changes<'a>,
    mode: Mode,
    /// The targets of the wanted links.
    targets: HashMap<NodeId, Result<Vec<u8>, Reason>>,
    /// The links to remove before anything moves, because a move can change where they lead.
    leaving: Vec<&'a str>,
    /// The links that may get another target, because hub could write the present one again.
    replaceable: HashSet<NodeId>,
}

impl<'a> LinkPlan<'a> {
    /// Plans the links for `changes` without changing the disk, and notes in `tree` what the next
    /// phases must leave alone.
    pub(super) fn new(
        worktree: &Worktree,
        rules: &mut Privacy<'_>,
        tree: &mut RenamedTree,
        changes: &'a Changes<'a>,
        mode: Mode,
        blobs: &mut impl BlobSource,
    ) -> Result<Self, Error> {
        let root = worktree.root().canonicalize().map_err(Error::io("."))?;
        let mut plan = LinkPlan {
            wanted: changes.wanted.clone(),
            guard: LinkGuard::new(root, changes, mode.is_resumed),
            changes,
            mode,
            targets: HashMap::new(),
            leaving: Vec::new(),
            replaceable: HashSet::new(),
        };
        let parents = links_of(changes.wanted).flat_map(|link| ancestors(split(&link.path).0));
        rules.discover(parents.filter(|path| tree.index.find_directory(path).is_some()));

        let mut disk = LinkWriter::new(worktree, &tree.index)?;
        let mut present = Vec::new();
        let mut known = HashMap::from([(BlobId::EMPTY, Vec::new())]);
        for entry in links_of(changes.old).filter(|link| tree.index.node_at(&link.path).is_some()) {
            let target = disk.read(&entry.path);
            known.extend(target.clone().map(|target| (BlobId::of(&target), target)));
            let is_safe = |target: &Vec<u8>| disk.judge(rules, &entry.path, target).is_ok();
            present.push((entry, target.as_ref().is_some_and(is_safe), target));
        }
        for entry in links_of(changes.wanted) {
            let blob = entry.blob.unwrap_or(BlobId::EMPTY);
            let target = known
                .get(&blob)
                .cloned()
                .map_or_else(|| blobs.read_target(blob), Ok);
            plan.targets.insert(entry.node, target);
        }

        plan.wanted.entries.retain(|entry| !entry.is_link());
        let mut forgotten = HashSet::new();
        for (entry, is_safe, target) in present {
            if plan.is_forgotten(&tree.index, entry, target.as_deref()) {
                forgotten.insert(entry.node);
            } else if let Some(target) = target {
                plan.visit(rules, tree, entry, is_safe, BlobId::of(&target));
            } else {
                // An interrupted checkout may have carried the link away with its directory.
                plan.pin(rules, tree, entry, false);
                plan.keep(entry, entry.blob);
            }
        }
        plan.wanted.sort();
        tree.index
            .entries
            .retain(|entry| !forgotten.contains(&entry.node));
        Ok(plan)
    }

    /// Returns what the link `entry` becomes, or the new link that takes its path.
    fn successor(&self, entry: &'a Entry) -> Option<&'a Entry> {
        let changes = self.changes;
        let is_new = |new: &Entry| changes.of(new.node).is_some_and(|new| new.from.is_none());
        let same_path = changes.wanted.entry_at(&entry.path);
        changes
            .after(entry)
            .or(same_path.filter(|new| new.is_link() && is_new(new)))
    }

    /// Makes the other phases take the link `entry` for its successor, with the target `blob`.
    fn keep(&mut self, entry: &'a Entry, blob: Option<BlobId>) {
        let kept = self.successor(entry).map(|new| Entry {
            blob,
            form: entry.form,
            ..new.clone()
        });
        self.wanted.entries.extend(kept);
    }

    /// Whether the link `entry` leaves the index, although the user has not deleted it. `target` is
    /// `None` if it is gone from the disk.
    fn is_forgotten(&self, old: &Index, entry: &Entry, target: Option<&[u8]>) -> bool {
        let is_private = target.is_some_and(|target| stays_in_untracked(old, &entry.path, target));
        let is_interrupted = self.mode.is_resumed && target.map(BlobId::of) != entry.blob;
        (self.mode.local_changes == LocalChanges::Discard && target.is_none())
            || (entry.form != Form::OwnLink && (is_private || is_interrupted))
    }

    /// Decides about the link `entry`, which has `target` on disk. `is_safe` says that hub would
    /// write that target.
    fn visit(
        &mut self,
        rules: &Privacy<'_>,
        tree: &mut RenamedTree,
        entry: &'a Entry,
        is_safe: bool,
        target: BlobId,
    ) {
        let new = self.successor(entry);
        let is_intact = Some(target) == entry.blob;
        let is_written = is_intact && entry.form != Form::OwnLink;
        let is_expendable = is_written || is_safe;
        let is_moving = new.is_none_or(|new| new.path != entry.path);
        if is_intact && is_expendable && is_moving && self.leaves_before_moves(entry, new) {
            self.guard.exempt.insert(&entry.path);
            self.leaving.push(&entry.path);
            return;
        }
        self.pin(rules, tree, entry, is_expendable);

        // A visit to a version without the link is no deletion.
        let is_deleted_by_account = !self.changes.wanted.is_pinned()
            && self
                .changes
                .of(entry.node)
                .is_some_and(|change| change.cause.is_own());
        let is_deleted = new.is_none() && (is_expendable || (is_intact && is_deleted_by_account));
        if is_written || is_deleted {
            self.guard.exempt.insert(&entry.path);
        } else if new.is_none() {
            tree.blocked.insert(entry.path.clone(), Reason::OwnLink);
        }

        self.replaceable
            .extend(new.filter(|_| is_expendable).map(|new| new.node));
        let is_reverted =
            self.mode.local_changes == LocalChanges::Discard && is_expendable && !is_moving;
        self.keep(entry, is_reverted.then_some(target).or(entry.blob));
    }

    /// Forbids the moves that would take `link` to an ignored path, or to a name that someone else
    /// has chosen. The user might write through it unawares, or publish what it leads to.
    fn pin(&self, rules: &Privacy<'_>, tree: &mut RenamedTree, link: &Entry, is_expendable: bool) {
        for (from, to, change) in self.changes.moves_of(&link.path) {
            let is_remote = matches!(change.cause, Cause::Account | Cause::Other);
            let is_renamed_elsewhere = from.is_link() && change.is_renamed && is_remote;
            let moved = relocate(&link.path, &from.path, &to.path);
            let is_hidden = |at: String| rules.ignores_link(&at) && !rules.ignores_link(&link.path);
            if (is_renamed_elsewhere && !is_expendable) || moved.is_some_and(is_hidden) {
                tree.immovable.insert(from.node);
            }
        }
    }

    /// Whether the link `entry`, which hub could write again as `new`, must go before it or a
    /// directory above it is renamed. The user's own link moves instead, unless it also gets a
    /// target that suits its new place.
    fn leaves_before_moves(&self, entry: &Entry, new: Option<&Entry>) -> bool {
        let is_corrected = |new: &Entry| {
            let target = self.targets[&new.node].as_deref().ok();
            let path = target.and_then(|target| destination(&new.path, target));
            new.blob != entry.blob
                && path.is_some_and(|at| self.changes.wanted.node_at(&at).is_some())
        };
        self.changes.moves_of(&entry.path).next().is_some()
            && (entry.form != Form::OwnLink || new.is_none_or(is_corrected))
    }

    /// Prepares for the renames, by removing the links that must not move.
    pub(super) fn prepare(
        &mut self,
        worktree: &Worktree,
        tree: &mut RenamedTree,
        before_change: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut moved = self.changes.iter().filter_map(|change| change.moved());
        if moved.any(|(from, _)| from.is_directory() || from.is_link()) {
            self.guard.find_links();
        }

        let mut disk = LinkWriter::new(worktree, &tree.index)?;
        for &path in &self.leaving {
            before_change()?;
            if let Err(reason) = disk.remove(path) {
                tree.blocked.insert(path.to_owned(), reason);
                tree.immovable
                    .extend(ancestors(path).filter_map(|at| tree.index.node_at(at)));
            }
        }
        let (links, removed) = disk.finish()?;
        tree.index
            .entries
            .retain(|entry| !entry.is_link() || links.contains_key(&entry.path));
        tree.count += removed.len();
        self.guard.note_change("", "");
        Ok(())
    }

    /// Writes the links that lead to tracked paths, removes the written ones that no longer do, and
    /// lists the others as unmaterialized. Returns whether that has changed an ignore file.
    pub(super) fn finish(
        &mut self,
        worktree: &Worktree,
        rules: &mut Privacy<'_>,
        checkout: &mut Checkout,
        before_change: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<bool, Error> {
        self.guard.note_change("", "");
        let mut disk = LinkWriter::new(worktree, &checkout.index)?;
        let mut pending: Vec<&Entry> = links_of(self.changes.wanted).collect();
        pending.retain(|link| self.needs_writing(&mut disk, link));

        // A link can lead through others, which are then written in an earlier round.
        let mut refused = BTreeMap::new();
        for _ in 0..MAX_FOLLOWED {
            refused.clear();
            for link in &pending {
                let target = self.permitted_target(&mut disk, rules, link);
                if target.is_ok() {
                    before_change()?;
                }
                if let Err(reason) = target.and_then(|target| disk.write(&link.path, &target)) {
                    refused.insert(link.path.clone(), reason);
                } else {
                    disk.track(link, Form::WrittenLink);
                    self.guard.note_change(&link.path, &link.path);
                }
            }
            if refused.len() == pending.len() {
                break;
            }
            pending.retain(|link| refused.contains_key(&link.path));
        }
        checkout.written += disk.changed.len();

        for path in disk.stray_links(rules) {
            before_change()?;
            let removed = disk.remove(&path);
            checkout.removed += usize::from(removed.is_ok());
            refused
                .entry(path)
                .or_insert(removed.err().unwrap_or(Reason::UnsafeLink));
        }

        let (links, changed) = disk.finish()?;
        let index = &mut checkout.index;
        index.entries.retain(|entry| !entry.is_link());
        index.entries.extend(links.into_values());
        index.unmaterialized.extend(refused);
        index.sort();
        Ok(changed.iter().any(|path| is_ignore_file(&fold_case(path))))
    }

    /// Whether the `wanted` link is still to be written. Tracks it if it is on disk already, as the
    /// user's unless an interrupted checkout may have written it.
    fn needs_writing(&self, disk: &mut LinkWriter<'_>, wanted: &Entry) -> bool {
        let path = wanted.path.as_str();
        if disk.outdated.contains_key(path) || disk.tracked_target(path) == wanted.blob {
            return false;
        }
        let is_present = disk.present_target(path) == wanted.blob;
        if is_present && self.mode.is_resumed {
            let earlier = self.wanted.entry_at(path);
            disk.track(wanted, earlier.map_or(Form::WrittenLink, |link| link.form));
        } else if is_present {
            disk.track(wanted, Form::OwnLink);
        }
        !is_present
    }

    /// Returns the target of the `wanted` link, if that may be written now.
    fn permitted_target(
        &mut self,
        disk: &mut LinkWriter<'_>,
        rules: &mut Privacy<'_>,
        wanted: &Entry,
    ) -> Result<Vec<u8>, Reason> {
        let path = wanted.path.as_str();
        let target = self.targets[&wanted.node].clone()?;
        disk.judge(rules, path, &target)?;
        match (disk.tracked_target(path), disk.present_target(path)) {
            (Some(tracked), Some(present)) if tracked != present => Err(Reason::Unrecorded),
            (Some(_), None) if !self.mode.is_resumed => Err(Reason::Unrecorded),
            (Some(_), Some(_)) if self.replaceable.contains(&wanted.node) => Ok(()),
            (Some(_), Some(_)) => Err(Reason::OwnLink),
            _ => disk.check_place(rules, path),
        }?;

        let is_tracked = |at: &str| disk.is_tracked(at);
        let is_permitted = self
            .guard
            .permits(path, path, Some(&target), rules, is_tracked);
        is_permitted.then_some(target).ok_or(Reason::OwnLink)
    }
}

fn links_of(index: &Index) -> impl Iterator<Item = &Entry> {
    index.entries.iter().filter(|entry| entry.is_link())
}
