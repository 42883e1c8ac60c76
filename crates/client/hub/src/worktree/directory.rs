//! Access to the tree through directory descriptors, so that no symlink is ever followed.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use durable_fs::Directory;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, openat, statat};
use rustix::io::Errno;

use super::names::split;

/// Up to this many paths are flushed individually, because `syncfs` also waits for other programs' writes.
pub(super) const MAX_FSYNCS: usize = 16;
/// `NONBLOCK` keeps a FIFO from blocking the open.
const READ: OFlags = OFlags::RDONLY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::NONBLOCK)
    .union(OFlags::CLOEXEC);

/// Resolves paths below a root one name at a time, and keeps the last directory open.
pub(super) struct Cursor {
    root: Directory,
    current: Option<(String, Directory)>,
}

impl Cursor {
    pub(super) fn new(root: &Path) -> io::Result<Self> {
        Ok(Self {
            root: Directory::open(root)?,
            current: None,
        })
    }

    /// Opens the directory that contains `path`, and returns it with the last name.
    pub(super) fn parent<'p>(&mut self, path: &'p str) -> Result<(BorrowedFd<'_>, &'p str), Errno> {
        let (parent, name) = split(path);
        if self.current.as_ref().map_or("", |(path, _)| path) != parent {
            self.current = None;
            let mut directory: Option<Directory> = None;
            for name in parent.split_terminator('/') {
                let base = directory.as_ref().unwrap_or(&self.root);
                directory = Some(base.open_child(name.as_bytes())?);
            }
            self.current = directory.map(|directory| (parent.to_owned(), directory));
        }
        let directory = self
            .current
            .as_ref()
            .map_or(self.root.as_fd(), |(_, fd)| fd.as_fd());
        Ok((directory, name))
    }

    /// The type of the file at `path`, or `None` if it is missing or an ancestor is not a directory.
    pub(super) fn file_type(&mut self, path: &str) -> Result<Option<FileType>, Errno> {
        match self
            .parent(path)
            .and_then(|(parent, name)| statat(parent, name, AtFlags::SYMLINK_NOFOLLOW))
        {
            Ok(stat) => Ok(Some(FileType::from_raw_mode(stat.st_mode))),
            Err(error) if is_absent(error) || is_bad_name(error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Opens a file or directory for reading.
    pub(super) fn open(&mut self, path: &str) -> io::Result<File> {
        let (parent, name) = self.parent(path)?;
        Ok(openat(parent, name, READ, Mode::empty())?.into())
    }

    /// Makes `paths` and their directory entries durable. Missing and unreadable ones are skipped.
    pub(super) fn flush(&mut self, paths: &[&str]) -> io::Result<()> {
        if paths.len() > MAX_FSYNCS {
            return flush_file_system(&self.root);
        }
        for path in paths {
            if let Ok(file) = self.open(path) {
                file.sync_all()?;
            }
            if let Ok((directory, _)) = self.parent(path) {
                rustix::fs::fsync(directory)?;
            }
        }
        Ok(())
    }
}

/// Makes everything on the file system of `file` durable.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(super) fn flush_file_system(file: impl AsFd) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::fs::syncfs(file)?;
    #[cfg(not(target_os = "linux"))]
    rustix::fs::sync();
    Ok(())
}

/// Whether a directory is on another device than its parent.
pub(super) fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| rustix::fs::lstat(path).map(|stat| stat.st_dev);
    matches!((device(path), device(&path.join(".."))), (Ok(own), Ok(parent)) if own != parent)
}

/// Opens a regular file for reading, unless its last name is a symlink.
pub(super) fn open_regular(path: &Path) -> io::Result<File> {
    let file = File::from(rustix::fs::open(path, READ, Mode::empty())?);
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other("not a regular file"))
    }
}

/// Whether the error means that the path is missing, or that an ancestor is a file or symlink.
pub(super) fn is_absent(error: Errno) -> bool {
    matches!(error, Errno::NOENT | Errno::NOTDIR | Errno::LOOP)
}

/// Whether the error means that this file system does not allow the name.
pub(super) fn is_bad_name(error: Errno) -> bool {
    matches!(error, Errno::NAMETOOLONG | Errno::ILSEQ | Errno::INVAL)
}
