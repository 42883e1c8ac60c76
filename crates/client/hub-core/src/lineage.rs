//! The lineage of a file's contents: the earlier edits from which each edit was derived (hub §2.3).
//!
//! hub's original design lets any later edit settle a conflict, although its author saw only the
//! winning content. Here an edit supersedes only the content that it was derived from, so the
//! losing content stays in a conflict until a merge includes it or a user resolves the conflict.
//!
//! A content *includes* the edits that have this content, and all edits that those were derived
//! from. A merge adds no change of its own, so merging means applying each other edit that the
//! result lacks, exactly once.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::fold::{Slot, Step, edit_steps};
use crate::{BlobId, ConflictKind, History, OpId, Payload};

/// How many of the latest edits with one content are considered. The limit keeps the lineage of a
/// file that alternates between two contents linear in size.
const MAX_EQUAL_EDITS: usize = 32;

#[derive(Clone, Debug)]
struct Edit {
    op: OpId,
    blob: BlobId,
    /// The content that the author changed, or `None` for a merge.
    base: Option<BlobId>,
    /// The positions of the edits that this one was derived from.
    parents: Vec<usize>,
    is_superseded: bool,
}

/// The edits of one file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lineage {
    /// In id order, so the last edit is the current one.
    edits: Vec<Edit>,
    /// The positions of the edits that have each content, in ascending order.
    by_blob: HashMap<BlobId, Vec<usize>>,
}

impl Lineage {
    /// Returns the lineage of `file`, or `None` if the file has too few edits for a conflict.
    pub(crate) fn of(history: &History, steps: &[Step], file: &Slot) -> Option<Lineage> {
        edit_steps(steps, file).nth(1)?;
        let ops: Vec<_> = edit_steps(steps, file)
            .filter_map(|at| history.get(steps[at].op))
            .collect();

        let mut lineage = Lineage::default();
        for op in ops.into_iter().rev() {
            let Payload::SetContent { blob, replaces, .. } = &op.payload else {
                continue;
            };

            let edits = &lineage.edits;
            // No ancestor has a greater id than the last dependency.
            let older = edits.partition_point(|edit| Some(&edit.op) <= op.deps.last());
            let is_seen = |at: &usize| history.precedes(edits[*at].op, op.id);
            let mut sources = replaces.clone();
            if sources.is_empty() {
                sources.extend((0..older).rfind(is_seen).map(|at| edits[at].blob));
            }

            let mut parents = Vec::new();
            sources.retain(|source| {
                let known = parents.len();
                let seen = lineage.with_content(source, older).filter(is_seen);
                parents.extend(seen.take(MAX_EQUAL_EDITS));
                parents.len() > known
            });
            for &parent in &parents {
                lineage.edits[parent].is_superseded = true;
            }

            let position = lineage.edits.len();
            lineage.by_blob.entry(*blob).or_default().push(position);
            lineage.edits.push(Edit {
                op: op.id,
                blob: *blob,
                base: match sources[..] {
                    [] => Some(BlobId::EMPTY),
                    [source] => Some(source),
                    _ => None,
                },
                parents,
                is_superseded: false,
            });
        }

        Some(lineage)
    }

    /// Returns a conflict for each edit that is neither current nor superseded, and whether an
    /// equal edit or `is_resolved` settles that conflict.
    pub(crate) fn conflicts(
        &self,
        history: &History,
        is_resolved: impl Fn(OpId) -> bool,
    ) -> Vec<(ConflictKind, bool)> {
        let Some((winner, earlier)) = self.edits.split_last() else {
            return Vec::new();
        };

        // An equal edit can settle a conflict only if it is accounted for itself. Otherwise two
        // losers could settle each other, and their changes would be in no file.
        let mut is_handled = vec![false; self.edits.len()];
        for (at, edit) in self.edits.iter().enumerate() {
            if edit.op == winner.op || is_resolved(edit.op) {
                self.mark_with_ancestors(at, &mut is_handled);
            }
        }

        // The contents that the next merge has as its sides.
        let mut sides = HashSet::from([winner.blob]);
        let mut conflicts = Vec::new();
        let edits = earlier.iter().enumerate().rev();
        for (at, loser) in edits.filter(|(_, edit)| !edit.is_superseded) {
            let stands_for_loser = |equal: usize| {
                let other = &self.edits[equal];
                // An earlier state that the loser went back to does not count as an equal edit. Nor
                // does an edit whose successors would miss a change that the losing side has made
                // and undone.
                is_handled[equal]
                    && !history.precedes(other.op, loser.op)
                    && (is_resolved(other.op)
                        || self.changes_only_in(at, equal).all(|own| own == at))
            };
            let settled = is_resolved(loser.op)
                || self.latest_with_content(&loser.blob).any(stands_for_loser)
                || !sides.insert(loser.blob);

            let kind = ConflictKind::Content {
                winner: winner.op,
                loser: loser.op,
                winner_blob: winner.blob,
                loser_blob: loser.blob,
            };
            conflicts.push((kind, settled));
        }

        conflicts.reverse();
        conflicts
    }

    /// See [`Tree::patches`](crate::Tree::patches).
    ///
    /// If the two sides have one latest common content, the only patch leads from that content to
    /// `theirs`. Such a patch does not bring back the changes that an earlier merge has left to a
    /// sibling.
    ///
    /// After two devices have merged each other's earlier edits, no single content is a valid base
    /// for a three-way merge. The patches are then the missing edits themselves, with consecutive
    /// ones combined.
    pub(crate) fn patches(&self, ours: &[BlobId], theirs: BlobId) -> Vec<[BlobId; 2]> {
        let mut is_ours = self.included_in(ours);
        let is_theirs = self.included_in(&[theirs]);
        let their_edits = || (0..self.edits.len()).filter(|&at| is_theirs[at]);

        for at in their_edits().rev() {
            // Equal edits count as one, unless this edit undoes a change that we have and the equal
            // edit lacks.
            let stands_for_edit = |equal: usize| {
                is_ours[equal] && !self.changes_only_in(at, equal).any(|own| is_ours[own])
            };
            let blob = &self.edits[at].blob;
            if !is_ours[at] && self.latest_with_content(blob).any(stands_for_edit) {
                self.mark_with_ancestors(at, &mut is_ours);
            }
        }

        let (common, missing): (Vec<_>, Vec<_>) = their_edits().partition(|&at| is_ours[at]);
        if missing.is_empty() {
            return Vec::new();
        }

        let parents = common.iter().flat_map(|&at| &self.edits[at].parents);
        let parents: HashSet<_> = parents.collect();
        let latest = common.iter().filter(|at| !parents.contains(at));
        let bases: HashSet<_> = latest.map(|&at| self.edits[at].blob).collect();
        if bases.len() <= 1 {
            return vec![[bases.into_iter().next().unwrap_or(BlobId::EMPTY), theirs]];
        }

        // Each run is the content before its first edit, and the position of its last edit.
        let mut runs: Vec<(BlobId, usize)> = Vec::new();
        for at in missing {
            let edit = &self.edits[at];
            match runs.iter_mut().rfind(|(_, last)| edit.parents == [*last]) {
                Some((_, last)) => *last = at,
                None => runs.extend(edit.base.map(|base| (base, at))),
            }
        }
        let patch = |(base, last): (BlobId, usize)| [base, self.edits[last].blob];
        runs.into_iter().map(patch).collect()
    }

    /// Returns whether the current content includes every change that the content `blob` includes.
    pub(crate) fn is_current_derived_from(&self, blob: BlobId) -> bool {
        let current = self.edits.last().map(|edit| edit.blob);
        let is_current = self.included_in(current.as_slice());
        let is_included = self.included_in(&[blob]);
        let mut edits = self.edits.iter().enumerate();
        edits.all(|(at, edit)| !is_included[at] || is_current[at] || edit.base.is_none())
    }

    /// Returns the positions before `end` of the edits that have the content `blob`, the latest
    /// first.
    fn with_content(&self, blob: &BlobId, end: usize) -> impl Iterator<Item = usize> {
        let positions = self.by_blob.get(blob).map_or(&[][..], Vec::as_slice);
        let count = positions.partition_point(|&at| at < end);
        positions[..count].iter().rev().copied()
    }

    fn latest_with_content(&self, blob: &BlobId) -> impl Iterator<Item = usize> {
        self.with_content(blob, self.edits.len())
            .take(MAX_EQUAL_EDITS)
    }

    /// Marks the edits that any of the contents `blobs` includes.
    fn included_in(&self, blobs: &[BlobId]) -> Vec<bool> {
        let mut marked = vec![false; self.edits.len()];
        for blob in blobs {
            for at in self.with_content(blob, self.edits.len()) {
                self.mark_with_ancestors(at, &mut marked);
            }
        }
        marked
    }

    /// Marks `edit` and all edits that it was derived from. The ancestors of a marked edit must be
    /// marked.
    fn mark_with_ancestors(&self, edit: usize, marked: &mut [bool]) {
        let mut pending = vec![edit];
        while let Some(at) = pending.pop() {
            if !std::mem::replace(&mut marked[at], true) {
                pending.extend(&self.edits[at].parents);
            }
        }
    }

    /// Returns `edit` and the edits that it was derived from, without merges, and without `other`
    /// and the edits that `other` was derived from.
    fn changes_only_in(&self, edit: usize, other: usize) -> impl Iterator<Item = usize> {
        // The edits to visit, and whether `other` has them.
        let mut pending = BTreeMap::from([(edit, false)]);
        pending.insert(other, true);
        std::iter::from_fn(move || {
            while pending.values().any(|is_shared| !is_shared) {
                let (at, is_shared) = pending.pop_last()?;
                for &parent in &self.edits[at].parents {
                    *pending.entry(parent).or_default() |= is_shared;
                }
                if !is_shared && self.edits[at].base.is_some() {
                    return Some(at);
                }
            }
            None
        })
    }
}
