//! Conflicts, which are derived from a version's ops (hub §1.5, §2.2–2.5).

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::fold::{Effect, Slot, Step};
use crate::{BlobId, History, InvalidOp, NodeId, Op, OpId, Payload};

/// A conflict in a tree. Concurrent moves of a ref are in [`PublishedRef`](crate::PublishedRef).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// The affected node; see [`Tree::last_path`](crate::Tree::last_path). For an invalid op, it
    /// may not exist.
    pub node: NodeId,
    /// The details.
    pub kind: ConflictKind,
    /// Whether the conflict needs no more attention: both sides made the same change, or a later op
    /// on the node has seen both. If the node is not live, any later op counts, except that a dropped
    /// edit stays unsettled until its content is written to a file again.
    pub settled: bool,
}

/// The cause of a conflict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConflictKind {
    /// The op had no effect.
    InvalidOp { op: OpId, reason: InvalidOp },
    /// The move `loser` was skipped because it would have formed a cycle.
    Cycle { winner: OpId, loser: OpId },
    /// The node was moved or deleted concurrently.
    SameNodeMove { winner: OpId, loser: OpId },
    /// The node was moved while an ancestor was deleted, and is live.
    Revived { delete: OpId, moved: OpId },
    /// The file was edited concurrently.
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
    /// concurrent delete. The specification drops such an edit without a conflict.
    EditNotRevived {
        edit: OpId,
        delete: OpId,
        blob: BlobId,
    },
}

impl ConflictKind {
    /// The kind's name, such as `same-node-move`.
    pub fn label(&self) -> &'static str {
        match self {
            Self::InvalidOp { .. } => "invalid-op",
            Self::Cycle { .. } => "cycle",
            Self::SameNodeMove { .. } => "same-node-move",
            Self::Revived { .. } => "revived",
            Self::Content { .. } => "content",
            Self::EditRevived { .. } => "edit-revived",
            Self::NameCollision { .. } => "name-collision",
            Self::EditNotRevived { .. } => "edit-not-revived",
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
            Self::NameCollision { .. } => Vec::new(),
        }
    }
}

/// Reports the ops that were skipped, or overwritten by a concurrent op.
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
                let (winner, loser) = (steps[winner].op, step.op);
                conflicts.push((slots[slot].id, ConflictKind::Cycle { winner, loser }));
            }
            _ => {}
        }
    }
    for slot in slots.iter().skip(2) {
        for (winner, loser) in overwritten(history, steps, Some(slot.placed)) {
            conflicts.push((slot.id, ConflictKind::SameNodeMove { winner, loser }));
        }
        for (winner, loser) in overwritten(history, steps, slot.edited) {
            if let Some(&Payload::SetContent { blob, .. }) = payload(history, loser) {
                let kind = ConflictKind::Content {
                    winner,
                    loser,
                    winner_blob: slot.blob,
                    loser_blob: blob,
                };
                conflicts.push((slot.id, kind));
            }
        }
    }
}

/// The winner and loser pairs among a node's moves or among its edits, given the last of them.
fn overwritten(history: &History, steps: &[Step], last: Option<usize>) -> Vec<(OpId, OpId)> {
    let previous = |&at: &usize| match steps[at].effect {
        Effect::Move { old_placed, .. } => {
            Some(old_placed).filter(|&at| !matches!(steps[at].effect, Effect::Create))
        }
        Effect::Edit { old_edited, .. } => old_edited,
        _ => None,
    };
    if last.as_ref().and_then(previous).is_none() {
        return Vec::new();
    }
    let ops = std::iter::successors(last, previous).map(|at| steps[at].op);
    let heads = history.canonical(&Vec::from_iter(ops)).unwrap_or_default();
    match heads.split_last() {
        Some((&winner, losers)) => losers.iter().map(|&loser| (winner, loser)).collect(),
        None => Vec::new(),
    }
}

/// For the content of each dropped edit, the last step that writes it to a file.
pub(crate) fn rewrites(
    history: &History,
    steps: &[Step],
    conflicts: &[(NodeId, ConflictKind)],
) -> HashMap<BlobId, usize> {
    let mut last = HashMap::new();
    for (_, kind) in conflicts {
        if let ConflictKind::EditNotRevived { blob, .. } = kind {
            last.insert(*blob, 0);
        }
    }
    if !last.is_empty() {
        for (at, step) in steps.iter().enumerate() {
            if let Some(Payload::SetContent { blob, .. }) = payload(history, step.op) {
                last.entry(*blob).and_modify(|last| *last = at);
            }
        }
    }
    last
}

/// Computes [`Conflict::settled`]. `node` is the affected node if it is live.
pub(crate) fn is_settled(
    history: &History,
    steps: &[Step],
    rewrites: &HashMap<BlobId, usize>,
    node: Option<&Slot>,
    kind: &ConflictKind,
) -> bool {
    let ops = kind.ops();
    let has_seen = |at: usize| ops.iter().all(|&op| history.precedes(op, steps[at].op));
    match (kind, node) {
        (ConflictKind::NameCollision { .. }, _) => false,
        (
            &(ConflictKind::SameNodeMove { winner, loser }
            | ConflictKind::Content { winner, loser, .. }),
            _,
        ) if payload(history, winner) == payload(history, loser) => true,
        (ConflictKind::EditNotRevived { blob, .. }, _) => {
            *blob == BlobId::EMPTY || rewrites.get(blob).copied().is_some_and(has_seen)
        }
        (ConflictKind::InvalidOp { .. }, _) | (_, None) => has_seen(steps.len() - 1),
        // These disappear once they are resolved. A rename does not resolve concurrent edits.
        (ConflictKind::SameNodeMove { .. } | ConflictKind::Content { .. }, Some(_)) => false,
        (_, Some(slot)) => has_seen(slot.placed) || slot.edited.is_some_and(has_seen),
    }
}

fn payload(history: &History, op: OpId) -> Option<&Payload> {
    history.get(op).map(|op| &op.payload)
}
