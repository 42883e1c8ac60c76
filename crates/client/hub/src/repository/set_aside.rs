//! Decides which files go to `.hub/set-aside`: those that a prune would destroy, and the leftovers
//! in a directory that joins a folder.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;

use anyhow::Result;
use clock::UnixTime;
use hub_core::{BlobId, Fold, Kind, NodeId, Payload, Projection, Tree};
use minca_client::advanced::replica::Replica;
use serde::{Deserialize, Serialize};
use units::{describe_size, format_date, plural};

use super::files::list_files;
use super::location::{Location, Login};
use super::open::Repository;
use crate::space::Store;
use crate::worktree::{Index, Worktree, read_link};

/// Returns the content that each node has in `projection`.
pub(crate) fn contents_by_node(projection: &Projection) -> HashMap<NodeId, BlobId> {
    let entries = projection.iter();
    entries.map(|(_, entry)| (entry.node, entry.blob)).collect()
}

/// Keeps a copy of each file that a checkout of `projection` deletes or replaces. During a prune,
/// the history that has those contents is about to be deleted.
pub(super) fn keep_displaced_files(
    login: &Login,
    index: &Index,
    projection: &Projection,
) -> Result<()> {
    let contents = contents_by_node(projection);
    let displaced: Vec<(&str, BlobId)> = index
        .tracked_files()
        .filter(|(_, node, blob)| {
            contents.get(node) != Some(blob) && !projection.is_untracked(*node)
        })
        .map(|(path, _, blob)| (path, blob))
        .collect();

    let worktree = login.location().worktree();
    let kept = worktree.keep_copies(index, &label("prune"), &displaced)?;
    if !kept.is_empty() {
        login.notices.notify(&format!(
            "Kept {} that the prune deletes or replaces in {:?}: {}",
            plural(kept.len(), "file"),
            worktree.set_aside_directory(),
            list_files(&kept)
        ));
    }
    Ok(())
}

/// Keeps a copy of each of `files` whose content is not intact in a local pack. A checkout is about
/// to omit them, and they may be the last copies.
pub(super) fn keep_omitted_files(
    repository: &mut Repository,
    files: &[(String, BlobId)],
) -> Result<()> {
    let mut reader = repository.store.reader(&mut repository.replica);
    let files = files.iter().map(|(path, blob)| (path.as_str(), *blob));
    let unpacked: Vec<(&str, BlobId)> = files
        .filter(|(_, blob)| reader.read(blob, &mut io::sink()).is_err())
        .collect();
    drop(reader);
    let worktree = repository.worktree();
    let kept = worktree.keep_copies(&repository.index, &label("exclude"), &unpacked)?;
    if !kept.is_empty() {
        repository.notices().warn(format!(
            "kept {} of an excluded directory in {:?}, because this device has no other copy: {}",
            plural(kept.len(), "file"),
            worktree.set_aside_directory(),
            list_files(&kept)
        ));
    }
    Ok(())
}

/// Keeps recorded contents, each under a path, as [`keep_displaced_files`] does for files on disk.
pub(crate) fn keep_contents(repository: &mut Repository, files: &[(String, BlobId)]) -> Result<()> {
    let worktree = repository.worktree().clone();
    let label = label("prune");
    for (path, blob) in files {
        worktree.keep_content(&label, path, *blob, |file| {
            let read = repository.read_blob(blob, file);
            read.map(drop).map_err(io::Error::other)
        })?;
    }
    Ok(())
}

/// The untracked files that come from an old copy of the folder, with their contents.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct OldFiles {
    /// The files that the folder has deleted or moved. Recording them would undo those changes for
    /// every member.
    leftovers: BTreeMap<String, BlobId>,
    /// The files that equal an earlier version of their path. A sync replaces them, but each may be
    /// a deliberate revert.
    outdated: BTreeMap<String, BlobId>,
    /// Whether the scan has found any file that the folder never had.
    #[serde(skip)]
    has_new_files: bool,
}

impl OldFiles {
    /// Scans the working directory. `tree` is the version that is checked out.
    pub(super) fn find(
        login: &Login,
        index: &Index,
        store: &Store,
        tree: &Tree,
    ) -> Result<OldFiles> {
        let ops = store.history().closure(tree.version())?;
        let moved: HashSet<NodeId> = ops
            .iter()
            .filter_map(|op| match op.payload {
                Payload::Move { node, .. } => Some(node),
                _ => None,
            })
            .collect();
        let projection = tree.projection();
        let has_left = |node: NodeId| {
            !projection.is_untracked(node)
                && (tree.node(node).is_some_and(|node| !node.live)
                    || tree.ancestors(node).any(|id| moved.contains(&id)))
        };

        let mut past_nodes: HashMap<BlobId, Vec<NodeId>> = HashMap::new();
        for op in ops {
            if let Payload::SetContent { node, blob, .. } = op.payload
                && blob != BlobId::EMPTY
            {
                past_nodes.entry(blob).or_default().push(node);
            }
        }
        let sizes = past_nodes.keys().filter_map(|blob| store.blob_size(blob));
        let sizes: HashSet<u64> = sizes.collect();

        let worktree = login.location().worktree();
        let scan = worktree.scan(index)?;
        let mut found = OldFiles::default();
        let new = scan.files().filter(|(_, node, _)| node.is_none());
        let mut unknown: HashSet<&str> = new.map(|(path, ..)| path).collect();
        for (path, blob) in scan.hash_new_files(|size| size == 0 || sizes.contains(&size)) {
            let nodes = past_nodes.get(&blob).map_or(&[][..], Vec::as_slice);
            // Every file starts empty, without an operation that sets this content.
            let current = projection.get(path).filter(|current| {
                nodes.contains(&current.node)
                    || (blob == BlobId::EMPTY && current.kind == Kind::File)
            });
            if let Some(current) = current {
                if current.blob != blob {
                    found.outdated.insert(path.to_owned(), blob);
                }
            } else if nodes.iter().copied().any(has_left) {
                found.leftovers.insert(path.to_owned(), blob);
            } else {
                continue;
            }
            unknown.remove(path);
        }

        let is_equal_link = |path: &str| {
            let target = read_link(&worktree.root().join(path));
            let link = target.ok().zip(projection.get(path));
            link.is_some_and(|(target, entry)| BlobId::of(&target) == entry.blob)
        };
        found.has_new_files = !unknown.into_iter().all(is_equal_link) || !scan.skipped().is_empty();
        Ok(found)
    }

    pub(super) fn extend(&mut self, other: &OldFiles) {
        self.leftovers.extend(other.leftovers.clone());
        self.outdated.extend(other.outdated.clone());
    }

    pub(super) fn retain(&mut self, is_selected: impl Fn(&str) -> bool) {
        self.leftovers.retain(|path, _| is_selected(path));
        self.outdated.retain(|path, _| is_selected(path));
    }

    pub(super) fn leftovers(&self) -> impl Iterator<Item = &str> {
        self.leftovers.keys().map(String::as_str)
    }

    /// Keeps a copy of every file, and removes the leftovers from the working directory.
    pub(super) fn set_aside(&self, worktree: &Worktree, index: &Index, label: &str) -> Result<()> {
        worktree.keep_copies(index, label, &as_list(&self.outdated))?;
        Ok(worktree.move_aside(index, label, &as_list(&self.leftovers))?)
    }

    /// Warns of the files that have a copy under `label`.
    pub(super) fn report(&self, login: &Login, label: &str) {
        let worktree = login.location().worktree();
        let removed = worktree.paths_with_copies(label, &as_list(&self.leftovers));
        if !removed.is_empty() {
            login.notices.warn(format!(
            "set aside {} that the folder has deleted or moved, in {:?}: {}. Move a file back to add it again",
            plural(removed.len(), "file"),
            worktree.set_aside_directory(),
            list_files(&removed)
        ));
        }
        let kept = worktree.paths_with_copies(label, &as_list(&self.outdated));
        if !kept.is_empty() {
            login.notices.warn(format!(
            "kept {} that the folder's later version replaces, in {:?}: {}. Copy a file back if you had \
             reverted it on purpose",
            plural(kept.len(), "file"),
            worktree.set_aside_directory(),
            list_files(&kept)
        ));
        }
    }
}

/// Returns whether a clone of `replica` would add or change files of the folder.
pub(crate) fn has_new_files(login: &Login, replica: &Replica) -> Result<bool> {
    let store = Store::open(login.location().state_path("snapshot"), replica, &[])?;
    let mut fold = Fold::new();
    fold.update(store.history(), store.head())?;
    let tree = fold.tree(store.history());
    Ok(OldFiles::find(login, &Index::default(), &store, &tree)?.has_new_files)
}

fn as_list(files: &BTreeMap<String, BlobId>) -> Vec<(&str, BlobId)> {
    files
        .iter()
        .map(|(path, blob)| (path.as_str(), *blob))
        .collect()
}

/// Returns a sentence about the files that are set aside, if there are any.
pub(crate) fn describe_set_aside(location: &Location) -> Option<String> {
    let directory = location.worktree().set_aside_directory();
    let bytes = crate::fs::bytes_below(&directory);
    (bytes > 0).then(|| {
        format!(
            "{directory:?} has {} of files that a prune, a clone or an exclusion set aside. Delete it once you no longer need them",
            describe_size(bytes)
        )
    })
}

pub(super) fn label(command: &str) -> String {
    format!("{command}-{}", format_date(UnixTime::now().seconds()))
}
