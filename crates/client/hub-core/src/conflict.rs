//! Conflicts, which are derived from a version's ops (hub §1.5, §2.2–2.5).

use crate::fold::{Effect, Slot, Step, placement_steps};
use crate::{BlobId, History, InvalidOp, NodeId, Op, OpId, Payload};

/// A conflict in a tree. Concurrent moves of a ref are in [`PublishedRef`](crate::PublishedRef).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The affected node; see [`Tree::last_path`](crate::Tree::last_path). For an invalid op, it
    /// may not exist.
    pub node: NodeId,
    /// The details.
    pub kind: ConflictKind,
    /// Whether the conflict needs no more attention: both sides made the same change, or a
    /// [`Payload::Resolve`] names it. A conflict that hides no content is also settled by a later
    /// move, edit or delete of the node that has seen both sides.
    pub settled: bool,
}

/// The cause of a conflict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConflictKind {
    /// The op had no effect.
    InvalidOp { op: OpId, reason: InvalidOp },
    /// The move `loser` was skipped because it would have formed a cycle.
    Cycle { winner: OpId, loser: OpId },
    /// The node was moved or deleted concurrently.
    SameNodeMove { winner: OpId, loser: OpId },
    /// The node was moved while an ancestor was deleted, and is live.
    Revived { delete: OpId, moved: OpId },
    /// The file does not show the edit `loser`, and no later edit was derived from it. See
    /// [`Tree::patches`](crate::Tree::patches).
    Content {
        winner: OpId,
        loser: OpId,
        winner_blob: BlobId,
        loser_blob: BlobId,
    },
    /// An edit undid the delete of `restored`, which is the file or an ancestor.
    EditRevived {
        edit: OpId,
        delete: OpId,
        restored: NodeId,
    },
    /// The sibling `winner` has the same name, so the node is projected with a suffix.
    NameCollision { winner: NodeId },
    /// The delete had not seen the edit but could not be undone, usually because it followed a
    /// concurrent delete. hub's original design drops such an edit without a conflict.
    EditNotRevived {
        edit: OpId,
        delete: OpId,
        blob: BlobId,
    },
    /// The op `placed` put the node into a directory, which was deleted by an author who had not
    /// seen it there. hub's original design deletes such a node without a conflict.
    DeletedUnseen { placed: OpId, delete: OpId },
    /// A merge could not include all of the edit `loser`, so the file `sibling` has that edit's
    /// content. Deleting either file or moving the sibling ends the conflict.
    Sibling { sibling: NodeId, loser: OpId },
}

impl ConflictKind {
    /// The kind's name, such as `same-node-move`.
    pub fn label(&self) -> &'static str {
        match self {
            Self::InvalidOp { .. } => "invalid-op",
            Self::Cycle { .. } => "cycle",
            Self::SameNodeMove { .. } => "same-node-move",
            Self::Revived { .. } => "revived",
            Self::Content { .. } | Self::Sibling { .. } => "content",
            Self::EditRevived { .. } => "edit-revived",
            Self::NameCollision { .. } => "name-collision",
            Self::EditNotRevived { .. } => "edit-not-revived",
            Self::DeletedUnseen { .. } => "deleted-unseen",
        }
    }

    /// The conflicting ops, the prevailing one first. Empty for a name collision.
    pub fn ops(&self) -> Vec<OpId> {
        match *self {
            Self::InvalidOp { op, .. } => vec![op],
            Self::Cycle { winner, loser }
            | Self::SameNodeMove { winner, loser }
            | Self::Content { winner, loser, .. } => vec![winner, loser],
            Self::Revived { delete, moved } => vec![moved, delete],
            Self::EditRevived { edit, delete, .. } => vec![edit, delete],
            Self::EditNotRevived { edit, delete, .. } => vec![delete, edit],
            Self::DeletedUnseen { placed, delete } => vec![delete, placed],
            Self::Sibling { sibling, loser } => vec![sibling, loser],
            Self::NameCollision { .. } => Vec::new(),
        }
    }
}

/// Reports the ops that were skipped, and the moves that a concurrent move has overwritten.
pub(crate) fn report_losers(
    history: &History,
    steps: &[Step],
    slots: &[Slot],
    conflicts: &mut Vec<(NodeId, ConflictKind)>,
) {
    for step in steps {
        match step.effect {
            Effect::Invalid(reason) => {
                let node = history.get(step.op).map_or(step.op, Op::node);
                conflicts.push((
                    node,
                    ConflictKind::InvalidOp {
                        op: step.op,
                        reason,
                    },
                ));
            }
            Effect::Cycle { slot, winner } => {
                let winner = steps[winner].op;
                let loser = step.op;
                conflicts.push((slots[slot].id, ConflictKind::Cycle { winner, loser }));
            }
            _ => {}
        }
    }
    for slot in slots.iter().skip(2) {
        let is_move = |&at: &usize| matches!(steps[at].effect, Effect::Move { .. });
        let moves = || placement_steps(steps, slot).take_while(is_move);
        if moves().nth(1).is_none() {
            continue;
        }
        let heads = history.canonical(&moves().map(|at| steps[at].op).collect::<Vec<_>>());
        if let Some((&winner, losers)) = heads.unwrap_or_default().split_last() {
            let conflict = |&loser| (slot.id, ConflictKind::SameNodeMove { winner, loser });
            conflicts.extend(losers.iter().map(conflict));
        }
    }
}

/// The state of a conflict's node.
#[derive(Clone, Copy)]
pub(crate) enum Fate<'a> {
    Live(&'a Slot),
    /// Has the node's ancestor-or-self that is directly in the trash.
    Deleted(&'a Slot),
    Unknown,
}

/// Whether the ops settle a conflict without a [`Payload::Resolve`]. Conflicts of content are
/// decided by their [lineage](crate::lineage).
pub(crate) fn is_settled(
    history: &History,
    steps: &[Step],
    fate: Fate<'_>,
    kind: &ConflictKind,
) -> bool {
    let ops = kind.ops();
    let has_seen = |at: usize| ops.iter().all(|&op| history.precedes(op, steps[at].op));
    let is_removal = |op| {
        let payload = payload(history, op);
        matches!(
            payload,
            Some(Payload::Delete { .. } | Payload::Untrack { .. })
        )
    };
    match (kind, fate) {
        (&ConflictKind::SameNodeMove { winner, loser }, _)
            if payload(history, winner) == payload(history, loser)
                || (is_removal(winner) && is_removal(loser)) =>
        {
            true
        }
        (ConflictKind::EditNotRevived { blob, .. }, _) => *blob == BlobId::EMPTY,
        (ConflictKind::InvalidOp { .. }, _) | (_, Fate::Unknown) => has_seen(steps.len() - 1),
        (
            ConflictKind::NameCollision { .. }
            | ConflictKind::Content { .. }
            | ConflictKind::DeletedUnseen { .. },
            _,
        ) => false,
        (_, Fate::Deleted(top)) => has_seen(top.placed),
        // This conflict disappears with the node's next move.
        (ConflictKind::SameNodeMove { .. }, Fate::Live(_)) => false,
        (_, Fate::Live(slot)) => has_seen(slot.placed) || slot.edited.is_some_and(has_seen),
    }
}

fn payload(history: &History, op: OpId) -> Option<&Payload> {
    history.get(op).map(|op| &op.payload)
}
