//! Access to the tree through directory descriptors, so that no symlink is ever followed.

use std::fs::{File, Metadata, TryLockError};
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use durable_fs::{Directory, SyncBatch};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, mkdirat, openat, readlinkat, statat, unlinkat};
use rustix::io::Errno;
use rustix::process::{Flock, FlockType, fcntl_getlk};

use super::aliases::AliasGuard;
use super::files::{READ, is_absent, is_bad_name, rename_new};
use super::names::{ancestors, split};
use super::stat::Stat;
use super::{Reason, Worktree, probes};

/// The suffixes of an SQLite database's journals.
const JOURNAL_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// Resolves paths below a root one name at a time, and keeps the last directory open.
pub(super) struct Cursor {
    root_path: PathBuf,
    root: Directory,
    current: Option<(String, Directory)>,
    guard: Option<AliasGuard>,
}

impl Cursor {
    pub(super) fn new(root: &Path) -> io::Result<Self> {
        Ok(Self {
            root_path: root.to_owned(),
            root: Directory::open(root)?,
            current: None,
            guard: None,
        })
    }

    /// Returns a cursor for changing the tree. For it, a path with an [alias](super::aliases) is
    /// absent and cannot be created.
    pub(super) fn guarded(worktree: &Worktree) -> io::Result<Self> {
        Ok(Self {
            guard: Some(AliasGuard::new(probes::folding(worktree))),
            ..Self::new(worktree.root())?
        })
    }

    /// Opens the directory that contains `path`. Returns that directory and the last component of
    /// `path`.
    pub(super) fn parent<'p>(&mut self, path: &'p str) -> Result<(BorrowedFd<'_>, &'p str), Errno> {
        let (parent, name) = split(path);
        if self.current.as_ref().map_or("", |(path, _)| path) != parent {
            self.current = None;
            let mut directory: Option<Directory> = None;
            for ancestor in ancestors(parent).collect::<Vec<_>>().into_iter().rev() {
                let base = directory.as_ref().unwrap_or(&self.root);
                if let Some(guard) = &mut self.guard {
                    guard.check(base, ancestor)?;
                }
                directory = Some(base.open_child(split(ancestor).1.as_bytes())?);
            }
            self.current = directory.map(|directory| (parent.to_owned(), directory));
        }
        let directory = self
            .current
            .as_ref()
            .map_or(&self.root, |(_, directory)| directory);
        if let Some(guard) = &mut self.guard {
            guard.check(directory, path)?;
        }
        Ok((directory.as_fd(), name))
    }

    /// Fails unless the disk would store a new entry at `path` under that name.
    pub(super) fn check_new(&mut self, path: &str) -> Result<(), Errno> {
        let (_, name) = self.parent(path)?;
        let directory = self
            .current
            .as_ref()
            .map_or(&self.root, |(_, directory)| directory);
        self.guard
            .as_mut()
            .map_or(Ok(()), |guard| guard.check_new(&self.root, directory, name))
    }

    /// Notes that the caller has created `path`, so that its directory need not be listed again.
    pub(super) fn note_created(&mut self, path: &str) {
        if let Some(guard) = &mut self.guard {
            guard.note_created(path);
        }
    }

    /// Notes that the caller has removed `path`, whose name can now become an alias.
    pub(super) fn forget(&mut self, path: &str) {
        if let Some(guard) = &mut self.guard {
            guard.forget(path);
        }
    }

    /// Whether the disk lists `path`, which this cursor has just found, in another case or Unicode
    /// form.
    pub(super) fn is_respelled(&self, path: &str) -> bool {
        self.guard
            .as_ref()
            .is_some_and(|guard| guard.is_respelled(path))
    }

    /// The type of the file at `path`, or `None` if it is missing or an ancestor is not a
    /// directory.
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

    /// The metadata of the file at `path`, without following a symlink or needing permission to
    /// read it.
    pub(super) fn metadata(&mut self, path: &str) -> io::Result<Metadata> {
        self.parent(path)?;
        std::fs::symlink_metadata(self.root_path.join(path))
    }

    /// Returns the target of the symlink at `path`, and the stat to cache for it.
    pub(super) fn read_link(&mut self, path: &str) -> io::Result<(Vec<u8>, Stat)> {
        let time = SystemTime::now();
        let stat = Stat::of(&self.metadata(path)?);
        let (parent, name) = self.parent(path)?;
        let target = readlinkat(parent, name, Vec::new())?;
        Ok((target.into_bytes(), stat.cached_at(time)))
    }

    /// The stat of the directory at `path`, or `None` if there is no such directory.
    pub(super) fn directory_stat(&mut self, path: &str) -> Option<Stat> {
        let metadata = self.metadata(path).ok()?;
        metadata.is_dir().then(|| Stat::of(&metadata))
    }

    /// Creates a directory unless it exists, and returns its stat. Without a `mode`, the umask
    /// decides. An ignored directory with another spelling is an obstruction.
    pub(super) fn make_directory(
        &mut self,
        path: &str,
        mode: Option<u32>,
        is_ignored: impl Fn() -> bool,
    ) -> Result<Stat, Reason> {
        let mode = Mode::from_raw_mode(mode.unwrap_or(0o777) as _);
        let made = self
            .check_new(path)
            .and_then(|()| self.parent(path))
            .and_then(|(parent, name)| mkdirat(parent, name, mode));
        if made.is_ok() {
            self.note_created(path);
        }
        let reason = made.map_or_else(Reason::from, |()| Reason::Obstructed);
        self.directory_stat(path)
            .filter(|_| !(self.is_respelled(path) && is_ignored()))
            .ok_or_else(|| self.explain(path, reason))
    }

    /// Removes the file at `path` or, with [`AtFlags::REMOVEDIR`], the empty directory.
    pub(super) fn unlink(&mut self, path: &str, flags: AtFlags) -> Result<(), Errno> {
        let (parent, name) = self.parent(path)?;
        unlinkat(parent, name, flags)
    }

    /// Renames `from` to `to`. Fails with `EEXIST` if `to` exists.
    pub(super) fn rename(&mut self, from: &str, to: &str) -> Result<(), Errno> {
        let (source, from_name) = self.parent(from)?;
        let source = rustix::io::fcntl_dupfd_cloexec(source, 0)?;
        self.check_new(to)?;
        let (destination, to_name) = self.parent(to)?;
        let result = rename_new(source.as_fd(), from_name, destination, to_name);
        // The rename may have moved the cached directory, so close it.
        self.current = None;
        if result.is_ok() {
            self.forget(from);
            self.forget(to);
            self.note_created(to);
        }
        result
    }

    /// Corrects the reason why `path` could not be created. Some drivers report a name that they do
    /// not allow as if its directory were missing.
    pub(super) fn explain(&mut self, path: &str, reason: Reason) -> Reason {
        let is_free = reason == Reason::Obstructed
            && self.parent(path).is_ok()
            && self.file_type(path) == Ok(None);
        if is_free {
            Reason::ReservedName
        } else {
            reason
        }
    }

    /// Returns whether the system reports that another process has a lock on the file at `path`, or
    /// the file is an SQLite database that is not closed. SQLite locks a database on behalf of its
    /// journals.
    pub(super) fn is_locked(&mut self, path: &str) -> bool {
        self.is_unclosed(path) || database_of(path).is_some_and(|database| self.has_lock(database))
    }

    /// Returns whether `path` is a journal of an SQLite database that is not closed.
    pub(super) fn is_open_journal(&mut self, path: &str) -> bool {
        database_of(path).is_some_and(|database| self.is_unclosed(database))
    }

    /// A killed program leaves a journal, which SQLite applies to whatever file then has the
    /// database's name.
    fn is_unclosed(&mut self, database: &str) -> bool {
        const WAL_MAGIC: &[u8] = &[0x37, 0x7f, 0x06];
        const JOURNAL_MAGIC: &[u8] = &[0xd9, 0xd5, 0x05, 0xf9];
        self.has_lock(database)
            || (self.starts_with(database, b"SQLite format 3\0")
                && (self.starts_with(&format!("{database}-wal"), WAL_MAGIC)
                    || self.starts_with(&format!("{database}-journal"), JOURNAL_MAGIC)))
    }

    fn starts_with(&mut self, path: &str, magic: &[u8]) -> bool {
        let mut start = vec![0; magic.len()];
        let read = self
            .open(path)
            .and_then(|mut file| file.read_exact(&mut start));
        read.is_ok() && start == magic
    }

    fn has_lock(&mut self, path: &str) -> bool {
        let Ok(file) = self.open(path) else {
            return false;
        };
        // Record locks and `flock` are independent. The latter has no query, so this takes it for a
        // moment.
        let whole_file = Flock::from(FlockType::WriteLock);
        matches!(fcntl_getlk(&file, &whole_file), Ok(Some(_)))
            || matches!(file.try_lock(), Err(TryLockError::WouldBlock))
    }

    /// Opens a file or directory for reading.
    pub(super) fn open(&mut self, path: &str) -> io::Result<File> {
        let (parent, name) = self.parent(path)?;
        Ok(openat(parent, name, READ, Mode::empty())?.into())
    }

    /// Opens a directory for reading. `.` is the root.
    pub(super) fn open_directory(&mut self, path: &str) -> io::Result<File> {
        if path == "." {
            return File::open(&self.root_path);
        }
        let (parent, name) = self.parent(path)?;
        Ok(openat(parent, name, READ | OFlags::DIRECTORY, Mode::empty())?.into())
    }

    /// Makes `paths` and their directory entries durable. Missing and unreadable paths are skipped.
    pub(super) fn flush(&mut self, paths: &[&str]) -> io::Result<()> {
        let batch = SyncBatch::for_paths(paths.len());
        self.add_to_batch(batch, paths)?;
        batch.finish(&self.root)
    }

    /// Adds `paths` and their directories to `batch`. Missing and unreadable paths are skipped.
    pub(super) fn add_to_batch(&mut self, batch: SyncBatch, paths: &[&str]) -> io::Result<()> {
        if !batch.needs_each_file() {
            return Ok(());
        }
        for path in paths {
            if let Ok(file) = self.open(path) {
                batch.add_file(file)?;
            }
            if let Ok((directory, _)) = self.parent(path) {
                batch.add_file(directory)?;
            }
        }
        Ok(())
    }
}

/// Returns the database whose journal `path` is, judging by its name.
fn database_of(path: &str) -> Option<&str> {
    let mut suffixes = JOURNAL_SUFFIXES.iter();
    suffixes.find_map(|suffix| path.strip_suffix(suffix))
}
