//! The state of one version: its nodes, their projected names and its conflicts (hub §1, §3.3).

use std::collections::{HashMap, HashSet};

use crate::conflict::Fate;
use crate::duplicates::Duplicates;
use crate::fold::{Effect, ROOT_SLOT, Slot, Step, TRASH_SLOT, slot_of};
use crate::lineage::Lineage;
use crate::projection::suffixed_name;
use crate::{
    BlobId, Conflict, ConflictKind, Entry, Frontier, History, Kind, MAX_PATH_BYTES, NodeId, OpId,
    Projection, conflict, revival, sibling,
};

/// A file or directory (hub §1.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node<'a> {
    pub id: NodeId,
    pub kind: Kind,
    /// `None` for the root and the trash.
    pub parent: Option<NodeId>,
    /// The name without any collision suffix.
    pub name: &'a str,
    /// [`BlobId::EMPTY`] for a directory.
    pub blob: BlobId,
    pub executable: bool,
    /// Whether only the owner has access.
    pub private: bool,
    /// Whether the node descends from the root rather than the trash.
    pub live: bool,
}

/// The state of one version, including the nodes that edits have revived.
#[derive(Clone, Debug)]
pub struct Tree {
    version: Frontier,
    slots: Vec<Slot>,
    live: Vec<bool>,
    /// The shown slots except the root, each after its shown parent. Sorted by parent, name and id.
    siblings: Vec<(usize, usize)>,
    duplicates: Duplicates,
    /// The nodes at or below a [`Payload::Untrack`](crate::Payload::Untrack), sorted.
    untracked: Vec<NodeId>,
    /// The projected names of the nodes that lost a name collision.
    suffixed: HashMap<usize, String>,
    /// The last parent other than the trash of each node whose last move was a delete.
    former_parents: HashMap<usize, usize>,
    conflicts: Vec<Conflict>,
    /// The lineage of each file that has an open conflict of contents.
    lineages: HashMap<NodeId, Lineage>,
    redundant_siblings: Vec<NodeId>,
}

impl Tree {
    pub(crate) fn new(
        history: &History,
        version: Frontier,
        mut slots: Vec<Slot>,
        steps: &[Step],
    ) -> Self {
        let mut found = Vec::new();
        conflict::report_losers(history, steps, &slots, &mut found);
        let tops = revival::revive_edited(history, steps, &mut slots, &mut found);
        let live: Vec<_> = tops.iter().map(|&top| top == ROOT_SLOT).collect();
        revival::report_moved(history, steps, &slots, &live, &mut found);
        revival::report_unseen(history, steps, &slots, &tops, &mut found);
        let is_untracked = |&slot: &usize| {
            tops[slot] > TRASH_SLOT && revival::is_untracked(history, steps, &slots[tops[slot]])
        };
        let untracked = (0..slots.len()).filter(is_untracked);
        let untracked = untracked.map(|slot| slots[slot].id).collect();

        let mut all: Vec<_> = (1..slots.len()).filter(|&slot| live[slot]).collect();
        // A directory's nodes are mostly created in order of name, so the second sort is quick.
        all.sort_by_key(|&slot| slots[slot].parent);
        for children in all.chunk_by_mut(|&a, &b| slots[a].parent == slots[b].parent) {
            children.sort_by_key(|&slot| &slots[slot].name);
        }
        let duplicates = Duplicates::find(history, steps, &slots, &all);
        let shown = all
            .into_iter()
            .filter(|&slot| duplicates.shown(slot) == slot);
        let mut siblings: Vec<_> = shown
            .map(|slot| (duplicates.shown(slots[slot].parent), slot))
            .collect();
        if !duplicates.is_empty() {
            siblings.sort_by_key(|&(parent, slot)| (parent, &slots[slot].name, slot));
        }
        let suffixed = resolve_collisions(&slots, &siblings, &mut found);

        let resolved: HashSet<(NodeId, OpId)> = steps
            .iter()
            .filter_map(|step| match step.effect {
                Effect::Resolve { node, loser } => Some((node, loser)),
                _ => None,
            })
            .collect();
        let mut conflicts = Vec::new();
        for (node, kind) in found {
            let fate = match slot_of(&slots, node) {
                Some(slot) if live[slot] => Fate::Live(&slots[slot]),
                Some(slot) => Fate::Deleted(&slots[tops[slot]]),
                None => Fate::Unknown,
            };
            let settled = kind
                .ops()
                .last()
                .is_some_and(|&op| resolved.contains(&(node, op)))
                || conflict::is_settled(history, steps, fate, &kind);
            conflicts.push(Conflict {
                node,
                kind,
                settled,
            });
        }
        let mut lineages = HashMap::new();
        for file in &slots {
            let Some(lineage) = Lineage::of(history, steps, file) else {
                continue;
            };
            let is_resolved = |loser| resolved.contains(&(file.id, loser));
            let of_file = lineage.conflicts(history, is_resolved);
            if of_file.iter().any(|(_, settled)| !settled) {
                lineages.insert(file.id, lineage);
            }
            for (kind, settled) in of_file {
                conflicts.push(Conflict {
                    node: file.id,
                    kind,
                    settled,
                });
            }
        }
        let conflict_siblings = sibling::find(history, steps, &slots, &live, &duplicates);
        conflicts.extend(conflict_siblings.conflicts);
        conflicts.sort_by_key(|conflict| conflict.node);
        Self {
            version,
            slots,
            live,
            siblings,
            duplicates,
            untracked,
            suffixed,
            former_parents: former_parents(steps),
            conflicts,
            lineages,
            redundant_siblings: conflict_siblings.redundant,
        }
    }

    /// The canonical frontier of the version.
    pub fn version(&self) -> &Frontier {
        &self.version
    }

    /// Returns the changes that the content `theirs` of `file` includes, and that none of its
    /// contents `ours` includes. Each is the content before and after the change, and the oldest
    /// comes first. The list is empty unless `file` has an open
    /// [conflict of contents](ConflictKind::Content).
    pub fn patches(&self, file: NodeId, ours: &[BlobId], theirs: BlobId) -> Vec<[BlobId; 2]> {
        let lineage = self.lineages.get(&file);
        lineage.map_or_else(Vec::new, |lineage| lineage.patches(ours, theirs))
    }

    /// Returns whether a device that has the content `on_disk` of `file` should keep it until the
    /// next merge. The current content lacks some of its changes, and an edit of the lines without
    /// them would overlap them.
    pub fn awaits_merge(&self, file: NodeId, on_disk: BlobId) -> bool {
        let lineage = self.lineages.get(&file);
        lineage.is_some_and(|lineage| !lineage.is_current_derived_from(on_disk))
    }

    /// The node with this id, live or not.
    pub fn node(&self, id: NodeId) -> Option<Node<'_>> {
        slot_of(&self.slots, id).map(|slot| self.node_at(slot))
    }

    /// All nodes, including deleted ones, the root and the trash.
    pub fn nodes(&self) -> impl Iterator<Item = Node<'_>> {
        (0..self.slots.len()).map(|slot| self.node_at(slot))
    }

    /// All conflicts, including settled ones, sorted by node.
    pub fn conflicts(&self) -> &[Conflict] {
        &self.conflicts
    }

    /// The conflicts that are not settled, sorted by node.
    pub fn open_conflicts(&self) -> impl Iterator<Item = &Conflict> {
        self.conflicts.iter().filter(|conflict| !conflict.settled)
    }

    /// `id` and the ids of its ancestors, innermost first.
    pub fn ancestors(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        std::iter::successors(Some(id), |id| self.node(*id)?.parent)
    }

    /// The unchanged [conflict siblings](ConflictKind::Sibling) that repeat one which a user has
    /// already moved or deleted. They come from a device that merged the same conflict
    /// concurrently, and should be deleted.
    pub fn redundant_siblings(&self) -> &[NodeId] {
        &self.redundant_siblings
    }

    /// The nodes that the tree shows as one with `id`: directories that were created with one name,
    /// or equal files. The list starts with the node in the projection, and is just `id` for most
    /// nodes.
    pub fn merged_nodes(&self, id: NodeId) -> Vec<NodeId> {
        let slot = slot_of(&self.slots, id).filter(|_| !self.duplicates.is_empty());
        match slot.map_or(&[][..], |slot| self.duplicates.group(slot)) {
            [] => vec![id],
            group => group.iter().map(|&slot| self.slots[slot].id).collect(),
        }
    }

    /// Whether a file shares its directory and name with another node. An edit can then change
    /// which of them are [shown as one](Self::merged_nodes), and which have a suffix.
    pub fn has_name_clash(&self) -> bool {
        let mut merged = self.duplicates.slots();
        !self.suffixed.is_empty() || merged.any(|slot| self.slots[slot].kind.has_content())
    }

    /// The projected path of a live node. The root's path is empty.
    pub fn path(&self, id: NodeId) -> Option<String> {
        self.node(id).filter(|node| node.live)?;
        self.last_path(id)
    }

    /// Like [`path`](Self::path), but a deleted node is shown in the directory that last held it.
    /// For display only: the path may now belong to another node.
    pub fn last_path(&self, id: NodeId) -> Option<String> {
        let mut slot = slot_of(&self.slots, id)?;
        let mut names = Vec::new();
        // Former parents can form a cycle.
        let mut deleted = HashSet::new();
        while slot > TRASH_SLOT && (self.live[slot] || deleted.insert(slot)) {
            names.push(self.projected_name(slot));
            slot = match self.slots[slot].parent {
                TRASH_SLOT => *self.former_parents.get(&slot).unwrap_or(&TRASH_SLOT),
                parent => parent,
            };
        }
        names.reverse();
        Some(names.join("/"))
    }

    /// Maps the paths of the live nodes to their entries (hub §1.5).
    pub fn projection(&self) -> Projection {
        let mut entries = Vec::with_capacity(self.siblings.len());
        // The next path is last. A directory is listed again, with a slash, for its contents. That
        // keeps `a.txt` between `a` and `a/b`.
        let mut pending = vec![(String::new(), ROOT_SLOT)];
        while let Some((path, slot)) = pending.pop() {
            if slot != ROOT_SLOT && !path.ends_with('/') {
                let node = self.node_at(slot);
                let entry = Entry {
                    node: node.id,
                    kind: node.kind,
                    blob: node.blob,
                    executable: node.executable,
                    private: node.private,
                };
                entries.push((path, entry));
                continue;
            }

            let start = pending.len();
            let first = self.siblings.partition_point(|sibling| sibling.0 < slot);
            let children = self.siblings[first..].iter();
            for &(_, child) in children.take_while(|sibling| sibling.0 == slot) {
                let path = [&path, self.projected_name(child)].concat();
                if path.len() > MAX_PATH_BYTES {
                    continue;
                }
                let is_directory = self.slots[child].kind == Kind::Directory;
                let contents = is_directory.then(|| (format!("{path}/"), child));
                pending.push((path, child));
                pending.extend(contents);
            }
            pending[start..].sort_by(|a, b| b.0.cmp(&a.0));
        }
        Projection::new(entries, self.untracked.clone())
    }

    /// Whether the node's last move was a delete, which an edit has undone.
    pub(crate) fn is_edit_revived(&self, id: NodeId) -> bool {
        slot_of(&self.slots, id).is_some_and(|slot| {
            self.slots[slot].parent != TRASH_SLOT && self.former_parents.contains_key(&slot)
        })
    }

    fn node_at(&self, at: usize) -> Node<'_> {
        let slot = &self.slots[at];
        Node {
            id: slot.id,
            kind: slot.kind,
            parent: (at > TRASH_SLOT).then(|| self.slots[slot.parent].id),
            name: &slot.name,
            blob: slot.blob,
            executable: slot.executable,
            private: slot.private,
            live: self.live[at],
        }
    }

    fn projected_name(&self, slot: usize) -> &str {
        self.suffixed
            .get(&self.duplicates.shown(slot))
            .map_or(&self.slots[slot].name, String::as_str)
    }
}

fn former_parents(steps: &[Step]) -> HashMap<usize, usize> {
    let mut former = HashMap::new();
    for step in steps {
        match step.effect {
            Effect::Move {
                slot,
                parent: TRASH_SLOT,
                old_parent,
                ..
            } => {
                former.entry(slot).or_insert(old_parent);
            }
            Effect::Move { slot, .. } => {
                former.remove(&slot);
            }
            _ => {}
        }
    }
    former
}

/// Gives a suffix to each sibling that shares its name with an older one (hub §1.5).
fn resolve_collisions(
    slots: &[Slot],
    siblings: &[(usize, usize)],
    conflicts: &mut Vec<(NodeId, ConflictKind)>,
) -> HashMap<usize, String> {
    let mut suffixed = HashMap::new();
    for children in siblings.chunk_by(|a, b| a.0 == b.0) {
        let mut losers = Vec::new();
        for group in children.chunk_by(|a, b| slots[a.1].name == slots[b.1].name) {
            let winner = slots[group[0].1].id;
            for &(_, loser) in &group[1..] {
                conflicts.push((slots[loser].id, ConflictKind::NameCollision { winner }));
                losers.push(loser);
            }
        }
        losers.sort_unstable();
        let mut assigned = HashSet::new();
        for loser in losers {
            let Slot { id, kind, name, .. } = &slots[loser];
            let name = suffixed_name(name, *kind, *id, |name| {
                let plain = children.binary_search_by_key(&name, |child| &slots[child.1].name);
                plain.is_ok() || assigned.contains(name)
            });
            assigned.insert(name.clone());
            suffixed.insert(loser, name);
        }
    }
    suffixed
}
