//! Undoes recorded deletions. `watch` records one `rm -r` in several steps, so deletions that
//! follow each other closely count as one *series*, whichever devices recorded them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

use anyhow::Result;
use clock::UnixTime;
use hub_core::{
    Draft, Frontier, History, Kind, Node, NodeId, Op, OpId, Payload, Projection, TRASH, Tree,
};

use super::placement::Placement;
use super::scope::{Scope, ancestors};
use crate::repository::Untracked;
use crate::space::{Batch, Store};
use crate::worktree::{join, split};

/// The longest pause, in seconds, between the deletions of one series.
const MAX_PAUSE_SECONDS: u64 = 30;

/// The recorded deletions to undo, apart from those of the named paths themselves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    /// The last series in the scope.
    Latest,
    /// The series that is still going on, because the user has just undone its unrecorded part.
    Ongoing,
    All,
}

/// What [`undelete`] has restored and left. Each version is the one before the path was deleted or
/// moved.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) restored: Vec<String>,
    /// The paths that stay out of the folder because they are untracked.
    pub(super) untracked: Vec<String>,
    /// The number of files that stay deleted because they belong to an earlier series.
    pub(super) earlier: usize,
    /// The files that stay deleted because something else has their path or that of their
    /// directory.
    pub(super) taken: BTreeMap<String, Frontier>,
    /// The files that stay deleted because a later file or directory had the same path, apart from
    /// those in `taken`. Each content of a path is listed once, the latest first.
    pub(super) superseded: Vec<(String, Frontier)>,
    /// The old paths of the files and directories that were moved out of the scope during the
    /// series, oldest first.
    pub(super) moved_out: Vec<(String, Frontier)>,
}

/// A node that is or was deleted, by itself or with a directory.
struct Deletion<'a> {
    path: String,
    node: Node<'a>,
    op: OpId,
    batch: &'a Batch,
}

/// The times of the first and the last deletion of a series, in Unix seconds. They come from the
/// authors' clocks. A wrong clock can only split a series, which `restore` reports, or bring back
/// additional files.
#[derive(Clone, Copy)]
struct Series {
    first: u64,
    last: u64,
}

impl Series {
    /// Returns the series that includes the time `start`. `times` has the time of every deletion.
    fn around(start: u64, mut times: Vec<u64>) -> Series {
        times.push(start);
        times.sort_unstable();
        let mut runs = times.chunk_by(|earlier, later| later - earlier <= MAX_PAUSE_SECONDS);
        let run = runs.find(|run| run.contains(&start)).unwrap_or(&times);
        Series {
            first: run[0],
            last: run[run.len() - 1],
        }
    }

    fn includes(self, batch: &Batch) -> bool {
        let first = self.first.saturating_sub(MAX_PAUSE_SECONDS);
        let last = self.last.saturating_add(MAX_PAUSE_SECONDS);
        (first..=last).contains(&batch.time().seconds())
    }
}

/// Adds operations to `draft` that bring back the named paths of `scope`, and the deletions of
/// `selection` within `scope`. `current` is the projection of the draft's base. Existing files are
/// never replaced.
pub(super) fn undelete(
    draft: &mut Draft<'_>,
    current: &Projection,
    store: &Store,
    untracked: &Untracked,
    scope: &Scope,
    selection: Selection,
) -> Result<Outcome> {
    let tree = draft.base();
    let mut outcome = Outcome::default();
    let mut placement = Placement::new(current);
    let mut revived = HashSet::new();
    // The paths at which a conflict's side returns beside the current entry, so that one of them
    // gets a suffix.
    let mut shared_paths = HashSet::new();
    for path in scope.named().filter(|path| !path.is_empty()) {
        let Some(node) = deleted_node(tree, store.history(), current, path) else {
            continue;
        };
        if untracked.stays_untracked(Some(node.id), path) {
            outcome.untracked.push(path.to_owned());
            continue;
        }
        let (parent, name) = split(path);
        let parent = placement.make_directories(draft, parent)?;
        draft.move_to(node.id, parent, name)?;
        if current.get(path).is_none() {
            placement.add(path, node.id, node.kind);
        } else {
            shared_paths.insert(path);
        }
        revived.insert(node.id);
        outcome.restored.push(path.to_owned());
    }

    let ops = store.history().closure(tree.version())?;
    let mut deletions = find_deletions(tree, store, &ops, scope);
    let time = |deletion: &Deletion<'_>| deletion.batch.time().seconds();
    // Deletions that were already undone count too, so that repeating the command brings back
    // nothing more.
    let start = match deletions.iter().max_by_key(|deletion| deletion.op) {
        Some(latest) if selection != Selection::Ongoing => time(latest),
        _ => UnixTime::now().seconds(),
    };
    let series = Series::around(start, deletions.iter().map(time).collect());
    outcome.moved_out = moved_out(tree, store, &ops, scope, series);
    deletions.retain(|deletion| {
        !deletion.node.live && !ancestors(&deletion.path).any(|path| shared_paths.contains(path))
    });
    // A directory precedes its contents, and the last node that had a path precedes the earlier
    // ones.
    deletions.sort_by(|a, b| (&a.path, Reverse(a.op)).cmp(&(&b.path, Reverse(b.op))));
    for same_path in deletions.chunk_by(|a, b| a.path == b.path) {
        let Deletion {
            path,
            node: last,
            batch,
            ..
        } = &same_path[0];
        let is_in_series = series.includes(batch);
        let is_selected = is_in_series || selection == Selection::All;
        let mut is_back = false;
        for Deletion { node, .. } in same_path {
            let is_carried = node.parent.is_some_and(|parent| revived.contains(&parent));
            if is_carried || revived.contains(&node.id) {
                revived.insert(node.id);
                is_back = true;
                if placement.kind_at(path).is_none() {
                    placement.add(path, node.id, node.kind);
                }
            }
        }
        let (parent, name) = split(path);
        let is_taken = placement.kind_at(path).is_some()
            || ancestors(parent)
                .any(|above| placement.kind_at(above).is_some_and(Kind::has_content));
        if is_back {
            outcome.restored.push(path.clone());
        } else if is_taken {
            let is_equal = current
                .get(path)
                .is_some_and(|entry| entry.kind == last.kind && entry.blob == last.blob);
            if is_in_series && last.kind.has_content() && !is_equal {
                outcome.taken.insert(path.clone(), batch.base().clone());
            }
        } else if untracked.stays_untracked(Some(last.id), path) {
            outcome.untracked.extend(is_selected.then(|| path.clone()));
            continue;
        } else if is_selected {
            let parent = placement.make_directories(draft, parent)?;
            draft.move_to(last.id, parent, name)?;
            placement.add(path, last.id, last.kind);
            revived.insert(last.id);
            outcome.restored.push(path.clone());
        } else if last.kind.has_content() {
            outcome.earlier += 1;
        }
        if is_back || is_selected {
            let mut covered: HashSet<_> = same_path
                .iter()
                .filter(|deletion| revived.contains(&deletion.node.id))
                .map(|deletion| (deletion.node.kind, deletion.node.blob))
                .collect();
            covered.extend(current.get(path).map(|entry| (entry.kind, entry.blob)));
            if outcome.taken.contains_key(path) {
                covered.insert((last.kind, last.blob));
            }
            for Deletion { node, batch, .. } in same_path {
                if node.kind.has_content() && covered.insert((node.kind, node.blob)) {
                    outcome
                        .superseded
                        .push((path.clone(), batch.base().clone()));
                }
            }
        }
    }
    Ok(outcome)
}

/// Returns the deleted nodes in `scope`, and the nodes whose deletion was undone. Nodes that
/// `hub rm --cached` removed are left out. `ops` are the sorted operations of `tree`.
fn find_deletions<'a>(
    tree: &'a Tree,
    store: &'a Store,
    ops: &[&Op],
    scope: &Scope,
) -> Vec<Deletion<'a>> {
    let mut last_deletes = HashMap::new();
    for op in ops {
        match op.payload {
            Payload::Delete { node } => {
                last_deletes.insert(node, op.id);
            }
            Payload::Untrack { node } => {
                last_deletes.remove(&node);
            }
            _ => {}
        }
    }
    let deletion = |node: Node<'a>| {
        let mut top = node;
        while !top.live && top.parent != Some(TRASH) {
            top = tree.node(top.parent?)?;
        }
        let op = *last_deletes.get(&top.id)?;
        let path = tree
            .last_path(node.id)
            .filter(|path| scope.contains(path))?;
        let batch = store.batch(op.replica)?;
        Some(Deletion {
            path,
            node,
            op,
            batch,
        })
    };
    tree.nodes().filter_map(deletion).collect()
}

/// Returns the old path of each node that left `scope` during `series`, with the version before
/// that move.
fn moved_out(
    tree: &Tree,
    store: &Store,
    ops: &[&Op],
    scope: &Scope,
    series: Series,
) -> Vec<(String, Frontier)> {
    let mut places: HashMap<NodeId, (NodeId, &str)> = HashMap::new();
    let mut moved = Vec::new();
    for op in ops {
        let (Payload::Create { parent, name, .. } | Payload::Move { parent, name, .. }) =
            &op.payload
        else {
            continue;
        };
        let Some((old_parent, old_name)) = places.insert(op.node(), (*parent, name.as_str()))
        else {
            continue;
        };
        let Some(batch) = store
            .batch(op.id.replica)
            .filter(|batch| series.includes(batch))
        else {
            continue;
        };
        let old_path = join(&tree.last_path(old_parent).unwrap_or_default(), old_name);
        let is_outside = tree
            .path(op.node())
            .is_some_and(|path| !scope.contains(&path));
        if is_outside && scope.contains(&old_path) {
            moved.push((old_path, batch.base().clone()));
        }
    }
    moved
}

/// Returns a deleted file or directory whose last path was `path`. An entry with an open conflict
/// is preferred. If there is none and `current` lacks the path, returns the entry that was changed
/// last.
fn deleted_node<'a>(
    tree: &'a Tree,
    history: &History,
    current: &Projection,
    path: &str,
) -> Option<Node<'a>> {
    let is_free = current.get(path).is_none();
    let had_path = |id: &NodeId| {
        tree.node(*id)
            .is_some_and(|node| !node.live && node.name == split(path).1 && node.parent.is_some())
            && tree.last_path(*id).is_some_and(|last| last == path)
    };
    let mut open = tree.open_conflicts().map(|conflict| conflict.node);
    let changed = history.ops().iter().rev().take_while(|_| is_free);
    let id = open
        .find(had_path)
        .or_else(|| changed.map(|op| op.node()).find(had_path))?;
    tree.node(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_extends_in_both_directions_until_a_long_pause() {
        let series = Series::around(1060, vec![1070, 5, 1030, 1000, 969, 1101, u64::MAX]);
        assert_eq!((series.first, series.last), (1000, 1070));
    }
}
