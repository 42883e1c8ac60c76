//! Directory handles that never follow symbolic links.
//!
//! Every path below the root is resolved one component at a time, relative to an open directory and
//! with `O_NOFOLLOW`. This prevents symlink races between a check and its use (05 §14.4).

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{self, AtFlags, Dir, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

use crate::folder::create_folder;

const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);
/// Owner-only, because even encrypted data reveals who writes what.
const FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);
const DIRECTORY_MODE: Mode = Mode::RWXU;

/// An open directory. Changes to its entries are durable only after [`Directory::sync`].
#[derive(Debug)]
pub struct Directory(OwnedFd);

/// A regular file or subdirectory in a directory.
#[derive(Debug)]
pub struct Entry {
    /// Not necessarily UTF-8.
    pub name: Vec<u8>,
    /// False for a regular file.
    pub is_directory: bool,
}

/// The type of an entry in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A regular file.
    File,
    /// A subdirectory.
    Directory,
    /// A symbolic link or a special file, such as a FIFO.
    Other,
}

impl Directory {
    /// Opens the root, creating it and its parents if necessary. The operator chose this path, so
    /// it may contain symbolic links.
    pub fn open_root(path: &Path) -> io::Result<Self> {
        create_folder(path)?;
        Self::open(path)
    }

    /// Like [`Directory::open_root`], but fails if the directory is missing.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(fs::open(path, DIRECTORY, Mode::empty())?))
    }

    /// Opens a subdirectory. Fails with `LOOP` or `NOTDIR` for a symbolic link.
    pub fn open_child(&self, name: &[u8]) -> Result<Self, Errno> {
        fs::openat(&self.0, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty()).map(Self)
    }

    /// Opens a subdirectory. Returns `None` if the name is missing or not a directory.
    pub fn child(&self, name: &[u8]) -> io::Result<Option<Self>> {
        none_if_absent(self.open_child(name))
    }

    /// Opens a subdirectory, creating it durably if necessary.
    pub fn ensure_child(&self, name: &[u8]) -> io::Result<Self> {
        match fs::mkdirat(&self.0, name, DIRECTORY_MODE) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        // Sync even if it existed: its creator may not have synced it yet, or may have failed to.
        self.sync()?;
        Ok(self.open_child(name)?)
    }

    /// Opens a file for reading. Returns `None` if the name is missing or not a regular file.
    pub fn open_file(&self, name: &[u8]) -> io::Result<Option<File>> {
        self.open_file_as(name, OFlags::RDONLY)
    }

    /// Like [`Directory::open_file`], with write access.
    pub fn open_file_writable(&self, name: &[u8]) -> io::Result<Option<File>> {
        self.open_file_as(name, OFlags::RDWR)
    }

    fn open_file_as(&self, name: &[u8], access: OFlags) -> io::Result<Option<File>> {
        // Without NONBLOCK, opening a planted FIFO would block until a writer appears.
        let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let Some(opened) = none_if_absent(fs::openat(&self.0, name, flags, Mode::empty()))? else {
            return Ok(None);
        };
        let is_file = is_file(&fs::fstat(&opened)?);
        Ok(is_file.then(|| File::from(opened)))
    }

    /// Creates an empty file. Fails if the name exists.
    pub fn create_file(&self, name: &[u8]) -> io::Result<File> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        Ok(File::from(fs::openat(&self.0, name, flags, FILE_MODE)?))
    }

    /// Returns the metadata of an entry of any type, or `None` if it is missing.
    pub fn stat(&self, name: &[u8]) -> io::Result<Option<Stat>> {
        none_if_absent(fs::statat(&self.0, name, AtFlags::SYMLINK_NOFOLLOW))
    }

    /// Returns the metadata of a regular file, or `None` if there is no such file.
    pub fn file_stat(&self, name: &[u8]) -> io::Result<Option<Stat>> {
        Ok(self.stat(name)?.filter(is_file))
    }

    /// Moves a file, replacing any file at the destination.
    pub fn rename(&self, name: &[u8], to: &Self, new_name: &[u8]) -> io::Result<()> {
        Ok(fs::renameat(&self.0, name, &to.0, new_name)?)
    }

    /// Creates a hard link. Fails if the destination exists.
    pub fn link(&self, name: &[u8], to: &Self, new_name: &[u8]) -> io::Result<()> {
        Ok(fs::linkat(
            &self.0,
            name,
            &to.0,
            new_name,
            AtFlags::empty(),
        )?)
    }

    /// Removes a file or a symbolic link, without following the link.
    pub fn remove_file(&self, name: &[u8]) -> io::Result<()> {
        Ok(fs::unlinkat(&self.0, name, AtFlags::empty())?)
    }

    /// Removes an empty directory. Returns false if it is missing or not empty.
    pub fn remove_directory(&self, name: &[u8]) -> bool {
        fs::unlinkat(&self.0, name, AtFlags::REMOVEDIR).is_ok()
    }

    /// Lists regular files and subdirectories in no order. Skips links and special files.
    pub fn entries(&self) -> io::Result<Vec<Entry>> {
        let entries = self.all_entries()?.into_iter();
        let entries = entries.filter(|(_, kind)| *kind != EntryKind::Other);
        let entries = entries.map(|(name, kind)| Entry {
            name,
            is_directory: kind == EntryKind::Directory,
        });
        Ok(entries.collect())
    }

    /// Lists the name and type of every entry, in no order. A name is not necessarily UTF-8.
    pub fn all_entries(&self) -> io::Result<Vec<(Vec<u8>, EntryKind)>> {
        let mut entries = Vec::new();
        for found in Dir::read_from(&self.0)? {
            let found = found?;
            let name = found.file_name().to_bytes();
            if matches!(name, b"." | b"..") {
                continue;
            }
            let kind = match found.file_type() {
                FileType::Unknown => self.file_type(name)?,
                kind => kind,
            };
            let kind = match kind {
                FileType::Directory => EntryKind::Directory,
                FileType::RegularFile => EntryKind::File,
                // The entry has been removed since the directory was read.
                FileType::Unknown => continue,
                _ => EntryKind::Other,
            };
            entries.push((name.to_vec(), kind));
        }
        Ok(entries)
    }

    /// Makes changes to the directory's entries durable.
    pub fn sync(&self) -> io::Result<()> {
        crate::sync::sync_file(self)
    }

    fn file_type(&self, name: &[u8]) -> io::Result<FileType> {
        Ok(self.stat(name)?.map_or(FileType::Unknown, |stat| {
            FileType::from_raw_mode(stat.st_mode)
        }))
    }
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn is_file(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile
}

/// Returns `None` for errors that mean no usable entry has the name: a missing entry, a symbolic
/// link (`LOOP`, or `NOTDIR` when opening a directory) or a socket (`NXIO`).
fn none_if_absent<T>(result: rustix::io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
