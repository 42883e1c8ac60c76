//! Symlinks in a checkout (hub §1.5). No member can make this device create a link to anything but
//! a tracked path.
//!
//! The other phases only move and delete links. The [last phase](LinkPlan::finish) writes them,
//! because only then is it known which of the folder's paths this disk really has. It also judges
//! again each link that an earlier checkout wrote.

mod routes;
mod target;
mod untracked;
mod writer;

use std::collections::{BTreeMap, HashMap, HashSet};

use hub_core::{BlobId, NodeId};
use rustix::fs::{AtFlags, unlinkat};

use self::routes::RouteSearch;
pub(super) use self::target::leads_to_synced_path;
use self::target::{Relative, is_ignored};
use self::untracked::stays_in_untracked;
use self::writer::LinkWriter;
use super::directory::Cursor;
use super::ignore_rules::IgnoreRules;
use super::index::{Entry, Form};
use super::moves::RenamedTree;
use super::names::{ancestors, split};
use super::{BlobSource, Checkout, Error, Index, LocalChanges, Reason, Worktree};

/// A symlink of the target version.
struct WantedLink {
    entry: Entry,
    target: Result<Vec<u8>, Reason>,
}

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

impl LinkPlan {
    /// Plans the way from `old` to `wanted`, without changing anything.
    pub(super) fn new(
        worktree: &Worktree,
        rules: &mut IgnoreRules<'_>,
        old: &Index,
        wanted: &Index,
        local_changes: LocalChanges,
        is_resumed: bool,
        blobs: &mut impl BlobSource,
    ) -> Result<LinkPlan, Error> {
        let mut plan = LinkPlan {
            wanted: wanted.clone(),
            is_resumed,
            ..LinkPlan::default()
        };
        let has_departure = old.paired_with(wanted).any(|(entry, same)| {
            (entry.is_directory() || entry.is_link())
                && same.is_none_or(|same| same.node != entry.node)
        });
        if !has_departure && links_of(old).chain(links_of(wanted)).next().is_none() {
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

        let by_node = entries_by_node(wanted);
        let held: HashSet<&str> = old
            .unmaterialized()
            .filter_map(|(path, reason)| (reason == Reason::OwnLink).then_some(path))
            .collect();
        let mut guarded = Vec::new();
        let old_nodes: HashSet<NodeId> = links_of(old).map(|entry| entry.node).collect();
        let mut staying = HashMap::new();
        for (entry, target) in &present {
            let successor = wanted
                .entry_at(&entry.path)
                .filter(|new| new.is_link() && !old_nodes.contains(&new.node));
            let new = by_node.get(&entry.node).copied().or(successor);
            let is_intact = target.as_deref().map(BlobId::of) == entry.blob;
            let is_own = entry.form == Form::OwnLink;
            plan.own.extend(new.filter(|_| is_own).map(|new| new.node));

            let is_discarded = local_changes == LocalChanges::Discard && target.is_none();
            let is_private = !is_own
                && target
                    .as_deref()
                    .is_some_and(|target| stays_in_untracked(old, &entry.path, target));
            if is_discarded || is_private || (is_resumed && !is_own && !is_intact) {
                plan.gone.insert(entry.node);
                continue;
            }
            let mut blob = entry.blob;
            let mut is_staying = true;
            if let Some(target) = target {
                let is_expendable =
                    (is_intact && !is_own) || disk.resolves(rules, &entry.path, target);
                let is_moving = new.is_none_or(|new| new.path != entry.path);
                let is_corrected = new.is_some_and(|new| {
                    new.blob != entry.blob && plan.names_wanted_path(new, wanted)
                });
                // Without its directory's move, the next phase would remove the link in time.
                let mut moves = moves_of(old, &by_node, entry).peekable();
                if is_intact
                    && is_expendable
                    && is_moving
                    && moves.peek().is_some()
                    && (!is_own || is_corrected || new.is_none())
                {
                    plan.leaving.push(entry.path.clone());
                    continue;
                }
                // Under a name that another member chooses, the user might write through the link,
                // or publish what it leads to. A `~` marks a conflict's suffix.
                let is_renamed_by_other = |from: &Entry, to: &Entry| {
                    let has_suffix =
                        split(&from.path).0 == split(&to.path).0 && split(&to.path).1.contains('~');
                    let is_carried = split(&from.path).1 == split(&to.path).1
                        && old.node_at(split(&from.path).0) == wanted.node_at(split(&to.path).0);
                    // The checkout of a command also retries what a sync has held back.
                    let is_requested = blobs.is_requested() && !held.contains(&*from.path);
                    from.is_link() && !is_carried && !has_suffix && !is_requested
                };
                let harmful = moves.filter(|(from, to)| {
                    (!is_expendable && is_renamed_by_other(from, to))
                        || moves_to_ignored_path(rules, &entry.path, from, to)
                });
                plan.immovable.extend(harmful.map(|(from, _)| from.node));
                if local_changes == LocalChanges::Discard && is_expendable && !is_moving {
                    blob = Some(BlobId::of(target));
                }
                match new {
                    Some(new) if is_expendable => _ = plan.replaceable.insert(new.node),
                    None if !is_expendable => plan.protected.push(entry.path.clone()),
                    None => is_staying = false,
                    Some(_) => {}
                }
            }
            if is_staying && (is_own || !is_intact) {
                guarded.push(entry.path.clone());
            }
            staying.extend(new.map(|new| (new.node, (blob, entry.form))));
        }

        let may_reroute = has_departure
            || links_of(wanted)
                .any(|link| old.blob_at(&link.path) != link.blob && plan.may_resolve(link, wanted));
        if may_reroute || !guarded.is_empty() {
            let search = RouteSearch {
                root: &worktree.root().canonicalize().map_err(Error::io("."))?,
                old,
                old_by_node: &entries_by_node(old),
                wanted,
                wanted_by_node: &by_node,
                wanted_links: &plan.links,
                is_resumed,
            };
            if may_reroute {
                guarded.extend(search.untracked_links());
            }
            for path in guarded {
                plan.immovable.extend(search.harmful_changes(rules, &path));
            }
        }

        plan.wanted
            .entries
            .retain_mut(|entry| match staying.get(&entry.node) {
                Some(&present) => {
                    (entry.blob, entry.form) = present;
                    true
                }
                None => !entry.is_link(),
            });
        Ok(plan)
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
    /// lists the others as unmaterialized.
    pub(super) fn finish(
        &self,
        worktree: &Worktree,
        rules: &IgnoreRules<'_>,
        checkout: &mut Checkout,
        before_change: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.links.is_empty() && links_of(&checkout.index).next().is_none() {
            return Ok(());
        }
        let writer = LinkWriter::new(worktree, &checkout.index)?;
        writer.run(self, rules, before_change)?.add_to(checkout);
        Ok(())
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
        let mut rules = IgnoreRules::load(self, index)?;
        rules.discover(ancestors(split(path).0));
        Ok(LinkWriter::new(self, index)?.write_requested(&rules, path, target))
    }
}

fn entries_by_node(index: &Index) -> HashMap<NodeId, &Entry> {
    let entries = index.entries.iter();
    entries.map(|entry| (entry.node, entry)).collect()
}

fn links_of(index: &Index) -> impl Iterator<Item = &Entry> {
    index.entries.iter().filter(|entry| entry.is_link())
}

/// Returns the old and the new entry of `link` and of each of its directories, if their paths differ.
fn moves_of<'a>(
    old: &'a Index,
    wanted: &'a HashMap<NodeId, &'a Entry>,
    link: &'a Entry,
) -> impl Iterator<Item = (&'a Entry, &'a Entry)> {
    let entries = ancestors(&link.path).filter_map(|path| old.entry_at(path));
    let pairs = entries.filter_map(|from| Some((from, *wanted.get(&from.node)?)));
    pairs.filter(|(from, to)| from.path != to.path)
}

/// Whether a move from `from` to `to` would put the link at `path`, which is at or below `from`,
/// where the user writes private files.
fn moves_to_ignored_path(rules: &IgnoreRules<'_>, path: &str, from: &Entry, to: &Entry) -> bool {
    let moved = [&to.path, &path[from.path.len()..]].concat();
    is_ignored(rules, &moved) && !is_ignored(rules, path)
}
