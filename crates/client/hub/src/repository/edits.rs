//! The changes that commands make directly: `mkdir`, `touch`, `mv`, `rm` and `resolve`.

use std::fs;
use std::io::Write;

use anyhow::{Context, Result, bail, ensure};
use clock::UnixTime;
use hub_core::{Draft, Frontier, Kind, NodeId, Op, OpId, Projection};
use minca_record::version::Version;

use super::changes::{NewFileTime, RecordOptions, directory_at, split};
use super::{Change, Repository, conflicts};
use crate::space::BatchWriter;
use crate::worktree::{IGNORE_FILE, LocalChanges, Target};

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

impl Repository {
    /// Applies `edit` and records it. Unrecorded changes are recorded first, so that the edit cannot
    /// overwrite them.
    pub(crate) fn edit(&mut self, edit: &Edit) -> Result<Vec<Change>> {
        let mut changes = self.record_with_warnings()?;
        if let Edit::Untrack(path) = edit {
            self.ignore(path)?;
            changes.extend(self.record_with_warnings()?);
        }
        let tree = self.base_tree()?;
        let before = tree.projection();
        let batch = self.store.begin(&mut self.replica, tree.version())?;
        let mut draft = Draft::new(&tree, batch.provisional_id(), batch.counter_floor());
        match edit {
            Edit::Touch(path) if path.is_empty() || before.get(path).is_some() => {}
            Edit::Touch(path) => {
                let (parent, name) = self.parent_and_name_for_new_node(&before, path)?;
                draft.create(parent, name, Kind::File)?;
            }
            Edit::MakeDirectory(path) => {
                let (parent, name) = self.parent_and_name_for_new_node(&before, path)?;
                draft.create(parent, name, Kind::Directory)?;
            }
            Edit::Move { from, to } => {
                let node = existing(&before, from)?.node;
                let to = match directory_at(&before, to) {
                    Some(_) if to.is_empty() => split(from).1.to_owned(),
                    Some(_) => format!("{to}/{}", split(from).1),
                    None => to.clone(),
                };
                let (parent, name) = self.parent_and_name_for_new_node(&before, &to)?;
                draft.move_to(node, parent, name)?;
            }
            Edit::Remove(path) => draft.delete(existing(&before, path)?.node)?,
            Edit::Untrack(path) => draft.untrack(existing(&before, path)?.node)?,
            Edit::Resolve(path) => conflicts::settle(&tree, path, &mut draft)?,
        }
        if let Some((version, _)) = self.commit(batch, draft.finish())? {
            changes.extend(self.show(version, &before)?);
        }
        Ok(changes)
    }

    /// Records the changes in the working directory and returns them. Prints a warning for changes that
    /// stay unrecorded until the user acts.
    pub(super) fn record_with_warnings(&mut self) -> Result<Vec<Change>> {
        let recording = self.record(RecordOptions::default())?;
        recording
            .problems()
            .iter()
            .for_each(|problem| self.login.console.warn(problem));
        Ok(recording.changes)
    }

    /// Commits the file operations that a command or a merge has drafted. Returns the resulting folder
    /// version and the Minca versions that store the operations, or `None` if `ops` is empty.
    pub(super) fn commit(
        &mut self,
        batch: BatchWriter,
        ops: Vec<Op>,
    ) -> Result<Option<(Frontier, Vec<Version>)>> {
        let Some(counter) = ops.last().map(|op| op.id.counter) else {
            return Ok(None);
        };
        let batch = self.store.seal(&mut self.replica, batch, ops)?;
        let version = OpId::new(counter, batch.replica_id()).into();
        let records = self
            .store
            .commit(&mut self.replica, batch, UnixTime::now())?;
        Ok(Some((version, records)))
    }

    /// Checks out a version that a command has just written, and returns its changes from `before`.
    pub(super) fn show(&mut self, version: Frontier, before: &Projection) -> Result<Vec<Change>> {
        let after = self.tree(&version)?.projection();
        self.apply_with_times(
            &Target {
                version,
                pinned: false,
            },
            LocalChanges::Keep,
            NewFileTime::Current,
        )
        .context("the change was recorded, but not applied to the files")?;
        let describe = |change| match change {
            hub_core::Change::Removed { path, entry } if after.is_untracked(entry.node) => {
                Change::new("untracked", path.to_owned())
            }
            change => Change::from(change),
        };
        Ok(before.diff(&after).into_iter().map(describe).collect())
    }

    /// Adds a rule for a tracked path to `.hubignore`, unless a rule already matches the path. Without a
    /// rule, the next recording would track the path again.
    fn ignore(&mut self, path: &str) -> Result<()> {
        let is_directory = existing(&self.base_tree()?.projection(), path)?.kind == Kind::Directory;
        ensure!(path != IGNORE_FILE, "{IGNORE_FILE} cannot be untracked");
        let worktree = self.location().worktree();
        if worktree.ignores(&self.index, path, is_directory)? {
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
    fn parent_and_name_for_new_node<'a>(
        &self,
        paths: &Projection,
        path: &'a str,
    ) -> Result<(NodeId, &'a str)> {
        let (parent, name) = split(path);
        let node = directory_at(paths, parent);
        let node = node.with_context(|| format!("{parent:?} is not a tracked directory"))?;
        let on_disk = fs::symlink_metadata(self.location().root().join(path));
        ensure!(
            paths.get(path).is_none() && on_disk.is_err(),
            "{path:?} already exists"
        );
        if let Some(reason) = self.location().worktree().unusable(path) {
            bail!("cannot create {path:?}: {reason}");
        }
        Ok((node, name))
    }
}

fn existing(paths: &Projection, path: &str) -> Result<hub_core::Entry> {
    let entry = paths.get(path).copied();
    entry.with_context(|| format!("{path:?} is not a tracked file or directory"))
}
