//! Opens, reads, renames and examines single files, and classifies the errors of those calls.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use hub_core::BlobId;
use rustix::fs::{AtFlags, Mode, OFlags, RenameFlags, renameat, renameat_with, statat};
use rustix::io::Errno;

use super::stat;

/// The flags for opening a file to read it. `NONBLOCK` keeps a FIFO from blocking the call.
pub(super) const READ: OFlags = OFlags::RDONLY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::NONBLOCK)
    .union(OFlags::CLOEXEC);
pub(super) const CREATE: OFlags = OFlags::WRONLY
    .union(OFlags::CREATE)
    .union(OFlags::EXCL)
    .union(OFlags::CLOEXEC);

/// Whether a directory is the root of a mount, including a bind mount, or is on another device than
/// its parent.
pub(super) fn is_mount_point(path: &Path) -> bool {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{CWD, StatxAttributes, StatxFlags, statx};
        let status = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
        if status.is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)) {
            return true;
        }
    }
    let device = |path: &Path| rustix::fs::lstat(path).map(|stat| stat.st_dev);
    matches!((device(path), device(&path.join(".."))), (Ok(own), Ok(parent)) if own != parent)
}

/// Opens a regular file for reading. Fails if the last component of `path` is a symlink.
pub(crate) fn open_regular(path: &Path) -> io::Result<File> {
    let file = File::from(rustix::fs::open(path, READ, Mode::empty())?);
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other("not a regular file"))
    }
}

/// Reads a regular file of at most `limit` bytes. A longer one fails with
/// [`io::ErrorKind::FileTooLarge`].
pub(crate) fn read_regular(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open_regular(path)?
        .take(limit + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(bytes)
}

/// Returns the target of the symlink at `path`.
pub(crate) fn read_link(path: &Path) -> io::Result<Vec<u8>> {
    Ok(path.read_link()?.into_os_string().into_vec())
}

/// Opens the regular file at `path`, and returns it with its size in bytes if its content has the
/// hash `blob`. The caller uploads the file, so without the hash check it could publish an edit
/// that the user has not recorded.
pub(crate) fn open_if_equal(path: &Path, blob: &BlobId) -> Option<(File, u64)> {
    let mut file = open_regular(path).ok()?;
    let is_equal = stat::hash(&file).ok()? == *blob;
    let size = file.stream_position().ok()?;
    file.rewind().ok()?;
    is_equal.then_some((file, size))
}

/// Whether the error means that the path is missing, or that an ancestor is a file or symlink.
pub(super) fn is_absent(error: Errno) -> bool {
    matches!(error, Errno::NOENT | Errno::NOTDIR | Errno::LOOP)
}

/// Whether the error means that this file system does not allow the name.
pub(super) fn is_bad_name(error: Errno) -> bool {
    matches!(error, Errno::NAMETOOLONG | Errno::ILSEQ | Errno::INVAL)
}

/// Renames `from_name` in the directory `from` to `to_name` in the directory `to`. Fails with
/// `EEXIST` if the destination exists.
pub(super) fn rename_new(
    from: BorrowedFd<'_>,
    from_name: &str,
    to: BorrowedFd<'_>,
    to_name: &str,
) -> Result<(), Errno> {
    match renameat_with(from, from_name, to, to_name, RenameFlags::NOREPLACE) {
        // Some file systems, such as NFS, do not support `NOREPLACE`.
        Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {
            match statat(to, to_name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(_) => Err(Errno::EXIST),
                Err(Errno::NOENT) => renameat(from, from_name, to, to_name),
                Err(error) => Err(error),
            }
        }
        result => result,
    }
}
