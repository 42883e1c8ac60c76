//! The reasons why a checkout has not updated a path.

use std::{fmt, io};

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::files::{is_absent, is_bad_name};

pub(super) const MOUNT_CHANGED: &str = "a file system was mounted or unmounted here; undo that, or accept \
    what is there now with `hub sync --confirm-deletions`";

/// Why a path on disk does not match the version that is checked out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The path differs only in case or Unicode form from another path, and the file system folds
    /// the difference.
    CaseClash,
    /// A component of the path is reserved, such as `.hub`, or is not allowed by the file system.
    ReservedName,
    /// The path is too long or too deep, or one of its components is too long.
    TooLong,
    /// An ignored file, symlink or other untracked file is in the way.
    Obstructed,
    /// The path is gone from the disk, but does not count as deleted, for example because the index
    /// was rebuilt.
    Missing,
    /// The checkout would have overwritten or removed an unrecorded change.
    Unrecorded,
    /// This device does not have the content yet.
    NotDownloaded,
    /// The stored content is damaged, or is not what its author claimed.
    InvalidContent,
    /// The content does not fit on the disk.
    NoSpace,
    /// The operating system refused the change, with this error number.
    Unwritable(i32),
    /// The path is at or below a directory where a file system was mounted or unmounted.
    MountChanged,
    /// Another program uses the file, and would overwrite the new content or write to the old copy.
    Locked,
    /// This device excludes the directory. See [`Index::excluded`](super::Index::excluded).
    Excluded,
    /// The user deleted the path while an ignore rule matched it. The other devices keep it.
    IgnoredAndDeleted,
    /// The symlink does not lead to a path that this device tracks.
    UnsafeLink,
    /// The symlink would be at a path that this device ignores.
    IgnoredLink,
    /// The change would remove a symlink that this user made and that hub could not write again, or
    /// would make it lead to something that is not tracked.
    OwnLink,
    /// The file system cannot hold symlinks.
    LinksUnsupported,
}

impl Reason {
    /// Returns `true` if this reason is an error that occurred while a checkout updated a path.
    /// Returns `false` if the update is only postponed, or if this device's file system does not
    /// allow the path's name.
    pub fn is_failure(self) -> bool {
        use Reason::{InvalidContent, Locked, MountChanged, NoSpace, Unwritable};
        matches!(
            self,
            InvalidContent | NoSpace | Unwritable(_) | MountChanged | Locked
        )
    }

    /// Whether hub leaves the path, a symlink, off this device on purpose. A sync is complete
    /// without it.
    pub fn is_withheld(self) -> bool {
        matches!(self, Self::UnsafeLink | Self::IgnoredLink)
    }

    /// Whether a later checkout may succeed without a change of the folder.
    pub fn is_temporary(self) -> bool {
        !matches!(
            self,
            Self::CaseClash
                | Self::ReservedName
                | Self::TooLong
                | Self::UnsafeLink
                | Self::LinksUnsupported
        )
    }
}

impl From<Errno> for Reason {
    fn from(error: Errno) -> Self {
        match error {
            Errno::NOSPC | Errno::DQUOT => Self::NoSpace,
            Errno::WOULDBLOCK => Self::Locked,
            _ if is_bad_name(error) => Self::ReservedName,
            _ if is_absent(error) || error == Errno::EXIST => Self::Obstructed,
            _ => Self::Unwritable(error.raw_os_error()),
        }
    }
}

impl From<io::Error> for Reason {
    fn from(error: io::Error) -> Self {
        Errno::from_io_error(&error).unwrap_or(Errno::IO).into()
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::CaseClash => {
                "differs only in case or Unicode form from another path; rename it on a device that has both"
            }
            Self::ReservedName => "the name is not allowed here",
            Self::TooLong => "the path is too long or too deep",
            Self::Obstructed => "an ignored or untracked file is in the way, possibly under a name that this disk treats as equal; move it to get the folder's file, or run `hub unignore` on an ignored one to share it too. `hub rm --cached` stops syncing the path on every device",
            Self::Missing => "missing here, but not deleted from the folder; the next sync or checkout restores it",
            Self::Unrecorded => "it has an unrecorded change",
            Self::NotDownloaded => {
                "its content has not arrived; if `hub sync` does not download it, the device that changed it may be offline or over its quota, or the host may have a fault"
            }
            Self::InvalidContent => {
                "its stored content is damaged or invalid; sync again, or `hub restore` an earlier version"
            }
            Self::NoSpace => "there is not enough disk space for it",
            &Self::Unwritable(number) => {
                let cause = io::Error::from_raw_os_error(number).kind();
                return write!(formatter, "cannot be changed ({cause}); make it and its directory writable");
            }
            Self::MountChanged => MOUNT_CHANGED,
            Self::Locked => "another program has locked or marked it (`hub status` names a marker), or has it open for writing; close that program. If it is an SQLite database that a killed program left open, open and close it",
            Self::Excluded => "excluded on this device",
            Self::IgnoredAndDeleted => "deleted only on this device, because it is ignored",
            Self::UnsafeLink => "hub writes a symlink only if its target is relative and leads to a path that is synced here, other than a directory above the link; `hub cat` prints the target, and `hub restore PATH` writes the links that you recorded",
            Self::IgnoredLink => "hub writes no symlink at a path that this device ignores; `hub unignore` allows it",
            Self::OwnLink => "a symlink that you made would be lost, or would lead to something else that is not synced; remove that link yourself",
            Self::LinksUnsupported => "this disk cannot hold symlinks",
        })
    }
}
