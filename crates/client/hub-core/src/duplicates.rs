//! Siblings that several devices created independently, and that a tree shows as one node (hub
//! §1.5).
//!
//! hub's original design gives all but one of them a suffix. Merging is derived from the ops and
//! not recorded, so it needs no write access, and a device that has not seen the other sibling can
//! still rename or delete its own.

use std::collections::HashMap;

use crate::fold::{ROOT_SLOT, Slot, Step, edit_steps};
use crate::{History, Kind, Payload};

/// A node is compared with at most this many distinct siblings of its name, which bounds the cost.
const MAX_COMPARED: usize = 16;

/// The groups of merged nodes, by slot. The first node of a group is the one that the tree shows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Duplicates {
    groups: Vec<Vec<usize>>,
    group_of: HashMap<usize, usize>,
}

impl Duplicates {
    /// Finds the groups among `siblings`, the live slots sorted by parent and name.
    pub(crate) fn find(
        history: &History,
        steps: &[Step],
        slots: &[Slot],
        siblings: &[usize],
    ) -> Self {
        let mut found = Self::default();
        let place = |slot: usize| (slots[slot].parent, &slots[slot].name);
        if !siblings
            .windows(2)
            .any(|pair| place(pair[0]) == place(pair[1]))
        {
            return found;
        }

        let children_of = |&directory: &usize| {
            let first = siblings.partition_point(|&slot| slots[slot].parent < directory);
            let rest = siblings[first..].iter().copied();
            rest.take_while(move |&slot| slots[slot].parent == directory)
        };
        let includes = |a: usize, b: usize| includes(history, steps, &slots[a], &slots[b]);

        let mut directories = vec![vec![ROOT_SLOT]];
        while let Some(directory) = directories.pop() {
            let mut children: Vec<_> = directory.iter().flat_map(children_of).collect();
            children.sort_by_key(|&slot| (&slots[slot].name, slot));

            for named in children.chunk_by(|&a, &b| slots[a].name == slots[b].name) {
                let mut groups: Vec<Vec<usize>> = Vec::new();
                for &slot in named {
                    let mut compared = groups.iter_mut().take(MAX_COMPARED);
                    match compared
                        .find(|group| includes(group[0], slot) || includes(slot, group[0]))
                    {
                        Some(group) if includes(group[0], slot) => group.push(slot),
                        Some(group) => group.insert(0, slot),
                        None => groups.push(vec![slot]),
                    }
                }

                for group in groups {
                    found.add(&group);
                    directories.extend((slots[group[0]].kind == Kind::Directory).then_some(group));
                }
            }
        }

        found
    }

    fn add(&mut self, group: &[usize]) {
        if group.len() > 1 {
            let number = self.groups.len();
            self.group_of
                .extend(group.iter().map(|&slot| (slot, number)));
            self.groups.push(group.to_vec());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns the slots of all groups.
    pub(crate) fn slots(&self) -> impl Iterator<Item = usize> {
        self.groups.iter().flatten().copied()
    }

    /// Returns the group of a slot, which is empty unless the slot is merged with others.
    pub(crate) fn group(&self, slot: usize) -> &[usize] {
        self.group_of
            .get(&slot)
            .map_or(&[], |&group| &self.groups[group])
    }

    /// Returns the slot that the tree shows in place of `slot`.
    pub(crate) fn shown(&self, slot: usize) -> usize {
        self.group(slot).first().copied().unwrap_or(slot)
    }
}

/// Whether `shown` can stand for its sibling `other`. That holds for directories that were created
/// with one name, for equal files, and for files created with one name if `shown` once had the
/// other's content.
fn includes(history: &History, steps: &[Step], shown: &Slot, other: &Slot) -> bool {
    let payload = |op| history.get(op).map(|op| &op.payload);
    let first_name = |node: &Slot| match payload(node.id) {
        Some(Payload::Create { name, .. }) => Some(name),
        _ => None,
    };
    let mut past_blobs =
        edit_steps(steps, shown).filter_map(|at| history.get(steps[at].op)?.content());
    match (shown.kind, other.kind) {
        (Kind::File, Kind::File) | (Kind::Symlink, Kind::Symlink) if shown.blob == other.blob => {
            true
        }
        _ if shown.kind != other.kind || first_name(shown) != first_name(other) => false,
        _ => other.edited.is_none() || past_blobs.any(|blob| blob == other.blob),
    }
}
