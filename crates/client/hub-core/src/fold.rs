//! The fold of the sorted ops, maintained incrementally by undo and redo (hub §2.3, §2.4).

use std::collections::HashSet;
use std::mem;
use std::sync::Arc;

use crate::op::check_destination;
use crate::{
    BlobId, Frontier, History, InvalidOp, Kind, MissingOp, NodeId, Op, OpId, Payload, ROOT, TRASH,
    Tree,
};

pub(crate) const ROOT_SLOT: usize = 0;
pub(crate) const TRASH_SLOT: usize = 1;

/// A node. Slots are numbered in order of creation, so the ids of all but the first two ascend.
#[derive(Clone, Debug)]
pub(crate) struct Slot {
    pub(crate) id: NodeId,
    pub(crate) kind: Kind,
    /// The root and the trash are their own parents.
    pub(crate) parent: usize,
    /// Shared, so that a delete does not copy a name of any length.
    pub(crate) name: Arc<str>,
    pub(crate) blob: BlobId,
    pub(crate) executable: bool,
    pub(crate) private: bool,
    /// The step that last set the parent.
    pub(crate) placed: usize,
    /// The step that last set the content.
    pub(crate) edited: Option<usize>,
    children: usize,
}

/// Returns the slot of a node.
pub(crate) fn slot_of(slots: &[Slot], id: NodeId) -> Option<usize> {
    match id {
        ROOT => Some(ROOT_SLOT),
        TRASH => Some(TRASH_SLOT),
        // A new file's content usually follows its creation.
        _ if slots.last()?.id == id => Some(slots.len() - 1),
        _ => {
            let found = slots[TRASH_SLOT + 1..].binary_search_by_key(&id, |slot| slot.id);
            found.ok().map(|at| TRASH_SLOT + 1 + at)
        }
    }
}

/// Returns the steps that set a file's content, last first.
pub(crate) fn edit_steps<'a>(steps: &'a [Step], file: &Slot) -> impl Iterator<Item = usize> + 'a {
    std::iter::successors(file.edited, |&at| match steps[at].effect {
        Effect::Edit { old_edited, .. } => old_edited,
        _ => None,
    })
}

/// Returns the steps that set a node's parent, last first. Its creation ends the list.
pub(crate) fn placement_steps<'a>(
    steps: &'a [Step],
    node: &Slot,
) -> impl Iterator<Item = usize> + 'a {
    std::iter::successors(Some(node.placed), |&at| match steps[at].effect {
        Effect::Move { old_placed, .. } => Some(old_placed),
        _ => None,
    })
}

/// An op and its effect, with the replaced values that an undo needs.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) op: OpId,
    pub(crate) effect: Effect,
}

#[derive(Clone, Debug)]
pub(crate) enum Effect {
    Invalid(InvalidOp),
    /// A move that was skipped because of the parent edge set at step `winner`.
    Cycle {
        slot: usize,
        winner: usize,
    },
    Create,
    /// A move or delete.
    Move {
        slot: usize,
        parent: usize,
        old_parent: usize,
        old_name: Arc<str>,
        old_placed: usize,
    },
    Edit {
        slot: usize,
        old_blob: BlobId,
        old_edited: Option<usize>,
    },
    SetExecutable {
        slot: usize,
        old_executable: bool,
    },
    SetPrivate {
        slot: usize,
        old_private: bool,
    },
    Resolve {
        node: NodeId,
        loser: OpId,
    },
}

/// The result of applying one version's ops in id order, before edits revive deleted nodes.
#[derive(Clone, Debug)]
pub struct Fold {
    pub(crate) version: Frontier,
    pub(crate) slots: Vec<Slot>,
    pub(crate) steps: Vec<Step>,
}

impl Default for Fold {
    fn default() -> Self {
        Self::new()
    }
}

impl Fold {
    /// The fold of the empty version.
    pub fn new() -> Self {
        let mut fold = Self {
            version: Frontier::default(),
            slots: Vec::new(),
            steps: Vec::new(),
        };
        fold.create(ROOT, Kind::Directory, ROOT_SLOT, "");
        fold.create(TRASH, Kind::Directory, TRASH_SLOT, "");
        fold
    }

    /// The current version.
    pub fn version(&self) -> &Frontier {
        &self.version
    }

    /// Moves to any other version, undoing and redoing only the ops from the first difference on.
    /// Fails without a change unless `history` has both versions.
    pub fn update(&mut self, history: &History, version: &Frontier) -> Result<(), MissingOp> {
        let version = history.canonical(version)?;
        let removed = history.difference(&self.version, &version)?;
        let mut redo = history.difference(&version, &self.version)?;

        let firsts = removed.first().into_iter().chain(redo.first());
        if let Some(first) = firsts.map(|op| op.id).min() {
            let keep = self.steps.partition_point(|step| step.op < first);
            let removed: HashSet<_> = removed.iter().map(|op| op.id).collect();
            for step in self.steps[keep..].iter() {
                if !removed.contains(&step.op) {
                    redo.push(history.get(step.op).ok_or(MissingOp(step.op))?);
                }
            }
            redo.sort_by_key(|op| op.id);

            for step in self.steps.split_off(keep).into_iter().rev() {
                self.undo(step.effect);
            }

            self.steps.reserve(redo.len());
            for op in redo {
                let effect = self.apply(op).unwrap_or_else(Effect::Invalid);
                self.steps.push(Step { op: op.id, effect });
            }
        }

        self.version = version;
        Ok(())
    }

    /// Derives the state and conflicts of the current version, in time linear in its size.
    /// `history` must have that version.
    pub fn tree(&self, history: &History) -> Tree {
        Tree::new(
            history,
            self.version.clone(),
            self.slots.clone(),
            &self.steps,
        )
    }

    pub(crate) fn into_tree(self, history: &History) -> Tree {
        Tree::new(history, self.version, self.slots, &self.steps)
    }

    fn apply(&mut self, op: &Op) -> Result<Effect, InvalidOp> {
        if matches!(op.id, ROOT | TRASH) {
            return Err(InvalidOp::ReservedNode);
        }
        match &op.payload {
            Payload::Create { kind, parent, name } => {
                let parent = self.destination(*parent, name)?;
                self.create(op.id, *kind, parent, name);
                Ok(Effect::Create)
            }
            Payload::Move { node, parent, name } => {
                let slot = self.target(*node)?;
                let parent = self.destination(*parent, name)?;
                Ok(match self.cycle_winner(slot, parent) {
                    Some(winner) => Effect::Cycle { slot, winner },
                    None => self.place(slot, parent, name.as_str().into()),
                })
            }
            Payload::Delete { node } | Payload::Untrack { node } => {
                let slot = self.target(*node)?;
                Ok(self.place(slot, TRASH_SLOT, self.slots[slot].name.clone()))
            }
            &Payload::Resolve { node, loser } => Ok(Effect::Resolve { node, loser }),
            &Payload::SetExecutable { node, executable } => {
                let slot = self.file(node)?;
                Ok(Effect::SetExecutable {
                    slot,
                    old_executable: mem::replace(&mut self.slots[slot].executable, executable),
                })
            }
            &Payload::SetPrivate { node, private } => {
                let slot = self.target(node)?;
                Ok(Effect::SetPrivate {
                    slot,
                    old_private: mem::replace(&mut self.slots[slot].private, private),
                })
            }
            Payload::SetContent { node, blob, .. } => {
                let slot = self.file(*node)?;
                let file = &mut self.slots[slot];
                Ok(Effect::Edit {
                    slot,
                    old_blob: mem::replace(&mut file.blob, *blob),
                    old_edited: file.edited.replace(self.steps.len()),
                })
            }
        }
    }

    fn undo(&mut self, effect: Effect) {
        match effect {
            Effect::Invalid(_) | Effect::Cycle { .. } | Effect::Resolve { .. } => {}
            Effect::SetExecutable {
                slot,
                old_executable,
            } => self.slots[slot].executable = old_executable,
            Effect::SetPrivate { slot, old_private } => self.slots[slot].private = old_private,
            Effect::Create => {
                if let Some(slot) = self.slots.pop() {
                    self.slots[slot.parent].children -= 1;
                }
            }
            Effect::Move {
                slot,
                old_parent,
                old_name,
                old_placed,
                ..
            } => {
                self.place(slot, old_parent, old_name);
                self.slots[slot].placed = old_placed;
            }
            Effect::Edit {
                slot,
                old_blob,
                old_edited,
            } => {
                self.slots[slot].blob = old_blob;
                self.slots[slot].edited = old_edited;
            }
        }
    }

    fn target(&self, node: NodeId) -> Result<usize, InvalidOp> {
        match node {
            ROOT | TRASH => Err(InvalidOp::ReservedNode),
            _ => slot_of(&self.slots, node).ok_or(InvalidOp::UnknownNode),
        }
    }

    fn file(&self, node: NodeId) -> Result<usize, InvalidOp> {
        let slot = self.target(node)?;
        match self.slots[slot].kind {
            Kind::File | Kind::Symlink => Ok(slot),
            Kind::Directory => Err(InvalidOp::NotAFile),
        }
    }

    fn destination(&self, parent: NodeId, name: &str) -> Result<usize, InvalidOp> {
        let slot = slot_of(&self.slots, parent);
        check_destination(slot.map(|slot| self.slots[slot].kind), name)?;
        slot.ok_or(InvalidOp::UnknownParent)
    }

    /// If moving `slot` into `parent` would form a cycle, the last step that set an edge of it.
    fn cycle_winner(&self, slot: usize, parent: usize) -> Option<usize> {
        if slot == parent {
            return Some(self.steps.len());
        }
        if self.slots[slot].children == 0 || self.slots[slot].parent == parent {
            return None;
        }
        let mut at = parent;
        let mut winner = 0;
        while at != slot && at > TRASH_SLOT {
            winner = winner.max(self.slots[at].placed);
            at = self.slots[at].parent;
        }
        (at == slot).then_some(winner)
    }

    fn create(&mut self, id: NodeId, kind: Kind, parent: usize, name: &str) {
        self.slots.push(Slot {
            id,
            kind,
            parent,
            name: name.into(),
            blob: BlobId::EMPTY,
            executable: false,
            private: false,
            placed: self.steps.len(),
            edited: None,
            children: 0,
        });
        self.slots[parent].children += 1;
    }

    fn place(&mut self, slot: usize, parent: usize, name: Arc<str>) -> Effect {
        let old_parent = mem::replace(&mut self.slots[slot].parent, parent);
        self.slots[old_parent].children -= 1;
        self.slots[parent].children += 1;
        Effect::Move {
            slot,
            parent,
            old_parent,
            old_name: mem::replace(&mut self.slots[slot].name, name),
            old_placed: mem::replace(&mut self.slots[slot].placed, self.steps.len()),
        }
    }
}
