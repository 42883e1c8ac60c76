//! Merges concurrent edits of text files.
//!
//! The merged content is recorded and synced as an ordinary edit, so all devices reach the same state
//! whatever the merge algorithm does. Several devices may merge the same edits concurrently. If they use
//! the same algorithm, they record the same content, and equal edits cause no new conflict.

use std::collections::{HashMap, HashSet};

use anyhow::Result;
use hub_core::{BlobId, ConflictKind, Draft, NodeId, Tree};
use minca_record::version::Version;

use super::Repository;
use crate::space::check_writable;
use crate::worktree::IGNORE_FILE;

/// The maximum size of a file that is merged or compared line by line.
pub(crate) const MAX_TEXT_BYTES: u64 = 16 << 20;

/// The maximum number of changed lines in a comparison. The time of a diff grows with the square of this
/// number.
const MAX_CHANGED_LINES: usize = 20_000;

/// An unresolved conflict between two concurrent edits of a file that is not deleted.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct ContentConflict {
    node: NodeId,
    winner: BlobId,
    loser: BlobId,
    /// The pairs of old and new contents whose differences a merge applies to `winner`. See
    /// [`ConflictKind::Content`].
    patches: Vec<[BlobId; 2]>,
}

impl ContentConflict {
    /// Returns the hashes of the file contents that are needed to merge this conflict.
    pub(super) fn blobs(&self) -> Vec<BlobId> {
        [self.patches.as_flattened(), &[self.winner, self.loser]].concat()
    }
}

/// Returns the unresolved conflicts between concurrent edits of the visible files in `tree`, sorted by the
/// file's node id.
pub(super) fn content_conflicts(tree: &Tree) -> impl Iterator<Item = ContentConflict> {
    tree.conflicts()
        .iter()
        .filter_map(|conflict| match conflict.kind {
            ConflictKind::Content {
                winner_blob: winner,
                loser_blob: loser,
                ref patches,
                ..
            } if !conflict.settled => {
                let node = conflict.node;
                let is_shown = tree.node(node)?.live && tree.merged_nodes(node)[0] == node;
                is_shown.then(|| ContentConflict {
                    node,
                    patches: patches.clone(),
                    winner,
                    loser,
                })
            }
            _ => None,
        })
}

impl Repository {
    /// Merges the concurrent edits of each current file, if the edits are downloaded and do not overlap,
    /// and records the result. Returns the number of merged files and the new records. Does nothing if the
    /// account may not write.
    pub(super) fn merge(&mut self) -> Result<(usize, Vec<Version>)> {
        let tree = self.tree(&self.store.head().clone())?;
        let open: Vec<_> = content_conflicts(&tree)
            .filter(|conflict| !self.unmergeable.contains(conflict))
            .collect();
        if open.is_empty() || check_writable(&mut self.replica).is_err() {
            return Ok((0, Vec::new()));
        }
        let mut batch = self.store.begin(&mut self.replica, tree.version())?;
        let mut draft = Draft::new(&tree, batch.provisional_id(), batch.counter_floor());
        let mut count = 0;
        for of_file in open.chunk_by(|a, b| a.node == b.node) {
            let ContentConflict { node, winner, .. } = of_file[0];
            let is_ignore_file = tree.path(node).is_some_and(|path| path == IGNORE_FILE);
            let Some(mut merged) = self.read_small(&winner) else {
                continue;
            };
            let mut replaces = vec![winner];
            for conflict in of_file {
                let blobs = conflict.blobs().into_iter();
                let contents = blobs.map(|blob| Some((blob, self.read_small(&blob)?)));
                let Some(contents) = contents.collect::<Option<HashMap<_, _>>>() else {
                    continue;
                };
                let apply = |ours: Vec<u8>, [base, theirs]: &[BlobId; 2]| {
                    merge_contents(&contents[base], &ours, &contents[theirs])
                };
                let loser = &contents[&conflict.loser];
                let union = || is_ignore_file.then(|| union_of_lines(&merged, loser));
                match (conflict.patches.iter().try_fold(merged.clone(), apply)).or_else(union) {
                    Some(content) => {
                        merged = content;
                        replaces.push(conflict.loser);
                    }
                    None => _ = self.unmergeable.insert(conflict.clone()),
                }
            }
            if replaces.len() > 1 {
                let size = merged.len() as u64;
                let blob =
                    self.store
                        .add_blob(&mut self.replica, &mut batch, &mut &merged[..], size)?;
                draft.derive_content(node, blob, replaces)?;
                count += 1;
            }
        }
        let committed = self.commit(batch, draft.finish())?;
        Ok((
            count,
            committed.map(|(_, records)| records).unwrap_or_default(),
        ))
    }

    /// Reads a content into memory. Returns `None` if it exceeds [`MAX_TEXT_BYTES`] or cannot be read.
    pub(crate) fn read_small(&mut self, blob: &BlobId) -> Option<Vec<u8>> {
        self.store
            .blob_size(blob)
            .filter(|&size| size <= MAX_TEXT_BYTES)?;
        let mut content = Vec::new();
        self.read_blob(blob, &mut content).ok().map(|_| content)
    }
}

/// Whether two contents are text, and similar enough to be compared line by line.
pub(crate) fn is_comparable(old: &[u8], new: &[u8]) -> bool {
    let start = lines(old).zip(lines(new)).take_while(|(a, b)| a == b);
    let start: usize = start.map(|(line, _)| line.len()).sum();
    // A diff of one contiguous insertion or deletion is fast at any size, so `MAX_CHANGED_LINES` does not
    // apply to it.
    let is_one_change =
        old[start..].ends_with(&new[start..]) || new[start..].ends_with(&old[start..]);
    let old_lines = count_lines(old);
    let new_lines = count_lines(new);
    let surplus = |a: &HashMap<&[u8], usize>, b: &HashMap<&[u8], usize>| -> usize {
        a.iter()
            .map(|(line, count)| count.saturating_sub(b.get(line).copied().unwrap_or(0)))
            .sum()
    };
    let changed = surplus(&old_lines, &new_lines) + surplus(&new_lines, &old_lines);
    !old.contains(&0) && !new.contains(&0) && (changed <= MAX_CHANGED_LINES || is_one_change)
}

/// Returns the three-way merge, or `None` if the edits overlap or a content is binary.
fn merge_contents(base: &[u8], ours: &[u8], theirs: &[u8]) -> Option<Vec<u8>> {
    if ours == base || ours == theirs {
        return Some(theirs.to_vec());
    }
    if theirs == base {
        return Some(ours.to_vec());
    }
    if !is_comparable(base, ours) || !is_comparable(base, theirs) {
        return None;
    }
    diffy::merge_bytes(base, ours, theirs)
        .ok()
        .or_else(|| merge_adjacent(base, ours, theirs))
}

/// Merges edits of adjacent lines. A three-way merge needs an unchanged line between two edits, so this
/// function inserts a separator line after every line, merges, and removes the separators.
fn merge_adjacent(base: &[u8], ours: &[u8], theirs: &[u8]) -> Option<Vec<u8>> {
    const SEPARATOR: &[u8] = b"\0\n";
    let separate = |text| {
        let separated = lines(text).flat_map(|line| {
            [
                line,
                if line.ends_with(b"\n") {
                    SEPARATOR
                } else {
                    b""
                },
            ]
        });
        separated.collect::<Vec<_>>().concat()
    };
    let merged = diffy::merge_bytes(&separate(base), &separate(ours), &separate(theirs)).ok()?;
    let merged = lines(&merged)
        .filter(|line| *line != SEPARATOR)
        .collect::<Vec<_>>()
        .concat();
    // The inserted separator lines are all equal, so the merge may misalign them and duplicate a line that
    // both sides added. Reject a result in which a line occurs more often than on either side.
    let ours = count_lines(ours);
    let theirs = count_lines(theirs);
    let is_expected = |(line, count)| ours.get(line).max(theirs.get(line)) >= Some(count);
    let is_sound = count_lines(&merged).iter().all(is_expected);
    is_sound.then_some(merged)
}

/// Merges two ignore files by appending to `ours` the lines that only `theirs` has. The merge keeps every
/// line, because losing an ignore rule could publish private files.
fn union_of_lines(ours: &[u8], theirs: &[u8]) -> Vec<u8> {
    let known: HashSet<_> = lines(ours).map(<[u8]>::trim_ascii_end).collect();
    let added = lines(theirs).filter(|line| !known.contains(line.trim_ascii_end()));
    let ended = lines(ours)
        .chain(added)
        .flat_map(|line| [line, if line.ends_with(b"\n") { b"" } else { b"\n" }]);
    ended.collect::<Vec<_>>().concat()
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|&byte| byte == b'\n')
}

fn count_lines(text: &[u8]) -> HashMap<&[u8], usize> {
    let mut counts = HashMap::new();
    lines(text).for_each(|line| *counts.entry(line).or_default() += 1);
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a text with one line for each character of `letters`. A final `!` removes the last line
    /// break.
    fn text(letters: &str) -> Vec<u8> {
        let text: String = letters.chars().flat_map(|letter| [letter, '\n']).collect();
        text.replace("\n!\n", "").into_bytes()
    }

    #[test]
    fn edits_of_different_lines_merge_and_overlapping_ones_do_not() {
        for (base, ours, theirs, expected) in [
            ("abcde", "Abcde", "abcdE", Some("AbcdE")),
            ("abc", "Abc", "aBc", Some("ABc")),
            ("abc", "AbC", "aBc", Some("ABC")),
            ("abc", "abC", "abcd", Some("abCd")),
            ("abc!", "aBc!", "abC!", Some("aBC!")),
            ("abc", "abc", "x\0", Some("x\0")),
            ("abc", "aXc", "aYc", None),
            ("abc", "ac", "aBc", None),
            ("abc", "abcx", "abcy", None),
            ("ab", "axb", "Axb", None),
            ("a", "b!", "ac", None),
            ("", "a", "b", None),
            ("a\0cde", "A\0cde", "a\0cdE", None),
        ] {
            for (ours, theirs) in [(ours, theirs), (theirs, ours)] {
                let merged = merge_contents(&text(base), &text(ours), &text(theirs));
                assert_eq!(merged, expected.map(text), "{base} {ours} {theirs}");
            }
        }
    }

    #[test]
    fn one_insertion_merges_at_any_size() {
        let added: String = (0..2 * MAX_CHANGED_LINES)
            .map(|number| format!("{number}\n"))
            .collect();
        let extend = |letters| [text(letters), added.clone().into_bytes()].concat();
        let merged = merge_contents(&text("abc"), &extend("abc"), &text("Abc"));
        assert!(merged == Some(extend("Abc")));
    }

    #[test]
    fn the_union_has_the_lines_of_both_sides_once() {
        assert_eq!(union_of_lines(&text("ab!"), &text("bca!")), text("abc"));
    }
}
