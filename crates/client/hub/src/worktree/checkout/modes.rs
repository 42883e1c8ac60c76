//! Makes paths private, and opens them again. Only this account restricts an existing path. A
//! checkout lifts only a restriction that it has set itself, and gives back the mode that it replaced.

use std::collections::HashMap;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use hub_core::NodeId;
use rustix::fs::{FileType, Mode, fchmod};
use rustix::process::umask;

use super::permissions::{Inheritance, with_executable};
use super::{AccessChange, BlobSource, Checkout};
use crate::worktree::changes::Changes;
use crate::worktree::directory::Cursor;
use crate::worktree::index::Entry;
use crate::worktree::restrictions::{Restriction, Restrictions};
use crate::worktree::stat::Stat;
use crate::worktree::{Error, Index, Worktree, ancestors, split};

/// Chooses the permissions of new paths, and follows the changes of access to the others.
pub(super) struct Modes {
    /// The permissions for the nodes that must be created again: restored ones, and those that
    /// cannot be renamed because their destination is on another file system.
    pub(super) remembered: HashMap<NodeId, u32>,
    /// The nodes that only their owner can read, each with whether this account created it.
    private: HashMap<NodeId, bool>,
    /// Those of them that are new on this device, each with the other account that restricted it.
    arriving: HashMap<NodeId, Option<String>>,
    restrictions: Restrictions,
    is_saved: bool,
    directories: HashMap<String, Inheritance>,
}

/// A change of an existing path's mode.
enum Toggle {
    Restrict,
    /// With the mode that the restriction has replaced.
    Lift(Option<u32>),
}

impl Modes {
    pub(super) fn new(
        worktree: &Worktree,
        changes: &Changes<'_>,
        history: &impl BlobSource,
    ) -> Modes {
        let private = changes.projection.iter().filter(|(_, entry)| entry.private);
        let private = private.map(|(_, entry)| (entry.node, history.is_own_creation(entry.node)));
        let private: HashMap<NodeId, bool> = private.collect();

        let mut all = None;
        let new = changes.iter().filter(|change| change.from.is_none());
        let arriving = new.filter_map(|change| {
            let node = Some(change.to?.node).filter(|node| private.contains_key(node))?;
            let all = all.get_or_insert_with(|| history.access_changes(true));
            Some((node, all.remove(&node)?.pop()?.0))
        });
        Modes {
            remembered: changes.old.modes.iter().copied().collect(),
            arriving: arriving.collect(),
            private,
            restrictions: worktree.restrictions(),
            is_saved: true,
            directories: HashMap::new(),
        }
    }

    /// Returns what a new path at `path` inherits. A directory that is yet to be created passes on
    /// what it inherits itself.
    pub(super) fn inheritance(&mut self, cursor: &mut Cursor, path: &str) -> &Inheritance {
        let parent = split(path).0;
        self.directories
            .entry(parent.to_owned())
            .or_insert_with(|| {
                let mut directories = ancestors(parent).chain(["."]);
                let directory = directories.find_map(|at| cursor.open_directory(at).ok());
                directory.as_ref().map(Inheritance::of).unwrap_or_default()
            })
    }

    /// Returns the permissions for the new path of `entry`, or `None` for the usual ones. Call
    /// [`save`](Self::save) before creating the path.
    pub(super) fn for_new(&mut self, cursor: &mut Cursor, entry: &Entry) -> Option<u32> {
        let remembered = self.remembered.get(&entry.node).copied();
        // Another account cannot lock the other users out of a directory that is set up for sharing.
        let is_own = self.private.get(&entry.node).copied();
        if !is_own.is_some_and(|is_own| is_own || self.inheritance(cursor, &entry.path).is_empty())
        {
            return remembered;
        }

        // A path that replaces one of its own kind gets that one's mode.
        let is_other_kind = |kind: FileType| kind.is_dir() != entry.is_directory();
        if remembered.is_none()
            && let Some(account) = self.arriving.get(&entry.node).cloned()
            && cursor
                .file_type(&entry.path)
                .is_ok_and(|kind| kind.is_none_or(is_other_kind))
        {
            self.note(
                entry.node,
                Restriction {
                    account,
                    mode: 0o600,
                    replaced: None,
                },
            );
        }
        Some(remembered.unwrap_or(0o700) & 0o700)
    }

    fn note(&mut self, node: NodeId, restriction: Restriction) {
        self.is_saved &= self.restrictions.get(&node) == Some(&restriction);
        self.restrictions.insert(node, restriction);
    }

    /// Notes that the new path of `node` has its mode from another file, so that no lift opens it.
    pub(super) fn disown(&mut self, node: NodeId) {
        self.is_saved &= self.restrictions.remove(&node).is_none();
    }

    /// Saves the restrictions. A resumed checkout could not tell them from the user's own modes.
    pub(super) fn save(&mut self, worktree: &Worktree) -> Result<(), Error> {
        if !self.is_saved {
            worktree.save_restrictions(&self.restrictions)?;
            self.is_saved = true;
        }
        Ok(())
    }

    /// Applies the changes of access since the `saved` index. `before_change` runs before each change
    /// of the tree.
    pub(super) fn follow(
        mut self,
        worktree: &Worktree,
        checkout: &mut Checkout,
        history: &impl BlobSource,
        saved: &Index,
        before_change: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut changes = history.access_changes(false);
        let mut cursor = Cursor::guarded(worktree).map_err(Error::io("."))?;
        let toggles = checkout.index.entries.iter_mut().filter_map(|entry| {
            let toggle = self.plan(&mut cursor, entry, changes.remove(&entry.node)?)?;
            Some((entry, toggle))
        });
        let toggles: Vec<(&mut Entry, Toggle)> = toggles.collect();
        self.save(worktree)?;

        let mut changed = Vec::new();
        for (entry, toggle) in toggles {
            before_change()?;
            let result = self.toggle(&mut cursor, entry, toggle);
            let is_unwritten = saved.blob_at(&entry.path) == entry.blob;
            checkout.written += usize::from(result.is_ok() && is_unwritten);
            changed.push(entry.path.as_str());
        }
        cursor.flush(&changed).map_err(Error::io("."))
    }

    /// Notes the restriction that `changes` leave on `entry`, and returns what its path needs.
    fn plan(
        &mut self,
        cursor: &mut Cursor,
        entry: &Entry,
        changes: Vec<AccessChange>,
    ) -> Option<Toggle> {
        let old = self.restrictions.get(&entry.node);
        let old = old.filter(|old| old.holds_for(entry)).cloned();
        let is_settled = match old {
            // The path was created with the last of these changes.
            Some(_) => self.arriving.contains_key(&entry.node),
            // The user has chosen that mode.
            None => entry.stat.is_private()?,
        };
        if is_settled {
            return None;
        }

        let mut restricted_by = old.as_ref().map(|old| old.account.clone());
        for (account, private) in changes {
            if account.is_none() || restricted_by.as_ref() == Some(&account) {
                restricted_by = private.then_some(account);
            }
        }
        match (old, restricted_by) {
            (None, None) => None,
            (Some(old), None) => Some(Toggle::Lift(old.replaced)),
            (Some(old), Some(account)) => {
                self.note(entry.node, Restriction { account, ..old });
                None
            }
            (None, Some(account)) => {
                // An interrupted checkout may have restricted the path already.
                let found = cursor.metadata(&entry.path).map(|found| Stat::of(&found));
                let found = found.ok().filter(|found| found.is_private() == Some(false));
                let replaced = found.unwrap_or(entry.stat).mode;
                let mode = replaced? & 0o600;
                self.note(
                    entry.node,
                    Restriction {
                        account,
                        mode,
                        replaced,
                    },
                );
                Some(Toggle::Restrict)
            }
        }
    }

    fn toggle(&mut self, cursor: &mut Cursor, entry: &mut Entry, toggle: Toggle) -> io::Result<()> {
        let file = cursor.open(&entry.path)?;
        let found = file.metadata()?;
        let stat = Stat::of(&found);
        if stat.identity != entry.stat.identity {
            return Err(io::ErrorKind::NotFound.into());
        }

        let owners = found.mode() & 0o7700;
        let is_executable = owners & 0o100 != 0;
        match toggle {
            Toggle::Restrict => file.set_permissions(Permissions::from_mode(owners))?,
            // An interrupted checkout has lifted it, or the user has just chosen a mode.
            Toggle::Lift(_) if stat.mode != entry.stat.mode => {}
            Toggle::Lift(Some(mut replaced)) => {
                if (replaced & 0o100 != 0) != is_executable {
                    replaced = with_executable(replaced, is_executable);
                }
                file.set_permissions(Permissions::from_mode(owners | replaced & 0o077))?;
            }
            Toggle::Lift(None) => {
                let full = with_executable(0o666, is_executable) | owners & 0o7000;
                if !self.inheritance(cursor, &entry.path).apply(&file, full) {
                    // Only setting the umask reads it.
                    let mask = umask(Mode::RWXG | Mode::RWXO);
                    umask(mask);
                    fchmod(&file, Mode::from_raw_mode(full as _) - mask)?;
                }
            }
        }
        entry.stat.mode = Stat::of(&file.metadata()?).mode;
        Ok(())
    }
}
