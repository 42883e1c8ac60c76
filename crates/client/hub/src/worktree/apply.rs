//! Applies a checkout plan.
//!
//! The order makes it crash-safe: stage all contents, flush, write the marker, change the tree by atomic renames,
//! flush, save the index, remove the marker.

use std::collections::{HashMap, HashSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::DirBuilderExt;
use std::time::SystemTime;

use hub_core::BlobId;
use rustix::fs::{
    Access, AtFlags, Mode, OFlags, RenameFlags, accessat, chmodat, fsync, mkdirat, openat,
    renameat, renameat_with, statat, unlinkat,
};
use rustix::io::Errno;

use super::directory::{Cursor, MAX_FSYNCS, flush_file_system, is_absent, is_bad_name};
use super::index::Entry;
use super::names::{COPY_NAME, MAX_NAME, join, split};
use super::plan::{Occupant, Plan, Step};
use super::stat::Stat;
use super::{
    BlobSource, BoxError, Checkout, Error, INDEX, Index, MARKER, MARKER_FORMAT, Reason, Worktree,
};

const STAGING: &str = "tmp/checkout";
const CREATE: OFlags = OFlags::WRONLY
    .union(OFlags::CREATE)
    .union(OFlags::EXCL)
    .union(OFlags::CLOEXEC);

/// Applies `plan` to a tree whose saved index is `old`. Tests interrupt it through `between_steps`.
pub(super) fn apply(
    worktree: &Worktree,
    old: &Index,
    plan: Plan,
    blobs: &mut impl BlobSource,
    between_steps: &mut dyn FnMut() -> Result<(), Error>,
) -> Result<Checkout, Error> {
    let Plan {
        index,
        steps,
        resumed,
    } = plan;
    let marker = worktree.state_path(MARKER);
    let mut checkout = Checkout {
        index,
        written: 0,
        removed: 0,
        set_aside: Vec::new(),
    };
    if resumed || !steps.is_empty() {
        let staging = Staging::new(worktree).map_err(Error::io(".hub/tmp"))?;
        let mut applier = Applier {
            cursor: Cursor::new(worktree.root()).map_err(Error::io("."))?,
            staging: &staging.directory,
            checkout: &mut checkout,
            failed: HashMap::new(),
            flush_all: resumed || steps.len() > MAX_FSYNCS,
        };
        applier.check_access(&steps)?;
        applier.stage(&steps, blobs)?;
        between_steps()?;
        crate::fs::write_state(&marker, MARKER_FORMAT, &applier.checkout.index.target)?;
        for step in &steps {
            between_steps()?;
            applier.run(step)?;
        }
        applier.flush(&steps).map_err(Error::io("."))?;
        applier.finish_index();
    }
    between_steps()?;
    if checkout.index != *old || !worktree.state_path(INDEX).exists() {
        worktree.save_index(&checkout.index)?;
    }
    between_steps()?;
    crate::fs::remove(&marker)?;
    Ok(checkout)
}

/// A private directory of files to be renamed into the tree, named by their entries' positions.
struct Staging {
    path: std::path::PathBuf,
    directory: File,
}

impl Staging {
    fn new(worktree: &Worktree) -> io::Result<Self> {
        let path = worktree.state_path(STAGING);
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        Ok(Self {
            directory: File::open(&path)?,
            path,
        })
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // Frees the space after a failure. If this fails too, the next checkout retries.
        fs::remove_dir_all(&self.path).ok();
    }
}

struct Applier<'a> {
    cursor: Cursor,
    staging: &'a File,
    checkout: &'a mut Checkout,
    /// The paths that turned out to be occupied or not allowed.
    failed: HashMap<String, Reason>,
    flush_all: bool,
}

impl Applier<'_> {
    /// Fails before the marker exists, so that a read-only directory does not also block recording.
    fn check_access(&mut self, steps: &[Step]) -> Result<(), Error> {
        let mut checked = HashSet::new();
        for path in steps.iter().map(|step| step.path(&self.checkout.index)) {
            if checked.insert(split(path).0)
                && let Ok((directory, _)) = self.cursor.parent(path)
            {
                accessat(directory, ".", Access::WRITE_OK, AtFlags::empty())
                    .map_err(Error::unwritable(path))?;
            }
        }
        Ok(())
    }

    fn stage(&mut self, steps: &[Step], blobs: &mut impl BlobSource) -> Result<(), Error> {
        let files: Vec<_> = steps
            .iter()
            .filter_map(|step| match step {
                Step::Write { entry, .. } => Some(*entry),
                _ => None,
            })
            .collect();
        for (done, &position) in files.iter().enumerate() {
            let entry = &mut self.checkout.index.entries[position];
            let mut write = || -> Result<Stat, BoxError> {
                let mut file = File::from(openat(
                    self.staging,
                    position.to_string(),
                    CREATE,
                    Mode::from(0o666),
                )?);
                if let Some(blob) = entry.blob.filter(|&blob| blob != BlobId::EMPTY) {
                    blobs.write_blob(blob, &mut file)?;
                }
                if !self.flush_all {
                    file.sync_all()?;
                }
                Ok(Stat::of(&file.metadata()?))
            };
            entry.stat = write().map_err(|source| Error::Blob {
                path: entry.path.clone(),
                source,
            })?;
            blobs.progress(done + 1, files.len());
        }
        self.flush(&[]).map_err(Error::io(".hub/tmp"))
    }

    fn run(&mut self, step: &Step) -> Result<(), Error> {
        match step {
            Step::RemoveFile(old) => {
                if self.protect(old)?.is_some() {
                    self.unlink(&old.path, AtFlags::empty())
                        .map_err(Error::unwritable(&old.path))?;
                    self.checkout.removed += 1;
                }
                Ok(())
            }
            Step::RemoveDirectory(path) => match self.unlink(path, AtFlags::REMOVEDIR) {
                Err(Errno::NOTEMPTY | Errno::EXIST | Errno::BUSY) => {
                    self.checkout.index.kept.push(path.clone());
                    Ok(())
                }
                result => result.map_err(Error::unwritable(path)),
            },
            Step::SetAside(path) => self.set_aside(path),
            Step::MakeDirectory(entry) => {
                let result = self.make_directory(*entry);
                self.finish_entry(*entry, result)
            }
            Step::Write { entry, replaces } => {
                let protect = |applier: &mut Self| {
                    replaces
                        .as_ref()
                        .map_or(Ok(None), |old| applier.protect(old))
                };
                let mode = protect(self)?;
                let mut result = self.place(*entry, mode, false);
                if result == Err(Errno::XDEV) {
                    // The destination is below a mount point. Copying takes time, so check the old file again.
                    result = self.copy(*entry, mode);
                    if result.is_ok() {
                        let mode = protect(self)?;
                        result = self.place(*entry, mode, true);
                    }
                }
                self.checkout.written += usize::from(result.is_ok());
                self.finish_entry(*entry, result)
            }
        }
    }

    /// Returns the mode of a tracked file that is safe to destroy, and sets aside one that has changed.
    fn protect(&mut self, old: &Entry) -> Result<Option<u32>, Error> {
        match Occupant::of(&mut self.cursor, &old.path, Some(old))? {
            Occupant::File { stat, blob, mode }
                if Some(blob) == old.blob && self.is_unchanged(&old.path, stat) =>
            {
                Ok(Some(mode))
            }
            Occupant::File { .. } => self.set_aside(&old.path).map(|()| None),
            _ => Ok(None),
        }
    }

    /// Detects a write while the file was being hashed.
    fn is_unchanged(&mut self, path: &str, stat: Stat) -> bool {
        let metadata = self.cursor.open(path).and_then(|file| file.metadata());
        metadata.is_ok_and(|metadata| Stat::of(&metadata).untrusted() == stat.untrusted())
    }

    fn set_aside(&mut self, path: &str) -> Result<(), Error> {
        let (directory, name) = self.cursor.parent(path).map_err(Error::io(path))?;
        let stem = &name[..name.floor_char_boundary(MAX_NAME - 32)];
        for attempt in 1u64.. {
            let aside = format!("{stem}.unrecorded-{attempt}");
            match rename_new(directory, name, directory, &aside) {
                Err(Errno::EXIST) => continue,
                Err(Errno::NOENT) => {}
                Err(error) => return Err(Error::unwritable(path)(error)),
                Ok(()) => self.checkout.set_aside.push(join(split(path).0, &aside)),
            }
            break;
        }
        Ok(())
    }

    fn unlink(&mut self, path: &str, flags: AtFlags) -> Result<(), Errno> {
        match self
            .cursor
            .parent(path)
            .and_then(|(directory, name)| unlinkat(directory, name, flags))
        {
            Err(error) if is_absent(error) => Ok(()),
            result => result,
        }
    }

    fn make_directory(&mut self, position: usize) -> Result<(), Errno> {
        let path = &self.checkout.index.entries[position].path;
        let (directory, name) = self.cursor.parent(path)?;
        match mkdirat(directory, name, Mode::from(0o777)) {
            Err(Errno::EXIST)
                if self
                    .cursor
                    .file_type(path)?
                    .is_some_and(|kind| kind.is_dir()) =>
            {
                Ok(())
            }
            result => result,
        }
    }

    /// Moves a staged file, or its copy, into the tree. It replaces a file only if given that file's mode.
    fn place(
        &mut self,
        position: usize,
        replaced_mode: Option<u32>,
        copied: bool,
    ) -> Result<(), Errno> {
        let (directory, name) = self
            .cursor
            .parent(&self.checkout.index.entries[position].path)?;
        let staged = position.to_string();
        let (source, source_name) = if copied {
            (directory, COPY_NAME)
        } else {
            (self.staging.as_fd(), &*staged)
        };
        match replaced_mode {
            Some(_) => {
                chmodat(
                    self.staging,
                    &staged,
                    permissions(replaced_mode),
                    AtFlags::empty(),
                )?;
                renameat(source, source_name, directory, name)?;
            }
            None => rename_new(source, source_name, directory, name)?,
        }
        if copied { fsync(directory) } else { Ok(()) }
    }

    /// Copies a staged file to its destination directory, under a temporary name.
    fn copy(&mut self, position: usize, replaced_mode: Option<u32>) -> Result<(), Errno> {
        let (directory, _) = self
            .cursor
            .parent(&self.checkout.index.entries[position].path)?;
        unlinkat(directory, COPY_NAME, AtFlags::empty()).ok();
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let mut source = File::from(openat(
            self.staging,
            position.to_string(),
            flags,
            Mode::empty(),
        )?);
        let mut copy = File::from(openat(
            directory,
            COPY_NAME,
            CREATE,
            permissions(replaced_mode),
        )?);
        io::copy(&mut source, &mut copy)
            .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?;
        fsync(&copy)
    }

    /// Caches the stat of a created path, or notes why it could not be created.
    fn finish_entry(&mut self, position: usize, result: Result<(), Errno>) -> Result<(), Error> {
        let entry = &mut self.checkout.index.entries[position];
        let reason = match result {
            Ok(()) => {
                let time = SystemTime::now();
                entry.stat = match self
                    .cursor
                    .open(&entry.path)
                    .and_then(|file| file.metadata())
                {
                    Ok(metadata) if entry.is_directory() => Stat::of(&metadata),
                    Ok(metadata) => entry.stat.renamed(Stat::of(&metadata), time),
                    Err(_) => entry.stat.untrusted(),
                };
                return Ok(());
            }
            Err(error) if is_bad_name(error) => Reason::ReservedName,
            Err(error) if is_absent(error) || error == Errno::EXIST => Reason::Obstructed,
            Err(error) => return Err(Error::unwritable(&entry.path)(error)),
        };
        self.failed.insert(entry.path.clone(), reason);
        Ok(())
    }

    fn finish_index(&mut self) {
        let index = &mut self.checkout.index;
        index.entries.retain(|entry| {
            let failure = self
                .failed
                .get(&entry.path)
                .or_else(|| self.failed.get(split(&entry.path).0))
                .copied();
            if let Some(reason) = failure {
                self.failed.insert(entry.path.clone(), reason);
                index.unmaterialized.push((entry.path.clone(), reason));
            }
            failure.is_none()
        });
        index.kept.sort();
    }

    /// Makes the directory changes of `steps` durable or, with `flush_all`, everything.
    fn flush(&mut self, steps: &[Step]) -> io::Result<()> {
        if self.flush_all {
            return flush_file_system(self.staging);
        }
        let paths: Vec<_> = steps
            .iter()
            .map(|step| step.path(&self.checkout.index))
            .collect();
        self.cursor.flush(&paths)
    }
}

fn permissions(replaced_mode: Option<u32>) -> Mode {
    Mode::from_raw_mode(replaced_mode.map_or(0o666, |mode| mode & 0o777) as _)
}

/// Renames without replacing anything.
fn rename_new(
    from: BorrowedFd<'_>,
    from_name: &str,
    to: BorrowedFd<'_>,
    to_name: &str,
) -> Result<(), Errno> {
    match renameat_with(from, from_name, to, to_name, RenameFlags::NOREPLACE) {
        // Some file systems, such as NFS, lack the flag.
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
