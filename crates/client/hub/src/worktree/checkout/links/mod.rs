//! Symlinks in a checkout (hub §1.5). No member can make this device create a link to anything but
//! a tracked path.
//!
//! The other phases only move and delete links. The [last phase](LinkPlan::finish) writes them,
//! because only then is it known which of the folder's paths this disk really has. It also judges
//! again each link that an earlier checkout wrote.

mod writer;

use std::collections::{BTreeMap, HashMap, HashSet};

use hub_core::{BlobId, NodeId};
use rustix::fs::{AtFlags, unlinkat};

use self::writer::LinkWriter;
use super::moves::RenamedTree;
use super::{BlobSource, Checkout, LocalChanges, Mode};
use crate::worktree::changes::{Cause, Changes};
use crate::worktree::directory::Cursor;
use crate::worktree::index::{Entry, Form};
use crate::worktree::names::{ancestors, relocate, split};
use crate::worktree::privacy::{Privacy, Relative, RouteSearch, WantedLink, stays_in_untracked};
use crate::worktree::{Error, Index, Reason, Worktree};

/// What a checkout does with symlinks.
#[derive(Default)]
pub(super) struct LinkPlan {
    /// The goal of the other phases. It has only the links that are on disk and stay there, with
    /// their present targets.
    pub(super) wanted: Index,
    links: BTreeMap<String, WantedLink>,
    /// The links to remove before anything moves, because a move can change where they lead.
    leaving: Vec<String>,
    /// The links that leave the index, although the user has not deleted them.
    gone: HashSet<NodeId>,
    /// The user's links that the version deletes, and that hub could not write again.
    protected: Vec<String>,
    /// The user's links that may get another target, because hub could write the present one again.
    replaceable: HashSet<NodeId>,
    /// The nodes that keep their place and target, for the sake of a link of the user.
    immovable: HashSet<NodeId>,
    /// The links that are the user's, for a resumed checkout that finds them again.
    own: HashSet<NodeId>,
    is_resumed: bool,
}

/// Decides about the links that are on disk.
struct Planner<'a> {
    plan: LinkPlan,
    old: &'a Index,
    changes: &'a Changes<'a>,
    mode: Mode,
    disk: LinkWriter<'a>,
    /// The user's links that stay, and that no change may lead to something private.
    guarded: Vec<String>,
    /// The present target and form of each link that stays, by its wanted node.
    staying: HashMap<NodeId, (Option<BlobId>, Form)>,
}

impl Planner<'_> {
    /// `target` is `None` if the link of the old `entry` is gone from the disk.
    fn visit(&mut self, rules: &Privacy<'_>, entry: &Entry, target: Option<&[u8]>) {
        let changes = self.changes;
        let is_new = |new: &&Entry| {
            changes
                .of(new.node)
                .is_some_and(|change| change.from.is_none())
        };
        let successor = changes.wanted.entry_at(&entry.path);
        let new = (changes.after(entry)).or(successor.filter(|new| new.is_link()).filter(is_new));
        let is_intact = target.map(BlobId::of) == entry.blob;
        let is_own = entry.form == Form::OwnLink;
        (self.plan.own).extend(new.filter(|_| is_own).map(|new| new.node));

        let is_forced = self.mode.local_changes == LocalChanges::Discard;
        let is_private =
            target.is_some_and(|target| stays_in_untracked(self.old, &entry.path, target));
        if (is_forced && target.is_none())
            || (!is_own && (is_private || (self.mode.is_resumed && !is_intact)))
        {
            self.plan.gone.insert(entry.node);
            return;
        }

        let mut blob = entry.blob;
        let mut is_staying = true;
        if let Some(target) = target {
            let is_expendable =
                (is_intact && !is_own) || self.disk.resolves(rules, &entry.path, target);
            let is_moving = new.is_none_or(|new| new.path != entry.path);
            if is_intact && is_expendable && is_moving && self.leaves_before_moves(entry, new) {
                self.plan.leaving.push(entry.path.clone());
                return;
            }
            self.block_harmful_moves(rules, entry, is_expendable);
            if is_forced && is_expendable && !is_moving {
                blob = Some(BlobId::of(target));
            }
            match new {
                Some(new) if is_expendable => _ = self.plan.replaceable.insert(new.node),
                Some(_) => {}
                None if is_expendable || (is_intact && self.is_deleted_by_account(entry)) => {
                    is_staying = false;
                }
                None => self.plan.protected.push(entry.path.clone()),
            }
        }
        if is_staying && (is_own || !is_intact) {
            self.guarded.push(entry.path.clone());
        }
        (self.staying).extend(new.map(|new| (new.node, (blob, entry.form))));
    }

    /// Whether the link `entry`, which hub could write again as `new`, must go before it or a
    /// directory above it is renamed. The user's own link moves instead, unless it also gets a
    /// target that suits its new place.
    fn leaves_before_moves(&self, entry: &Entry, new: Option<&Entry>) -> bool {
        let is_corrected = |new: &Entry| {
            new.blob != entry.blob && self.plan.names_wanted_path(new, self.changes.wanted)
        };
        let mut moves =
            ancestors(&entry.path).filter_map(|at| self.changes.of(self.old.node_at(at)?));
        moves.any(|change| change.moved().is_some())
            && (entry.form != Form::OwnLink || new.is_none_or(is_corrected))
    }

    /// Keeps the link `entry` from the places where the user might write through it unawares, or
    /// publish what it leads to: an ignored path, and a name that someone else has chosen.
    fn block_harmful_moves(&mut self, rules: &Privacy<'_>, entry: &Entry, is_expendable: bool) {
        let changes =
            ancestors(&entry.path).filter_map(|at| self.changes.of(self.old.node_at(at)?));
        for change in changes {
            let Some((from, to)) = change.moved() else {
                continue;
            };
            let is_renamed_elsewhere = from.is_link()
                && change.is_renamed
                && matches!(change.cause, Cause::Account | Cause::Other);
            let moved = relocate(&entry.path, &from.path, &to.path);
            let becomes_ignored = moved.is_some_and(|moved| rules.ignores_link(&moved))
                && !rules.ignores_link(&entry.path);
            if (is_renamed_elsewhere && !is_expendable) || becomes_ignored {
                self.plan.immovable.insert(from.node);
            }
        }
    }

    /// Whether this account has deleted the link `entry`, as opposed to visiting a version without
    /// it.
    fn is_deleted_by_account(&self, entry: &Entry) -> bool {
        let change = self.changes.of(entry.node);
        change.is_some_and(|change| change.cause.is_own()) && !self.changes.wanted.is_pinned()
    }

    /// Blocks the changes that would lead a link of the user to something private.
    fn block_harmful_routes(
        &mut self,
        worktree: &Worktree,
        rules: &mut Privacy<'_>,
    ) -> Result<(), Error> {
        let wanted = self.changes.wanted;
        let may_reroute = has_departure(self.changes)
            || links_of(wanted).any(|link| {
                self.old.blob_at(&link.path) != link.blob && self.plan.may_resolve(link, wanted)
            });
        if !may_reroute && self.guarded.is_empty() {
            return Ok(());
        }

        let search = RouteSearch {
            root: &worktree.root().canonicalize().map_err(Error::io("."))?,
            old: self.old,
            changes: self.changes,
            wanted_links: &self.plan.links,
            is_resumed: self.mode.is_resumed,
        };
        if may_reroute {
            self.guarded.extend(search.untracked_links());
        }
        for path in &self.guarded {
            (self.plan.immovable).extend(search.harmful_changes(rules, path));
        }
        Ok(())
    }
}

/// Whether a directory or a link leaves its path.
fn has_departure(changes: &Changes<'_>) -> bool {
    let tracked = changes.iter().filter(|change| !change.is_untracked);
    let leaving = tracked.filter(|change| change.to.is_none() || change.moved().is_some());
    let mut entries = leaving.filter_map(|change| change.from);
    entries.any(|entry| entry.is_directory() || entry.is_link())
}

impl LinkPlan {
    /// Plans the links for `changes`, without changing anything. `old` lacks the paths that the
    /// checkout untracks.
    pub(super) fn new(
        worktree: &Worktree,
        rules: &mut Privacy<'_>,
        old: &Index,
        changes: &Changes<'_>,
        mode: Mode,
        blobs: &mut impl BlobSource,
    ) -> Result<LinkPlan, Error> {
        let wanted = changes.wanted;
        let mut plan = LinkPlan {
            wanted: wanted.clone(),
            is_resumed: mode.is_resumed,
            ..LinkPlan::default()
        };
        if !has_departure(changes) && links_of(old).chain(links_of(wanted)).next().is_none() {
            return Ok(plan);
        }

        let mut disk = LinkWriter::new(worktree, old)?;
        let present: Vec<_> = links_of(old)
            .map(|entry| (entry, disk.read(&entry.path)))
            .collect();
        let targets = present.iter().filter_map(|(_, target)| target.as_ref());
        let known: HashMap<_, _> = targets.map(|target| (BlobId::of(target), target)).collect();
        for entry in links_of(wanted) {
            let target = match entry.blob.filter(|blob| *blob != BlobId::EMPTY) {
                Some(blob) => known
                    .get(&blob)
                    .map_or_else(|| blobs.read_target(blob), |&target| Ok(target.clone())),
                None => Err(Reason::UnsafeLink),
            };
            let link = WantedLink {
                entry: entry.clone(),
                target,
            };
            plan.links.insert(entry.path.clone(), link);
        }
        let paths = plan.links.keys().flat_map(|path| ancestors(split(path).0));
        rules.discover(paths.filter(|path| old.find_directory(path).is_some()));

        let mut planner = Planner {
            plan,
            old,
            changes,
            mode,
            disk,
            guarded: Vec::new(),
            staying: HashMap::new(),
        };
        for (entry, target) in &present {
            planner.visit(rules, entry, target.as_deref());
        }
        planner.block_harmful_routes(worktree, rules)?;

        let entries = &mut planner.plan.wanted.entries;
        entries.retain_mut(|entry| match planner.staying.get(&entry.node) {
            Some(&present) => {
                (entry.blob, entry.form) = present;
                true
            }
            None => !entry.is_link(),
        });
        Ok(planner.plan)
    }

    fn names_wanted_path(&self, link: &Entry, wanted: &Index) -> bool {
        let destination = self.destination(link);
        destination.is_some_and(|path| wanted.entry_at(&path).is_some())
    }

    /// Whether `link` names a wanted path, or a path through a wanted link.
    fn may_resolve(&self, link: &Entry, wanted: &Index) -> bool {
        let has_link = |path: String| ancestors(&path).any(|at| self.links.contains_key(at));
        self.names_wanted_path(link, wanted) || self.destination(link).is_some_and(has_link)
    }

    fn destination(&self, link: &Entry) -> Option<String> {
        let target = self.links.get(&link.path)?.target.as_deref().ok()?;
        Relative::parse(target)?.destination(&link.path)
    }

    /// Removes the links that must not move, and tells the next phases what to leave alone.
    pub(super) fn prepare(
        &mut self,
        worktree: &Worktree,
        tree: &mut RenamedTree,
        before_change: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut cursor = Cursor::guarded(worktree).map_err(Error::io("."))?;
        for path in &self.leaving {
            before_change()?;
            let removed = cursor
                .parent(path)
                .and_then(|(parent, name)| unlinkat(parent, name, AtFlags::empty()));
            match removed {
                Ok(()) => {
                    self.gone.extend(tree.index.node_at(path));
                    tree.count += 1;
                }
                Err(error) => {
                    tree.blocked.insert(path.clone(), error.into());
                    tree.immovable
                        .extend(ancestors(path).filter_map(|at| tree.index.node_at(at)));
                }
            }
        }
        if !self.leaving.is_empty() {
            let paths: Vec<&str> = self.leaving.iter().map(String::as_str).collect();
            cursor.flush(&paths).map_err(Error::io("."))?;
        }

        tree.index
            .entries
            .retain(|entry| !self.gone.contains(&entry.node));
        tree.immovable.extend(&self.immovable);
        tree.blocked.extend(
            self.protected
                .iter()
                .map(|path| (path.clone(), Reason::OwnLink)),
        );
        Ok(())
    }

    /// Writes the links that lead to tracked paths, removes the written ones that no longer do, and
    /// lists the others as unmaterialized. Returns whether that has changed an ignore file.
    pub(super) fn finish(
        &self,
        worktree: &Worktree,
        rules: &Privacy<'_>,
        checkout: &mut Checkout,
        before_change: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<bool, Error> {
        if self.links.is_empty() && links_of(&checkout.index).next().is_none() {
            return Ok(false);
        }
        let writer = LinkWriter::new(worktree, &checkout.index)?;
        let outcome = writer.run(self, rules, before_change)?;
        let has_changed_rules = outcome.has_changed_rules();
        outcome.add_to(checkout);
        Ok(has_changed_rules)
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
        Ok(LinkWriter::new(self, index)?.write_requested(&rules, path, target))
    }
}

fn links_of(index: &Index) -> impl Iterator<Item = &Entry> {
    index.entries.iter().filter(|entry| entry.is_link())
}
