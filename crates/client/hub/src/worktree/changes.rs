//! The changes that a checkout makes, each with its cause. The ignore rules and the symlinks both
//! read this list.

use std::collections::{HashMap, HashSet};

use hub_core::{BlobId, NodeId, Projection};

use super::index::{Entry, Index};
use super::names::{ancestors, split};

/// Says who has made the changes between the checked-out version and a checkout's target. The
/// defaults attribute every change to another account.
pub trait Authorship {
    /// Returns whether the checkout shows only what this user's command has just changed.
    fn is_requested(&self) -> bool {
        false
    }

    /// Returns the nodes that the ops between the two versions name, each with whether this account
    /// wrote all of those ops. Returns `None` if that is unknown.
    fn changed_nodes(&self) -> Option<HashMap<NodeId, bool>> {
        None
    }

    /// Returns whether no other account has ever changed `node`.
    fn is_always_own(&self, _node: NodeId) -> bool {
        false
    }

    /// Returns whether this account created `node`.
    fn is_own_creation(&self, _node: NodeId) -> bool {
        false
    }

    /// Returns whether `file` was created in a version whose ignore file had the content `rules`.
    fn is_created_after(&self, _file: NodeId, _rules: BlobId) -> bool {
        true
    }
}

/// Who has caused a change. A change with several causes has the last of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    /// The command that is running.
    Command,
    /// This account, on any device.
    Account,
    /// Nobody has renamed the node, but it gains or loses a suffix because two names collide.
    Collision,
    /// Another account, or nobody that hub can name.
    #[default]
    Other,
}

impl Cause {
    pub(super) fn is_own(self) -> bool {
        self <= Cause::Account
    }
}

/// The change of one node.
#[derive(Default)]
pub(super) struct Change<'a> {
    /// `None` if the node is new on this device.
    pub(super) from: Option<&'a Entry>,
    /// `None` if the node is removed or untracked.
    pub(super) to: Option<&'a Entry>,
    pub(super) cause: Cause,
    /// Whether the node gets another name or parent, as opposed to moving with its directory.
    pub(super) is_renamed: bool,
    /// Whether the node is in the same directory afterwards, wherever that directory then is.
    pub(super) keeps_parent: bool,
    /// Whether the node leaves the index, but stays on disk.
    pub(super) is_untracked: bool,
}

impl<'a> Change<'a> {
    /// Returns the old and the new entry, if their paths differ.
    pub(super) fn moved(&self) -> Option<(&'a Entry, &'a Entry)> {
        let pair = self.from.zip(self.to);
        pair.filter(|(from, to)| from.path != to.path)
    }

    /// Returns the entry that appears at a path, because it is new or has moved.
    pub(super) fn arrival(&self) -> Option<&'a Entry> {
        self.to
            .filter(|_| self.from.is_none() || self.moved().is_some())
    }
}

/// The differences between two indexes.
pub(super) struct Changes<'a> {
    pub(super) old: &'a Index,
    pub(super) wanted: &'a Index,
    pub(super) projection: &'a Projection,
    /// In the order of `old`, and then of `wanted`.
    list: Vec<Change<'a>>,
    positions: HashMap<NodeId, usize>,
}

impl<'a> Changes<'a> {
    /// `wanted` is the index of `projection`, without the paths that this device leaves out.
    pub(super) fn new(
        old: &'a Index,
        wanted: &'a Index,
        projection: &'a Projection,
        authorship: &impl Authorship,
    ) -> Changes<'a> {
        let mut changes = Changes {
            old,
            wanted,
            projection,
            list: Vec::new(),
            positions: HashMap::new(),
        };
        for entry in differing(old, wanted) {
            changes.slot(entry.node).from = Some(entry);
        }
        for entry in differing(wanted, old) {
            changes.slot(entry.node).to = Some(entry);
        }
        if !changes.list.is_empty() {
            changes.attribute(authorship);
        }
        changes
    }

    fn slot(&mut self, node: NodeId) -> &mut Change<'a> {
        let position = *self.positions.entry(node).or_insert(self.list.len());
        if position == self.list.len() {
            self.list.push(Change::default());
        }
        &mut self.list[position]
    }

    /// Finds each change's cause. A change is this account's only on positive evidence.
    fn attribute(&mut self, authorship: &impl Authorship) {
        let authors = authorship.changed_nodes();
        // An earlier checkout has left these undone, so their ops precede the checked-out version.
        let overdue: HashSet<&str> = self.old.unmaterialized().map(|(path, _)| path).collect();

        for position in 0..self.list.len() {
            let change = &self.list[position];
            let Some(entry) = change.from.or(change.to) else {
                continue;
            };
            let old_parent = change
                .from
                .and_then(|from| self.old.node_at(split(&from.path).0));
            let keeps_parent = change
                .to
                .is_some_and(|to| self.wanted.node_at(split(&to.path).0) == old_parent);
            let is_renamed = change.moved().is_some_and(|(from, to)| {
                !keeps_parent || split(&from.path).1 != split(&to.path).1
            });
            let mut entries = change.from.into_iter().chain(change.to);
            let is_overdue = entries.any(|entry| overdue.contains(&*entry.path));

            let author = authors.as_ref().map(|authors| authors.get(&entry.node));
            let own_cause = match author {
                _ if is_overdue && !entry.is_link() && authorship.is_always_own(entry.node) => {
                    Some(Cause::Account)
                }
                _ if is_overdue => Some(Cause::Other),
                _ if authorship.is_requested() => Some(Cause::Command),
                Some(Some(true)) => Some(Cause::Account),
                Some(None) if !is_renamed => None,
                Some(None) if keeps_parent => Some(Cause::Collision),
                _ => Some(Cause::Other),
            };
            // A node that stays in its directory shares that directory's fate.
            let parent = old_parent.and_then(|node| self.of(node));
            let inherited = parent.filter(|_| !is_renamed).map(|parent| parent.cause);

            let is_untracked = self.projection.is_untracked(entry.node);
            let change = &mut self.list[position];
            change.cause = own_cause.max(inherited).unwrap_or(Cause::Other);
            change.is_renamed = is_renamed;
            change.keeps_parent = keeps_parent;
            change.is_untracked = is_untracked;
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Change<'a>> {
        self.list.iter()
    }

    /// Returns the change of `node`, or `None` if it stays as it is.
    pub(super) fn of(&self, node: NodeId) -> Option<&Change<'a>> {
        Some(&self.list[*self.positions.get(&node)?])
    }

    /// Returns what the old `entry` becomes, or `None` if it leaves the index.
    pub(super) fn after(&self, entry: &'a Entry) -> Option<&'a Entry> {
        self.of(entry.node).map_or(Some(entry), |change| change.to)
    }

    /// Returns the moves of the old `path` and its directories, each with the old and the new entry.
    pub(super) fn moves_of(
        &self,
        path: &str,
    ) -> impl Iterator<Item = (&'a Entry, &'a Entry, &Change<'a>)> {
        let changes = ancestors(path).filter_map(|at| self.of(self.old.node_at(at)?));
        changes.filter_map(|change| change.moved().map(|(from, to)| (from, to, change)))
    }
}

/// Returns the entries of `index` that `other` lacks, or has with another node or content.
fn differing<'a>(index: &'a Index, other: &'a Index) -> impl Iterator<Item = &'a Entry> {
    index.paired_with(other).filter_map(|(entry, same)| {
        let is_same = same.is_some_and(|same| same.node == entry.node && same.shows_same(entry));
        (!is_same).then_some(entry)
    })
}
