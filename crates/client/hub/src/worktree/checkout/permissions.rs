//! The permissions of the files and directories that a checkout writes. Only this account restricts
//! an existing path, and a checkout lifts only a restriction that it has set itself.

use std::collections::{HashMap, HashSet};
use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

use hub_core::NodeId;
use rustix::fs::{Mode, XattrFlags, fchmod, fgetxattr, flistxattr, fremovexattr, fsetxattr};
use rustix::process::umask;

use super::{BlobSource, Checkout};
use crate::worktree::changes::{Authorship, Changes};
use crate::worktree::directory::Cursor;
use crate::worktree::index::Entry;
use crate::worktree::stat::Stat;
use crate::worktree::{Error, Index, Worktree, ancestors, split};

const ACCESS_ACL: &str = "system.posix_acl_access";
const DEFAULT_ACL: &str = "system.posix_acl_default";
const SETGID: u32 = 0o2000;
/// The most bytes of an attribute's value, and of the list of names, on Linux.
const MAX_ATTRIBUTE: usize = 64 << 10;

/// What a directory passes on to the paths that are created in it.
#[derive(Clone, Default)]
pub(super) struct Inheritance {
    acl: Option<Vec<u8>>,
    group: Option<u32>,
}

impl Inheritance {
    fn of(directory: &File) -> Inheritance {
        let metadata = directory.metadata().ok();
        let setgid = metadata.filter(|metadata| metadata.mode() & SETGID != 0);
        Inheritance {
            acl: attribute(directory, DEFAULT_ACL.as_bytes()),
            group: setgid.map(|metadata| metadata.gid()),
        }
    }

    fn is_empty(&self) -> bool {
        self.acl.is_none() && self.group.is_none()
    }

    /// Gives the staged `file` what creating it in the directory with `mode` would have given it.
    pub(super) fn apply(&self, file: &File, mode: u32) -> io::Result<()> {
        // Only a member of the group may do this. The file otherwise keeps the user's own group.
        if self.group.is_some() {
            fchown(file, None, self.group).ok();
        }
        if let Some(acl) = &self.acl
            && fsetxattr(file, ACCESS_ACL, acl, XattrFlags::empty()).is_ok()
        {
            let allowed = file.metadata()?.mode() & mode;
            file.set_permissions(Permissions::from_mode(allowed))?;
        }
        Ok(())
    }
}

/// Makes the new staging `directory` pass nothing on, because its files go to other directories.
pub(super) fn disinherit(directory: &File) {
    let inheritance = Inheritance::of(directory);
    if inheritance.acl.is_some() {
        fremovexattr(directory, DEFAULT_ACL).ok();
    }
    if inheritance.group.is_some() {
        directory
            .set_permissions(Permissions::from_mode(0o700))
            .ok();
    }
}

/// Chooses the permissions of new paths.
pub(super) struct Modes {
    /// The permissions for the nodes that must be created again: restored ones, and those that
    /// cannot be renamed because their destination is on another file system.
    pub(super) remembered: HashMap<NodeId, u32>,
    /// The nodes to which only their owner has access, each with whether this account created it.
    private: HashMap<NodeId, bool>,
    /// The nodes whose new paths are restricted only because the folder says so.
    pub(super) created: HashSet<NodeId>,
    directories: HashMap<String, Inheritance>,
}

impl Modes {
    pub(super) fn new(changes: &Changes<'_>, authorship: &impl Authorship) -> Modes {
        let private = changes.projection.iter().filter(|(_, entry)| entry.private);
        let private =
            private.map(|(_, entry)| (entry.node, authorship.is_own_creation(entry.node)));
        Modes {
            remembered: changes.old.modes.iter().copied().collect(),
            private: private.collect(),
            created: HashSet::new(),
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

    /// Returns the permissions for the new path of `entry`, or `None` for the usual ones.
    pub(super) fn for_new(&mut self, cursor: &mut Cursor, entry: &Entry) -> Option<u32> {
        let remembered = self.remembered.get(&entry.node).copied();
        // Another account cannot lock the other users out of a directory that is set up for sharing.
        let is_own = self.private.get(&entry.node).copied();
        if !is_own.is_some_and(|is_own| is_own || self.inheritance(cursor, &entry.path).is_empty())
        {
            return remembered;
        }
        if remembered.is_none() && cursor.file_type(&entry.path) == Ok(None) {
            self.created.insert(entry.node);
        }
        Some(remembered.unwrap_or(0o700) & 0o700)
    }

    /// Notes who has restricted the new paths, and applies the changes of access to the others.
    pub(super) fn follow(
        mut self,
        worktree: &Worktree,
        checkout: &mut Checkout,
        history: &impl BlobSource,
        saved: &Index,
    ) -> Result<(), Error> {
        let mut changes = history.access_changes(false);
        let mut restrictions = worktree.restrictions(&checkout.index);
        let all = (!self.created.is_empty()).then(|| history.access_changes(true));
        let mut cursor = Cursor::guarded(worktree).map_err(Error::io("."))?;
        let mut changed = Vec::new();
        for entry in &mut checkout.index.entries {
            let was_private = entry.stat.is_private() == Some(true);
            let mode = entry.stat.mode.unwrap_or(0) & 0o600;
            let mut restriction = restrictions.remove(&entry.node);
            if let Some(all) = all.as_ref().filter(|_| self.created.contains(&entry.node)) {
                let last = all.get(&entry.node).and_then(|changes| changes.last());
                restriction = last.map(|(account, _)| (account.clone(), mode));
            } else if restriction.is_some() || !was_private {
                for (account, private) in changes.remove(&entry.node).unwrap_or_default() {
                    if account.is_none() || restriction.iter().any(|(by, _)| *by == account) {
                        restriction = private.then_some((account, mode));
                    }
                }
                if restriction.is_some() != was_private {
                    let result = self.toggle_access(&mut cursor, entry);
                    let is_unwritten = saved.blob_at(&entry.path) == entry.blob;
                    checkout.written += usize::from(result.is_ok() && is_unwritten);
                    changed.push(entry.path.as_str());
                }
            }
            restrictions.extend(restriction.map(|restriction| (entry.node, restriction)));
        }
        cursor.flush(&changed).map_err(Error::io("."))?;
        worktree.save_restrictions(&restrictions)
    }

    /// Restricts the path of `entry` to its owner, or gives a restricted one the mode of a new path.
    fn toggle_access(&mut self, cursor: &mut Cursor, entry: &mut Entry) -> io::Result<()> {
        let file = cursor.open(&entry.path)?;
        let found = file.metadata()?;
        let is_same = Stat::of(&found).identity == entry.stat.identity;
        if is_same && entry.stat.is_private() == Some(false) {
            file.set_permissions(Permissions::from_mode(found.mode() & 0o7700))?;
        } else if is_same && Stat::of(&found).mode == entry.stat.mode {
            // Only setting the umask reads it.
            let mask = umask(Mode::RWXG | Mode::RWXO);
            umask(mask);
            let full = with_executable(0o666, found.mode() & 0o100 != 0) | found.mode() & 0o7000;
            fchmod(&file, Mode::from_raw_mode(full as _) - mask)?;
            self.inheritance(cursor, &entry.path).apply(&file, full)?;
        } else {
            return Err(io::ErrorKind::NotFound.into());
        }
        entry.stat.mode = Stat::of(&file.metadata()?).mode;
        Ok(())
    }
}

/// Returns `mode` with the execute bit set for everyone who may read the file if `executable` is
/// true, and for nobody otherwise.
pub(super) fn with_executable(mode: u32, executable: bool) -> u32 {
    mode & 0o666 | if executable { (mode & 0o444) >> 2 } else { 0 }
}

/// Gives `file` the owner, group, permissions and extended attributes of `old`, as far as that is
/// allowed. If `executable` is `Some`, it sets or clears the execute bits instead of copying them.
pub(super) fn inherit_permissions(
    file: &File,
    old: &File,
    executable: Option<bool>,
) -> io::Result<()> {
    let metadata = old.metadata()?;
    let mut mode = executable.map_or(metadata.mode() & 0o777, |executable| {
        with_executable(metadata.mode(), executable)
    });
    if !inherit_owner(file, &metadata)? {
        // Give the new group no more permissions than other users have.
        mode &= !0o070 | (mode & 0o007) << 3;
    }
    if !copy_attributes(file, old) {
        // The group's bits were the mask of the lost ACL, which may have denied anyone access.
        mode &= 0o700;
    }
    if file.metadata()?.mode() & 0o777 != mode {
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// Returns whether `file` has the group of `old` afterwards.
fn inherit_owner(file: &File, old: &Metadata) -> io::Result<bool> {
    let new = file.metadata()?;
    Ok((new.uid(), new.gid()) == (old.uid(), old.gid())
        || fchown(file, Some(old.uid()), Some(old.gid())).is_ok()
        || fchown(file, None, Some(old.gid())).is_ok())
}

/// Returns whether `file` has the same ACL as `old` afterwards.
fn copy_attributes(file: &File, old: &File) -> bool {
    let mut names = vec![0; MAX_ATTRIBUTE];
    let length = flistxattr(old, &mut names[..]).unwrap_or(0);
    for name in names[..length].split(|&byte| byte == 0) {
        // These grant privileges to the old content, or vouch for it.
        let is_for_content = name.starts_with(b"security.") && name != b"security.selinux";
        if !name.is_empty()
            && !is_for_content
            && let Some(value) = attribute(old, name)
        {
            fsetxattr(file, name, &value, XattrFlags::empty()).ok();
        }
    }

    let acl = |file| attribute(file, ACCESS_ACL.as_bytes());
    match acl(old) {
        None => acl(file).is_none() || fremovexattr(file, ACCESS_ACL).is_ok(),
        old => old == acl(file),
    }
}

fn attribute(file: &File, name: &[u8]) -> Option<Vec<u8>> {
    let mut value = vec![0; MAX_ATTRIBUTE];
    let length = fgetxattr(file, name, &mut value[..]).ok()?;
    Some(value.get(..length)?.to_vec())
}
