//! Conflict siblings: the files that keep the losing content of overlapping edits in the folder.
//!
//! A sibling is an ordinary file. The op after its creation is a [`Payload::Resolve`] that names
//! the sibling and the losing edit, which marks the file without a new kind of op. Devices that
//! merge the same conflict concurrently each create a *copy* of the sibling. Equal copies are
//! [shown as one](crate::duplicates).

use std::collections::{BTreeMap, HashSet};

use crate::duplicates::Duplicates;
use crate::fold::{Effect, Slot, Step, placement_steps, slot_of};
use crate::projection::split_extension;
use crate::{Conflict, ConflictKind, History, Kind, NodeId, OpId, Payload};

/// The maximum length of a sibling's name in bytes (POSIX `NAME_MAX`).
const MAX_NAME_BYTES: usize = 255;
/// The maximum length in bytes of a file extension that stays at the end of a sibling's name.
const MAX_EXTENSION_BYTES: usize = 64;

/// Returns the name of the sibling that keeps the edit `loser` of the file `name`. This is the
/// first of `stem~OP.ext`, `stem~OP.1.ext` and so on that is not taken. The stem is shortened if
/// the name would exceed 255 bytes.
pub fn sibling_name(name: &str, loser: OpId, is_taken: impl Fn(&str) -> bool) -> String {
    let (stem, extension) = match split_extension(name, Kind::File) {
        (_, extension) if extension.len() > MAX_EXTENSION_BYTES => (name, ""),
        parts => parts,
    };
    let mut attempt = 0;
    loop {
        let suffix = match attempt {
            0 => format!("~{}{extension}", loser.short()),
            _ => format!("~{}.{attempt}{extension}", loser.short()),
        };
        let length = stem.floor_char_boundary(MAX_NAME_BYTES - suffix.len());
        let candidate = format!("{}{suffix}", &stem[..length]);
        if !is_taken(&candidate) {
            return candidate;
        }
        attempt += 1;
    }
}

/// Returns the name of the file for which [`sibling_name`] makes `name` on its first attempt, or
/// `None` if `name` has another form. A stem that was shortened stays so.
pub fn sibling_original(name: &str) -> Option<String> {
    name.rmatch_indices('~').find_map(|(at, _)| {
        let (counter, rest) = name[at + 1..].split_once('-')?;
        let (replica, extension) = rest.split_at_checked(8)?;
        let is_sibling = counter.parse::<u64>().is_ok()
            && replica.bytes().all(|digit| digit.is_ascii_hexdigit())
            && (extension.is_empty() || extension.starts_with('.'));
        is_sibling.then(|| [&name[..at], extension].concat())
    })
}

/// The state of a version's siblings.
#[derive(Default)]
pub(crate) struct Siblings {
    /// A conflict for each sibling that the tree shows.
    pub(crate) conflicts: Vec<Conflict>,
    /// See [`Tree::redundant_siblings`](crate::Tree::redundant_siblings).
    pub(crate) redundant: Vec<NodeId>,
}

/// Finds the siblings of a version. `live` tells for each slot whether it descends from the root.
pub(crate) fn find(
    history: &History,
    steps: &[Step],
    slots: &[Slot],
    live: &[bool],
    duplicates: &Duplicates,
) -> Siblings {
    let mut copies_by_loser: BTreeMap<OpId, Vec<usize>> = BTreeMap::new();
    let mut resolved = HashSet::new();
    for step in steps {
        let Effect::Resolve { node, loser } = step.effect else {
            continue;
        };
        if is_at_offset(node, 1, step.op) {
            let copies = copies_by_loser.entry(loser).or_default();
            copies.extend(slot_of(slots, node));
        } else {
            resolved.insert((node, loser));
        }
    }

    let is_in_place = |slot: usize| steps[slots[slot].placed].op == slots[slot].id;
    let is_unedited = |slot: usize| {
        let file = &slots[slot];
        file.edited
            .is_some_and(|edit| is_at_offset(file.id, 2, steps[edit].op))
    };

    let mut found = Siblings::default();
    for (loser, copies) in copies_by_loser {
        let Some(&Payload::SetContent { node, .. }) = history.get(loser).map(|op| &op.payload)
        else {
            continue;
        };

        let is_file_live = slot_of(slots, node).is_some_and(|slot| live[slot]);
        let is_resolved = copies
            .iter()
            .any(|&copy| resolved.contains(&(slots[copy].id, loser)));

        // The ops that have moved, deleted or untracked a copy.
        let removals: Vec<OpId> = copies
            .iter()
            .flat_map(|&copy| placement_steps(steps, &slots[copy]))
            .filter(|&at| matches!(steps[at].effect, Effect::Move { .. }))
            .map(|at| steps[at].op)
            .collect();
        let is_redundant = |slot: usize| {
            let is_unseen = |&removal: &OpId| !history.precedes(slots[slot].id, removal);
            copies.contains(&slot)
                && is_in_place(slot)
                && is_unedited(slot)
                && removals.iter().any(is_unseen)
        };

        for &copy in &copies {
            if !live[copy] || duplicates.shown(copy) != copy {
                continue;
            }
            let sibling = slots[copy].id;
            // A delete also applies to the merged nodes, so all of them must be redundant.
            let merged = duplicates.group(copy);
            if is_redundant(copy) && merged.iter().copied().all(is_redundant) {
                found.redundant.push(sibling);
            }
            found.conflicts.push(Conflict {
                node,
                kind: ConflictKind::Sibling { sibling, loser },
                settled: is_resolved || !is_file_live || !is_in_place(copy),
            });
        }
    }

    found
}

/// Returns whether `op` comes exactly `offset` ops after the creation of `node`, from the same
/// replica.
fn is_at_offset(node: NodeId, offset: u64, op: OpId) -> bool {
    op.replica == node.replica && op.counter.checked_sub(node.counter) == Some(offset)
}
