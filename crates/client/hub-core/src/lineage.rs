//! The lineage of a file's contents: the earlier edits from which each edit was derived.
//!
//! The specification (hub §2.3) lets any later edit settle a conflict, although its author saw only the
//! winning content. Here an edit supersedes only the content that it was derived from, so the losing
//! content stays in a conflict until a merge includes it or a user resolves the conflict.

use std::collections::{HashMap, HashSet};

use crate::fold::{Slot, Step, edit_steps};
use crate::{BlobId, ConflictKind, History, OpId, Payload};

struct Edit {
    op: OpId,
    blob: BlobId,
    /// The positions of the edits that this one was derived from.
    parents: Vec<usize>,
    is_superseded: bool,
}

/// Returns a conflict for each edit of `file` that is neither current nor superseded, and whether an
/// equal edit or `is_resolved` settles that conflict.
pub(crate) fn content_conflicts(
    history: &History,
    steps: &[Step],
    file: &Slot,
    is_resolved: impl Fn(OpId) -> bool,
) -> Vec<(ConflictKind, bool)> {
    if edit_steps(steps, file).nth(1).is_none() {
        return Vec::new();
    }
    let edits = lineage(history, steps, file);
    let winner = edits.len() - 1;
    let losers: Vec<_> = (0..winner).filter(|&at| !edits[at].is_superseded).collect();
    let mut by_blob: HashMap<_, Vec<_>> = HashMap::new();
    for edit in edits.iter().rev().filter(|_| !losers.is_empty()) {
        by_blob.entry(edit.blob).or_default().push(edit);
    }
    let describe = |at: usize| {
        let loser = &edits[at];
        // An earlier state that the loser went back to does not count as an equal edit.
        let stands_for_loser = |other: &&Edit| {
            let is_handled = other.is_superseded || is_resolved(other.op);
            other.op > loser.op || (is_handled && !history.precedes(other.op, loser.op))
        };
        let settled = is_resolved(loser.op) || by_blob[&loser.blob].iter().any(stands_for_loser);
        let kind = ConflictKind::Content {
            winner: edits[winner].op,
            loser: loser.op,
            winner_blob: file.blob,
            loser_blob: loser.blob,
            patches: if settled {
                Vec::new()
            } else {
                patches(&edits, winner, at)
            },
        };
        (kind, settled)
    };
    losers.into_iter().map(describe).collect()
}

/// Returns the edits of a file in id order.
fn lineage(history: &History, steps: &[Step], file: &Slot) -> Vec<Edit> {
    let ops: Vec<_> = edit_steps(steps, file)
        .filter_map(|at| history.get(steps[at].op))
        .collect();
    let mut edits: Vec<Edit> = Vec::with_capacity(ops.len());
    for op in ops.into_iter().rev() {
        let Payload::SetContent { blob, replaces, .. } = &op.payload else {
            continue;
        };
        // No ancestor has a greater id than the last dependency.
        let older = edits.partition_point(|edit| Some(&edit.op) <= op.deps.last());
        let last_seen = |blob: Option<&BlobId>| {
            edits[..older].iter().rposition(|edit| {
                blob.is_none_or(|blob| *blob == edit.blob) && history.precedes(edit.op, op.id)
            })
        };
        let parents = match &replaces[..] {
            [] => last_seen(None).into_iter().collect::<Vec<_>>(),
            blobs => blobs
                .iter()
                .filter_map(|blob| last_seen(Some(blob)))
                .collect::<Vec<_>>(),
        };
        for &parent in &parents {
            edits[parent].is_superseded = true;
        }
        edits.push(Edit {
            op: op.id,
            blob: *blob,
            parents,
            is_superseded: false,
        });
    }
    edits
}

/// Returns the edits that `loser` includes and `winner` does not, with consecutive ones combined.
///
/// If the two sides have one latest common edit, the only patch leads from that edit to `loser`. Such a patch
/// does not bring back the changes that an earlier merge has left to a sibling.
///
/// After two devices have merged each other's earlier edits, no single content is a valid base for a three-way
/// merge. The patches then leave out merges, which add nothing of their own. Equal concurrent edits count as one.
fn patches(edits: &[Edit], winner: usize, loser: usize) -> Vec<[BlobId; 2]> {
    let mut is_included = ancestors(edits, winner);
    let of_loser = ancestors(edits, loser);
    let only_of_winner = (0..=winner).filter(|&at| is_included[at] && !of_loser[at]);
    let blobs: HashSet<_> = only_of_winner.map(|at| edits[at].blob).collect();
    for at in (0..=loser).rev().filter(|&at| of_loser[at]) {
        is_included[at] |= blobs.contains(&edits[at].blob);
        for &parent in &edits[at].parents {
            is_included[parent] |= is_included[at];
        }
    }
    let mut bases: HashSet<_> = (0..=loser)
        .filter(|&at| of_loser[at] && is_included[at])
        .collect();
    for at in (0..=loser).filter(|&at| of_loser[at] && is_included[at]) {
        for parent in &edits[at].parents {
            bases.remove(parent);
        }
    }
    let blob = |at: Option<usize>| at.map_or(BlobId::EMPTY, |at| edits[at].blob);
    if bases.len() <= 1 && !is_included[loser] {
        return vec![[blob(bases.into_iter().next()), edits[loser].blob]];
    }
    let mut ranges: Vec<(Option<usize>, usize)> = Vec::new();
    for at in (0..=loser).filter(|&at| of_loser[at] && !is_included[at]) {
        let parent = match edits[at].parents[..] {
            [] => None,
            [parent] => Some(parent),
            _ => continue,
        };
        match ranges.iter_mut().rfind(|(_, last)| Some(*last) == parent) {
            Some((_, last)) => *last = at,
            None => ranges.push((parent, at)),
        }
    }
    let patch = |(base, last): (_, usize)| [blob(base), edits[last].blob];
    ranges.into_iter().map(patch).collect()
}

/// Marks `edit` and all edits that it was derived from.
fn ancestors(edits: &[Edit], edit: usize) -> Vec<bool> {
    let mut marked = vec![false; edits.len()];
    marked[edit] = true;
    for at in (0..=edit).rev() {
        for &parent in &edits[at].parents {
            marked[parent] |= marked[at];
        }
    }
    marked
}
