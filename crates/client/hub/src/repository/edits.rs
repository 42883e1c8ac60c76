//! The changes that commands make directly: `mkdir`, `touch`, `mv`, `rm` and `resolve`.

use std::fs;
use std::io::Write;

use anyhow::{Context, Result, bail, ensure};
use hub_core::{Kind, NodeId, Projection};
use units::plural;

use super::changes::Change;
use super::conflicts::settle;
use super::files::list_files;
use super::open::Repository;
use crate::worktree::{IGNORE_FILE, has_rules, is_at_or_below, join, split};

/// A change that a command makes directly. Paths are relative to the root.
pub(crate) enum Edit {
    MakeDirectory(String),
    Touch(String),
    Move {
        from: String,
        to: String,
    },
    Remove(String),
    /// Stops syncing a path, and leaves its files on all devices.
    Untrack(String),
    Resolve(String),
}

/// Applies `edit` and records it. Unrecorded changes are recorded first, so that the edit cannot
/// overwrite them.
pub(crate) fn apply_edit(repository: &mut Repository, edit: &Edit) -> Result<Vec<Change>> {
    let untracked = match edit {
        Edit::Untrack(path) => Some(path.as_str()),
        _ => None,
    };
    let mut changes = repository.record_with_warnings(untracked)?;
    if let Some(path) = untracked {
        // No device might have the files, which the next prune would then delete.
        ensure!(
            excluded_files(repository, path)?.is_empty(),
            "{path:?} has files that are excluded on this device, so it cannot keep them: run `hub include` first"
        );
        ignore(repository, path)?;
        changes.extend(repository.record_with_warnings(untracked)?);
    }
    let tree = repository.base_tree()?;
    let before = tree.projection();
    let mut unseen = Vec::new();
    match edit {
        Edit::Remove(path) => unseen = excluded_files(repository, path)?,
        Edit::Touch(path) | Edit::MakeDirectory(path) => {
            if let Some(root) = repository.excluded(&tree)?.excluded_root(path) {
                bail!("{root:?} is excluded on this device: run `hub include` on it first");
            }
        }
        _ => {}
    }
    let (batch, mut draft) = repository.begin(&tree)?;
    match edit {
        Edit::Touch(path) if path.is_empty() || before.get(path).is_some() => {}
        Edit::Touch(path) => {
            let (parent, name) = free_place(repository, &before, path)?;
            draft.create(parent, name, Kind::File)?;
        }
        Edit::MakeDirectory(path) => {
            let (parent, name) = free_place(repository, &before, path)?;
            draft.create(parent, name, Kind::Directory)?;
        }
        Edit::Move { from, to } => {
            let node = existing(&before, from)?.node;
            let to = match before.directory(to) {
                Some(_) => join(to, split(from).1),
                None => to.clone(),
            };
            let (parent, name) = free_place(repository, &before, &to)?;
            draft.move_to(node, parent, name)?;
        }
        Edit::Remove(path) => draft.delete(existing(&before, path)?.node)?,
        Edit::Untrack(path) => draft.untrack(existing(&before, path)?.node)?,
        Edit::Resolve(path) => settle(&tree, path, &mut draft)?,
    }
    if let Some((version, _)) = repository.commit(batch, draft.finish())? {
        if !unseen.is_empty() {
            repository.console().warn(format!(
                "this deletes {} on every device: {}. `hub restore` undoes that",
                plural(unseen.len(), "excluded file"),
                list_files(&unseen)
            ));
        }
        changes.extend(repository.show(version, &before)?);
    }
    Ok(changes)
}

/// Returns the paths of the excluded files at or below `root`.
fn excluded_files(repository: &mut Repository, root: &str) -> Result<Vec<String>> {
    let tree = repository.base_tree()?;
    let excluded = repository.excluded(&tree)?;
    let projection = tree.projection();
    let files = projection.iter().filter(|(path, entry)| {
        entry.kind == Kind::File && is_at_or_below(path, root) && excluded.contains(path)
    });
    Ok(files.map(|(path, _)| path.to_owned()).collect())
}

/// Adds a rule for a tracked path to `.hubignore`, unless a rule already matches the path. Without a
/// rule, the next recording would track the path again.
fn ignore(repository: &mut Repository, path: &str) -> Result<()> {
    let is_directory =
        existing(&repository.base_tree()?.projection(), path)?.kind == Kind::Directory;
    ensure!(!has_rules(path), "{path} cannot be untracked");
    let worktree = repository.worktree();
    if worktree.ignores(&repository.index, path, is_directory)? {
        return Ok(());
    }
    let escape = |c: char| match c {
        '\n' | '\r' => "?".to_owned(),
        '\\' | '*' | '?' | '[' | ']' | '{' | '}' | ' ' => format!("\\{c}"),
        _ => c.to_string(),
    };
    let file = worktree.root().join(IGNORE_FILE);
    let is_line_open =
        fs::read(&file).is_ok_and(|text| text.last().is_some_and(|&byte| byte != b'\n'));
    let rule: String = path.chars().map(escape).collect();
    let line = format!("{}/{rule}\n", if is_line_open { "\n" } else { "" });
    let opened = fs::File::options().append(true).create(true).open(&file);
    let written = opened.and_then(|mut file| file.write_all(line.as_bytes()));
    written.with_context(|| format!("cannot add a rule to {file:?}"))
}

/// Returns the parent directory and the name for a new file or directory at `path`. Fails if the parent
/// is not tracked, the path exists, or the name is unusable on this device.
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

fn existing(paths: &Projection, path: &str) -> Result<hub_core::Entry> {
    let entry = paths.get(path).copied();
    entry.with_context(|| format!("{path:?} is not a tracked file or directory"))
}
