//! Describes open conflicts for the user, together with the commands that show and resolve them.
//! Also implements `hub resolve`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use hub_core::{
    Conflict, ConflictKind, Draft, DraftError, Kind, Node, OpId, Payload, Projection, PublishedRef,
    Tree, sibling_original,
};
use terminal::{escape_control, shell_word};

use super::conflict_report::{ConflictReport, step};
use super::dates::format_local;
use super::open::Repository;
use crate::text::{list_some, path_word, short_id};
use crate::worktree::{join, split};

/// The number of siblings that a file can have without a warning.
const MAX_SIBLINGS: usize = 10;

/// Describes the open conflicts of a tree, sorted by path.
pub(super) fn describe_tree(repository: &Repository, tree: &Tree) -> Vec<ConflictReport> {
    let mut open = tree.open_conflicts().peekable();
    if open.peek().is_none() {
        return Vec::new();
    }
    let describer = Describer {
        tree,
        repository,
        paths: tree.projection(),
    };
    let mut reports: Vec<_> = open.map(|conflict| describer.describe(conflict)).collect();
    reports.sort_by(|a, b| a.path.cmp(&b.path));
    reports
}

/// Returns a warning about the files that have more than [`MAX_SIBLINGS`] siblings. It finds
/// siblings by their names, because a prune keeps the files but not their conflicts.
pub(super) fn describe_many_siblings(tree: &Tree) -> Option<String> {
    let mut siblings: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for node in tree.nodes() {
        if node.live
            && node.kind.has_content()
            && let Some(original) = sibling_original(node.name)
            && let Some(path) = tree.path(node.id)
        {
            let file = join(split(&path).0, &original);
            siblings.entry(file).or_default().insert(path);
        }
    }

    let mut counts: Vec<_> = siblings
        .iter()
        .map(|(file, siblings)| (file, siblings.len()))
        .filter(|(_, count)| *count > MAX_SIBLINGS)
        .collect();
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let files: Vec<_> = counts
        .iter()
        .map(|(file, count)| format!("{file} ({count})"))
        .collect();

    (!files.is_empty()).then(|| {
        format!(
            "these files have more than {MAX_SIBLINGS} siblings: {}. hub deletes none, because each may be an \
             unread edit. Delete those that you do not need, and edit such a file on one device at a time, or \
             stop syncing it with `hub rm --cached PATH`",
            list_some(&files, 5)
        )
    })
}

/// Describes concurrent moves of a published ref (hub §4.11).
pub(super) fn describe_ref(name: &str, state: &PublishedRef) -> ConflictReport {
    let path = format!("published/{name}");
    let targets = state.heads.iter().filter_map(|head| head.target.as_ref());
    let show = targets.map(|target| step("one target", format!("hub show {}", short_id(target))));
    let word = shell_word(&path);
    let description = if state.heads.iter().all(|head| head.target.is_some()) {
        "moved concurrently"
    } else {
        "deleted while it was changed elsewhere"
    };
    ConflictReport {
        kind: "ref-move".to_owned(),
        description: description.to_owned(),
        show: show.collect(),
        resolve: vec![
            step("move it to head", format!("hub ref {word} head")),
            step("delete it", format!("hub ref --delete {word}")),
        ],
        path,
    }
}

/// Adds operations to `draft` that resolve the conflicts at `path` without changing any path or
/// content. If the file or directory that is now at `path` has conflicts, only those are resolved.
/// Otherwise the conflicts of deleted entries that last had this path are resolved.
pub(super) fn settle(tree: &Tree, path: &str, draft: &mut Draft) -> Result<(), DraftError> {
    let has_path = |node| settling_path(&tree.last_path(node).unwrap_or_default()) == path;
    let (live, deleted): (Vec<_>, Vec<_>) = tree
        .open_conflicts()
        .filter(|conflict| match conflict.kind {
            ConflictKind::Sibling { sibling, .. } => has_path(conflict.node) || has_path(sibling),
            _ => has_path(conflict.node),
        })
        .partition(|conflict| live_node(tree, conflict).is_some());

    for conflict in if live.is_empty() { deleted } else { live } {
        match (
            &conflict.kind,
            live_node(tree, conflict).and_then(|node| node.parent),
        ) {
            // Resolve a name collision by renaming the entry to the name under which it is
            // displayed, including the suffix that tells it apart.
            (ConflictKind::NameCollision { .. }, Some(parent)) => {
                let projected = tree.path(conflict.node).unwrap_or_default();
                draft.move_to(conflict.node, parent, split(&projected).1)?;
            }
            _ => draft.resolve(conflict),
        }
    }
    Ok(())
}

/// Returns the path by which `hub resolve` selects a conflict at `path`. This is `path` itself
/// unless it contains NUL. A command-line argument cannot contain NUL, so such a conflict is
/// selected by the root path, which is empty.
fn settling_path(path: &str) -> &str {
    if path.contains('\0') { "" } else { path }
}

/// Returns the file or directory that a conflict affects. Returns `None` if that entry is deleted,
/// or if the conflict reports an invalid operation.
fn live_node<'a>(tree: &'a Tree, conflict: &Conflict) -> Option<Node<'a>> {
    let is_invalid = matches!(conflict.kind, ConflictKind::InvalidOp { .. });
    tree.node(conflict.node)
        .filter(|node| node.live && !is_invalid)
}

struct Describer<'a> {
    tree: &'a Tree,
    repository: &'a Repository,
    paths: Projection,
}

impl Describer<'_> {
    fn describe(&self, conflict: &Conflict) -> ConflictReport {
        let path = self.tree.last_path(conflict.node).unwrap_or_default();
        let is_live = live_node(self.tree, conflict).is_some();

        let word = path_word(&path);
        let keep = match settling_path(&path) {
            "" => "hub resolve .".to_owned(),
            _ => format!("hub resolve {word}"),
        };
        let mut resolve = vec![step("keep it as it is", keep)];
        let remove = step("delete it", format!("hub rm {word}"));
        let restore = (!is_live && !path.contains('\0'))
            .then(|| step("restore it", format!("hub restore {word}")));

        let show_op = |op: OpId| format!("hub show {}", short_id(&op.into()));
        let sides = ["current side", "other side"].into_iter();
        let mut show: Vec<_> = sides
            .zip(conflict.kind.ops())
            .map(|(side, op)| step(side, show_op(op)))
            .collect();

        let sibling_description;
        let description = match conflict.kind {
            ConflictKind::Content { loser, .. } => {
                let command = format!("hub diff {} -- {word}", short_id(&loser.into()));
                show = vec![step("compare the sides", command)];
                resolve.extend(restore);
                if is_live {
                    "edited concurrently, and not merged yet. The next sync of a device that can write and has both contents merges it"
                } else {
                    "edited concurrently, and deleted before the edits were merged"
                }
            }
            ConflictKind::Sibling { sibling, .. } => {
                let other = self.tree.path(sibling).unwrap_or_default();
                let other_word = path_word(&other);
                let compare = format!("diff {word} {other_word}");
                let keep_this = format!("hub rm {other_word}");
                let take_other = format!("hub rm {word} && hub mv {other_word} {word}");
                show = vec![step("compare the sides", compare)];
                resolve[0].description = "keep both files".to_owned();
                resolve.push(step("keep this side", keep_this));
                resolve.push(step("take the other side", take_other));
                sibling_description = format!(
                    "edited concurrently, and the edits overlap. The other side is in {}",
                    escape_control(&other)
                );
                sibling_description.as_str()
            }
            ConflictKind::NameCollision { winner } => {
                let other = self.tree.path(winner).unwrap_or_default();
                show = vec![
                    step("this one", self.view(&path)),
                    step("the other one", self.view(&other)),
                ];
                let replace = format!("hub rm {}", path_word(&other));
                resolve.extend([remove, step("delete the other one", replace)]);
                "has a suffix because another file or directory has the same name"
            }
            ConflictKind::SameNodeMove { loser, .. } if is_live => {
                match self.destination(loser) {
                    None => resolve.push(remove),
                    Some(to) if self.is_free(&to) && !to.starts_with(&format!("{path}/")) => {
                        let command = format!("hub mv {word} {}", path_word(&to));
                        resolve.push(step("take the other side", command));
                    }
                    Some(_) => {}
                }
                "moved here while it was moved or deleted elsewhere"
            }
            ConflictKind::SameNodeMove { .. } => {
                resolve.extend(restore);
                "deleted while it was moved elsewhere"
            }
            ConflictKind::Revived { .. } | ConflictKind::EditRevived { .. } => {
                resolve.extend(restore.or(is_live.then_some(remove)));
                "deleted elsewhere, but kept because it was edited or moved concurrently"
            }
            ConflictKind::EditNotRevived { blob, .. } => {
                show.push(step("edited content", format!("hub cat --blob {blob}")));
                resolve.extend(restore);
                "deleted while it was edited elsewhere"
            }
            ConflictKind::DeletedUnseen { .. } => {
                resolve.extend(restore);
                "put into a directory that was deleted elsewhere at the same time"
            }
            ConflictKind::Cycle { .. } => {
                resolve.extend(restore);
                "not moved, because it would have ended up inside itself"
            }
            ConflictKind::InvalidOp { .. } => "an invalid change was ignored",
        };

        let loser = conflict.kind.ops().get(1).copied();
        let description = match (loser.and_then(|op| self.origin(op)), &conflict.kind) {
            (Some(origin), ConflictKind::Sibling { .. }) => format!("{description}, {origin}"),
            (Some(origin), _) => format!("{description}. The other side was {origin}"),
            (None, _) => description.to_owned(),
        };

        ConflictReport {
            kind: conflict.kind.label().to_owned(),
            path,
            description,
            show,
            resolve,
        }
    }

    /// Says who recorded `op`, and when.
    fn origin(&self, op: OpId) -> Option<String> {
        let batch = self.repository.store.batch(op.replica)?;
        let member = self.repository.member_names().describe(batch.author());
        let device = if batch.is_from_device(&self.repository.replica) {
            " on this device"
        } else {
            ""
        };
        let time = format_local(batch.time());
        Some(format!("recorded by {member}{device} at {time}"))
    }

    /// Returns the path to which the operation `op` moves a file or directory. Returns `None` if
    /// `op` is not a move, or if the destination directory has no path.
    fn destination(&self, op: OpId) -> Option<String> {
        let Payload::Move { parent, name, .. } = &self.repository.store.history().get(op)?.payload
        else {
            return None;
        };
        Some(join(&self.tree.path(*parent)?, name))
    }

    /// Returns whether a file could be created at `path`. This includes a check of the name,
    /// because another member may have chosen a name that is unusable on this device.
    fn is_free(&self, path: &str) -> bool {
        let parent = split(path).0;
        let is_directory = self.paths.directory(parent).is_some();
        self.paths.get(path).is_none()
            && self.repository.worktree().unusable(path).is_none()
            && is_directory
            && (parent.is_empty() || self.repository.index.node_at(parent).is_some())
    }

    fn view(&self, path: &str) -> String {
        match self.paths.get(path).map(|entry| entry.kind) {
            Some(Kind::File | Kind::Symlink) => format!("hub cat {}", path_word(path)),
            _ => format!("ls -R {}", path_word(path)),
        }
    }
}
