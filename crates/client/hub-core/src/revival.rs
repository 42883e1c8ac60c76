//! Deletes and their concurrent ops: nodes that survive because of an edit (hub §2.3) or a move
//! (hub §2.5), and nodes that are deleted unseen.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;

use crate::fold::{Effect, ROOT_SLOT, Slot, Step, TRASH_SLOT, placement_steps};
use crate::{ConflictKind, History, Kind, NodeId, OpId, Payload};

/// For each node, the root or its ancestor-or-self that is directly in the trash (a union-find).
struct Tops(Vec<usize>);

impl Tops {
    fn new(slots: &[Slot]) -> Self {
        let link = |(at, slot): (usize, &Slot)| match slot.parent {
            TRASH_SLOT => at,
            parent => parent,
        };
        Self(slots.iter().enumerate().map(link).collect())
    }

    fn find(&mut self, mut slot: usize) -> usize {
        while self.0[slot] != slot {
            self.0[slot] = self.0[self.0[slot]];
            slot = self.0[slot];
        }
        slot
    }
}

/// Restores the deleted nodes that contain an edit that the delete had not seen, and reports the
/// conflicts. Returns, for each slot, the root or its ancestor-or-self that is then directly in the
/// trash.
pub(crate) fn revive_edited(
    history: &History,
    steps: &[Step],
    slots: &mut [Slot],
    conflicts: &mut Vec<(NodeId, ConflictKind)>,
) -> Vec<usize> {
    let mut tops = Tops::new(slots);
    let mut edits: Vec<_> = steps
        .iter()
        .filter_map(|step| match step.effect {
            Effect::Edit { slot, .. } if tops.find(slot) != ROOT_SLOT => Some((slot, step.op)),
            _ => None,
        })
        .collect();

    let mut blocked = BTreeMap::new();
    let mut changed = true;
    while std::mem::take(&mut changed) {
        blocked.clear();
        edits.retain(|&(file, edit)| {
            loop {
                let top = tops.find(file);
                if top == ROOT_SLOT {
                    return false;
                }

                let Step { op: delete, effect } = &steps[slots[top].placed];
                let (&delete, &Effect::Move { old_parent, .. }) = (delete, effect) else {
                    return false;
                };
                if history.precedes(edit, delete) || is_untracked(history, steps, &slots[top]) {
                    return true;
                }
                if old_parent == TRASH_SLOT || tops.find(old_parent) == top {
                    blocked.insert(file, (edit, delete));
                    return true;
                }

                slots[top].parent = old_parent;
                tops.0[top] = old_parent;
                changed = true;

                let restored = slots[top].id;
                let kind = ConflictKind::EditRevived {
                    edit,
                    delete,
                    restored,
                };
                conflicts.push((slots[file].id, kind));
            }
        });
    }

    for (file, (edit, delete)) in blocked {
        if let Some(&Payload::SetContent { blob, .. }) = history.get(edit).map(|op| &op.payload) {
            let kind = ConflictKind::EditNotRevived { edit, delete, blob };
            conflicts.push((slots[file].id, kind));
        }
    }

    (0..slots.len()).map(|slot| tops.find(slot)).collect()
}

/// Whether the last move of a node was a [`Payload::Untrack`].
pub(crate) fn is_untracked(history: &History, steps: &[Step], node: &Slot) -> bool {
    let op = steps.get(node.placed).and_then(|step| history.get(step.op));
    op.is_some_and(|op| op.payload == Payload::Untrack { node: node.id })
}

/// Reports the top-most files and non-empty directories that were deleted with an ancestor,
/// although no delete of that ancestor had seen them there. `tops` is the result of
/// [`revive_edited`].
pub(crate) fn report_unseen(
    history: &History,
    steps: &[Step],
    slots: &[Slot],
    tops: &[usize],
    conflicts: &mut Vec<(NodeId, ConflictKind)>,
) {
    let mut children: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for slot in (TRASH_SLOT + 1..slots.len()).filter(|&slot| tops[slot] != ROOT_SLOT) {
        children.entry(slots[slot].parent).or_default().push(slot);
    }

    // Returns the old and the new parent of a move.
    let parents = |at: usize| match steps[at].effect {
        Effect::Move {
            old_parent, parent, ..
        } => Some((old_parent, parent)),
        _ => None,
    };

    for &top in children.get(&TRASH_SLOT).into_iter().flatten() {
        let is_delete = |&at: &usize| parents(at).is_some_and(|(_, to)| to == TRASH_SLOT);
        let deletes = placement_steps(steps, &slots[top]).take_while(is_delete);
        let deletes: Vec<OpId> = deletes.map(|at| steps[at].op).collect();
        let Some(&delete) = deletes.first() else {
            continue;
        };

        let is_kept = is_untracked(history, steps, &slots[top]);
        let mut queue = children.get(&top).cloned().unwrap_or_default();
        while let Some(slot) = queue.pop().filter(|_| !is_kept) {
            // A rename leaves the node where it is, and so does a delete that an edit has undone.
            let stays =
                |&at: &usize| parents(at).is_some_and(|(from, to)| to == from || to == TRASH_SLOT);
            let arrival = placement_steps(steps, &slots[slot]).find(|at| !stays(at));
            let placed = arrival.map_or(slots[slot].id, |at| steps[at].op);
            let below = children.get(&slot);
            if deletes
                .iter()
                .any(|&delete| history.precedes(placed, delete))
            {
                queue.extend(below.into_iter().flatten());
            } else if slots[slot].kind.has_content() || below.is_some() {
                let kind = ConflictKind::DeletedUnseen { placed, delete };
                conflicts.push((slots[slot].id, kind));
            }
        }
    }
}

/// The parent of every node at every step.
struct Timeline<'a> {
    slots: &'a [Slot],
    /// For moved nodes: each parent, with the first step before which it is in effect.
    parents: HashMap<usize, Vec<(usize, usize)>>,
}

impl Timeline<'_> {
    /// The parents that `slot` had just before the steps in `span`, each with its part of the span.
    fn parents(
        &self,
        slot: usize,
        span: RangeInclusive<usize>,
        mut visit: impl FnMut(usize, RangeInclusive<usize>),
    ) {
        let unmoved = [(self.slots[slot].placed + 1, self.slots[slot].parent)];
        let parents = self.parents.get(&slot).map_or(&unmoved[..], Vec::as_slice);
        let mut end = *span.end();
        let known = parents.partition_point(|&(from, _)| from <= end);
        for &(from, parent) in parents[..known].iter().rev() {
            visit(parent, from.max(*span.start())..=end);
            if from <= *span.start() {
                break;
            }
            end = from - 1;
        }
    }

    /// Marks `roots` and every directory that may have been inside one of them at some step.
    fn descendants(&self, roots: impl Iterator<Item = usize>) -> Vec<bool> {
        let mut children = vec![Vec::new(); self.slots.len()];
        for slot in TRASH_SLOT + 1..self.slots.len() {
            if self.slots[slot].kind == Kind::Directory {
                self.parents(slot, 0..=usize::MAX, |parent, _| {
                    children[parent].push(slot)
                });
            }
        }
        let mut marked = vec![false; self.slots.len()];
        let mut queue: Vec<_> = roots.into_iter().collect();
        while let Some(slot) = queue.pop() {
            marked[slot] = true;
            queue.append(&mut children[slot]);
        }
        marked
    }
}

/// Reports the live nodes that were moved concurrently with the delete of an ancestor (hub §2.4).
pub(crate) fn report_moved(
    history: &History,
    steps: &[Step],
    slots: &[Slot],
    live: &[bool],
    conflicts: &mut Vec<(NodeId, ConflictKind)>,
) {
    let mut parents = HashMap::new();
    let mut moves = BTreeMap::<usize, Vec<usize>>::new();
    let mut deletes = HashMap::new();

    for (at, step) in steps.iter().enumerate() {
        let Effect::Move {
            slot,
            parent,
            old_parent,
            old_placed,
            ..
        } = step.effect
        else {
            continue;
        };
        let created = || vec![(old_placed + 1, old_parent)];
        let timeline = parents.entry(slot).or_insert_with(created);
        if parent != old_parent {
            timeline.push((at + 1, parent));
        }

        if parent != TRASH_SLOT && live[slot] {
            moves.entry(slot).or_default().push(at);
        }
        if parent == TRASH_SLOT && slots[slot].placed == at && slots[slot].kind == Kind::Directory {
            deletes.insert(slot, at);
        }
    }
    if deletes.is_empty() || moves.is_empty() {
        return;
    }

    let timeline = Timeline { slots, parents };
    let relevant = timeline.descendants(deletes.keys().copied());
    for (slot, moves) in moves {
        // Each entry is `slot` or an ancestor, and the steps before which it was one.
        let mut queue: Vec<_> = moves
            .last()
            .map(|&last| (slot, 0..=last))
            .into_iter()
            .collect();
        while let Some((ancestor, span)) = queue.pop() {
            if let Some(&deleted) = deletes.get(&ancestor).filter(|_| ancestor != slot) {
                let first = moves.partition_point(|at| at < span.start());
                let inside = |&&at: &&usize| span.contains(&at.min(deleted));
                for &at in moves[first..].iter().take_while(inside) {
                    let delete = steps[deleted].op;
                    let moved = steps[at].op;
                    if !history.precedes(delete.min(moved), delete.max(moved)) {
                        conflicts.push((slots[slot].id, ConflictKind::Revived { delete, moved }));
                    }
                }
            }

            timeline.parents(ancestor, span, |parent, span| {
                if relevant[parent] {
                    queue.push((parent, span));
                }
            });
        }
    }
}
