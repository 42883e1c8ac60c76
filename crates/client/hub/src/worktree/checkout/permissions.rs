//! The permissions that a checkout's files inherit from their directories, or from the files that
//! they replace.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

use rustix::fs::{XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr};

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
    pub(super) fn of(directory: &File) -> Inheritance {
        let metadata = directory.metadata().ok();
        let setgid = metadata.filter(|metadata| metadata.mode() & SETGID != 0);
        Inheritance {
            acl: attribute(directory, DEFAULT_ACL.as_bytes()),
            group: setgid.map(|metadata| metadata.gid()),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.acl.is_none() && self.group.is_none()
    }

    /// Gives `file` the group and the ACL that creating it in the directory with `mode` would have
    /// given it. Returns whether it has set an ACL, which also sets the file's mode.
    pub(super) fn apply(&self, file: &File, mode: u32) -> bool {
        // Only a member of the group may do this. The file otherwise keeps the user's own group.
        if self.group.is_some() {
            fchown(file, None, self.group).ok();
        }
        self.acl.as_ref().is_some_and(|acl| {
            fsetxattr(file, ACCESS_ACL, &limit_acl(acl, mode), XattrFlags::empty()).is_ok()
        })
    }
}

/// Returns `acl` without the permissions that `mode` lacks. A `chmod` afterwards would do the same,
/// but a kill could come between the two.
fn limit_acl(acl: &[u8], mode: u32) -> Vec<u8> {
    const OWNER: u8 = 0x01;
    const GROUP: u8 = 0x04;
    const MASK: u8 = 0x10;
    const OTHERS: u8 = 0x20;

    // A version of four bytes precedes the entries. Each has a tag, permissions and an id, in two,
    // two and four little-endian bytes.
    let mut acl = acl.to_vec();
    let (entries, _) = acl.get_mut(4..).unwrap_or_default().as_chunks_mut::<8>();
    let has_mask = entries.iter().any(|entry| entry[0] == MASK);
    for [tag, _, permissions, ..] in entries {
        let allowed = match *tag {
            OWNER => mode >> 6,
            MASK => mode >> 3,
            GROUP if !has_mask => mode >> 3,
            OTHERS => mode,
            _ => continue,
        };
        *permissions &= (allowed & 0o7) as u8;
    }
    acl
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
