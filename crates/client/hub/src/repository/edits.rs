//! The changes that commands make directly: `mkdir`, `touch`, `mv`, `rm` and `resolve`.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, bail, ensure};
use hub_core::{Draft, Kind, NodeId, Projection, Tree};

use super::changes::Change;
use super::conflicts::settle;
use super::open::Repository;
use super::record::RecordOptions;
use super::removal::{remove, untrack};
use crate::worktree::{Privacy, is_at_or_below, join, split};

/// A change that a command makes directly. Paths are relative to the root.
pub(crate) enum Edit {
    MakeDirectory(String),
    Touch(String),
    Move {
        from: String,
        to: String,
    },
    /// Deletes paths, and the files that patterns match.
    Remove(Vec<String>),
    /// Stops syncing paths and the files that patterns match, and leaves them on all devices.
    Untrack(Vec<String>),
    Resolve(String),
}

/// Applies `edit` and records it. Unrecorded changes are recorded first, so that the edit cannot
/// overwrite them.
pub(crate) fn apply_edit(repository: &mut Repository, edit: &Edit) -> Result<Vec<Change>> {
    match edit {
        Edit::Touch(path) => record_and_draft(repository, |repository, tree, before, draft| {
            ensure_included(repository, tree, path)?;
            if !path.is_empty() && before.get(path).is_none() {
                let (parent, name) = free_place(repository, before, path)?;
                draft.create(parent, name, Kind::File)?;
                // The user has asked to share an empty file, and not what fills it later.
                let mut rules = Privacy::load(repository.worktree(), &repository.index)?;
                if rules.ignores(path, false) {
                    rules.hold(&BTreeSet::from([path.clone()]))?;
                }
            }
            Ok(())
        }),
        Edit::MakeDirectory(path) => {
            record_and_draft(repository, |repository, tree, before, draft| {
                ensure_included(repository, tree, path)?;
                let (parent, name) = free_place(repository, before, path)?;
                draft.create(parent, name, Kind::Directory)?;
                Ok(())
            })
        }
        Edit::Move { from, to } => move_path(repository, from, to),
        Edit::Resolve(path) => record_and_draft(repository, |_, tree, _, draft| {
            Ok(settle(tree, path, draft)?)
        }),
        Edit::Remove(arguments) => remove(repository, arguments),
        Edit::Untrack(arguments) => untrack(repository, arguments),
    }
}

/// Records the changes, and then moves `from` to the path or into the directory `to`.
fn move_path(repository: &mut Repository, from: &str, to: &str) -> Result<Vec<Change>> {
    let mut changes = repository.record_with_warnings(RecordOptions::default())?;

    let before = repository.base_tree()?.projection();
    let entry = before.get(from);
    let entry = entry.with_context(|| format!("{from:?} is not a tracked file or directory"))?;
    let to = match before.directory(to) {
        Some(_) => join(to, split(from).1),
        None => to.to_owned(),
    };
    let (parent, name) = free_place(repository, &before, &to)?;

    // The rules come first, so that no version has the directory without them.
    let renamed = [(from.to_owned(), to.clone())];
    if entry.kind == Kind::Directory
        && !is_at_or_below(&to, from)
        && Privacy::load(repository.worktree(), &repository.index)?.copy_rules(&renamed)
    {
        changes.extend(repository.record(RecordOptions::default())?.changes);
    }

    changes.extend(
        repository.commit_edit(|_, _, _, draft| Ok(draft.move_to(entry.node, parent, name)?))?,
    );
    Ok(changes)
}

/// Records the changes, and then commits what `write` drafts. `write` gets the recorded tree and
/// its paths.
fn record_and_draft(
    repository: &mut Repository,
    write: impl FnOnce(&Repository, &Tree, &Projection, &mut Draft<'_>) -> Result<()>,
) -> Result<Vec<Change>> {
    let mut changes = repository.record_with_warnings(RecordOptions::default())?;
    changes.extend(repository.commit_edit(write)?);
    Ok(changes)
}

impl Repository {
    /// Commits what `write` drafts on the checked-out tree, updates the files, and returns the
    /// changes.
    pub(super) fn commit_edit(
        &mut self,
        write: impl FnOnce(&Repository, &Tree, &Projection, &mut Draft<'_>) -> Result<()>,
    ) -> Result<Vec<Change>> {
        let tree = self.base_tree()?;
        let before = tree.projection();
        let (batch, mut draft) = self.begin(&tree)?;
        write(self, &tree, &before, &mut draft)?;
        match self.commit(batch, draft.finish())? {
            Some((version, _)) => self.show(version, &before),
            None => Ok(Vec::new()),
        }
    }
}

fn ensure_included(repository: &Repository, tree: &Tree, path: &str) -> Result<()> {
    if let Some(root) = repository.excluded(tree)?.excluded_root(path) {
        bail!("{root:?} is excluded on this device: run `hub include` on it first");
    }
    Ok(())
}

/// Returns the parent directory and the name for a new file or directory at `path`. Fails if the
/// parent is not tracked, the path exists, or the name is unusable on this device.
fn free_place<'p>(
    repository: &Repository,
    paths: &Projection,
    path: &'p str,
) -> Result<(NodeId, &'p str)> {
    let (parent, name) = split(path);
    let node = paths.directory(parent);
    let node = node.with_context(|| format!("{parent:?} is not a tracked directory"))?;
    let on_disk = fs::symlink_metadata(repository.location().root().join(path));
    ensure!(
        paths.get(path).is_none() && on_disk.is_err(),
        "{path:?} already exists"
    );
    if let Some(reason) = repository.worktree().unusable(path) {
        bail!("cannot create {path:?}: {reason}");
    }
    Ok((node, name))
}
