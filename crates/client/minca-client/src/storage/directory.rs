//! Access to a directory that other, possibly hostile, writers share (05 §14.3, §14.4).
//!
//! Every operation resolves the path from the root, one name at a time and with `O_NOFOLLOW`.
//! Symbolic links and special files count as absent. No handle stays open, so a drive can be
//! unplugged between operations.
//!
//! New entries are private to their owner, unless every user may read the root's marker file.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use durable_fs::{Directory as Handle, ignore_not_found};
use minca_record::hex;
use rustix::fs::{AtFlags, CWD, FileType, Mode, fchmod, fstat, linkat};

use super::new_file::NewFile;
use super::watchdog::{self, Pulse};
use super::{StorageError, probe};
use crate::model::identity::randomness::{SystemRandomness, random_bytes};

const TEMP_SUFFIX: &str = ".tmp";

/// The bytes that are read between two [beats](Pulse::beat).
const PIECE_BYTES: u64 = 128 << 10;

const SHARED_FILE_MODE: Mode = Mode::RUSR
    .union(Mode::WUSR)
    .union(Mode::RGRP)
    .union(Mode::ROTH);
/// As in `/tmp`, every user can add entries, but cannot remove those of other users.
const SHARED_DIRECTORY_MODE: Mode = Mode::RWXU
    .union(Mode::RWXG)
    .union(Mode::RWXO)
    .union(Mode::SVTX);

/// The Unix users who can use new files and directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Owner,
    /// Every user who can enter the root.
    AllUsers,
}

impl Access {
    /// Sets the mode of a file that was just created.
    pub(crate) fn apply_to_file(self, file: &File) {
        self.set_mode(file, SHARED_FILE_MODE);
    }

    /// Sets the mode of a directory that is still private and empty. Such a directory was just
    /// created, possibly by a process that then crashed.
    pub(crate) fn apply_to_directory(self, directory: &Handle) -> io::Result<()> {
        if self == Access::AllUsers
            && !Mode::from_raw_mode(fstat(directory)?.st_mode).intersects(Mode::RWXG | Mode::RWXO)
            && directory.all_entries()?.is_empty()
        {
            self.set_mode(directory, SHARED_DIRECTORY_MODE);
        }
        Ok(())
    }

    fn set_mode(self, entry: impl AsFd, mode: Mode) {
        if self == Access::AllUsers {
            // File systems without permissions, such as FAT, refuse this and do not need it.
            let _ = fchmod(entry, mode);
        }
    }
}

/// A fingerprint of a file's size and change time. While it stays the same, so does the content.
pub(crate) type Stamp = u64;

/// The path of a directory, which need not exist, below a root that the user chose.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    root: PathBuf,
    /// The name of a file that the root must contain.
    marker: Option<&'static str>,
    /// The path that is probed, if the operations run under the [`watchdog`].
    probed: Option<PathBuf>,
    names: Vec<String>,
}

impl Directory {
    /// Refers to `root`, which may contain symbolic links. Operations fail while it is missing.
    pub(crate) fn new(root: &Path) -> Directory {
        Directory {
            root: root.to_owned(),
            marker: None,
            probed: None,
            names: Vec::new(),
        }
    }

    /// Like [`new`](Directory::new), but an operation fails if the root's file system
    /// [stops answering](watchdog). The file `marker` need not exist.
    pub(crate) fn watched(root: &Path, marker: &str) -> Directory {
        Directory {
            probed: Some(root.join(marker)),
            ..Directory::new(root)
        }
    }

    /// Like [`watched`](Directory::watched), but operations also fail while `root` lacks the file
    /// `marker`. If a drive is unplugged between two operations, the second one thus leaves the
    /// mount point empty. No operation starts while the file system [does not answer](probe).
    pub(crate) fn with_marker(root: &Path, marker: &'static str) -> Directory {
        Directory {
            marker: Some(marker),
            ..Directory::watched(root, marker)
        }
    }

    pub(crate) fn join(&self, name: impl ToString) -> Directory {
        let mut child = self.clone();
        child.names.push(name.to_string());
        child
    }

    /// Returns the path of an entry, for messages.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        let mut path = self.root.clone();
        path.extend(&self.names);
        path.join(name)
    }

    /// Creates the directory and its parents below the root.
    pub(crate) fn create(&self) -> Result<(), StorageError> {
        let created = self.run(|this, _| this.open_or_create().map(drop));
        created.flatten().map_err(StorageError::at(&self.path("")))
    }

    /// Returns the sorted names of the regular files, except temporary ones.
    pub(crate) fn files(&self) -> Result<Vec<String>, StorageError> {
        let mut names = self.list(FileType::RegularFile)?;
        names.retain(|name| !name.ends_with(TEMP_SUFFIX));
        Ok(names)
    }

    /// Returns the sorted names of the subdirectories, except temporary ones.
    pub(crate) fn subdirectories(&self) -> Result<Vec<String>, StorageError> {
        let mut names = self.list(FileType::Directory)?;
        names.retain(|name| !name.ends_with(TEMP_SUFFIX));
        Ok(names)
    }

    /// Returns the stamps of those of `names` that exist.
    pub(crate) fn stamps(
        &self,
        names: impl IntoIterator<Item = String>,
    ) -> Result<BTreeMap<String, Stamp>, StorageError> {
        let names: Vec<String> = names.into_iter().collect();
        let stamps = self.if_present("", |directory, pulse| {
            let mut stamps = BTreeMap::new();
            for name in names {
                pulse.beat()?;
                if let Some(stat) = directory.stat(checked(&name)?)? {
                    // Unlike the modification time, a writer cannot set the change time.
                    let time =
                        i128::from(stat.st_ctime) * 1_000_000_000 + i128::from(stat.st_ctime_nsec);
                    stamps.insert(name, (time * 31 + i128::from(stat.st_size)) as Stamp);
                }
            }
            Ok(Some(stamps))
        });
        Ok(stamps?.unwrap_or_default())
    }

    /// Adds up the sizes of the regular files, including temporary ones.
    pub(crate) fn total_bytes(&self) -> Result<u64, StorageError> {
        let total = self.if_present("", |directory, pulse| {
            let mut total = 0;
            for entry in directory.entries()? {
                pulse.beat()?;
                let stat = directory.file_stat(&entry.name)?;
                total += stat.map_or(0, |stat| stat.st_size.unsigned_abs());
            }
            Ok(Some(total))
        });
        Ok(total?.unwrap_or_default())
    }

    /// Returns the metadata of a regular file that can be opened.
    pub(crate) fn metadata(&self, name: &str) -> Result<Option<Metadata>, StorageError> {
        self.with_file(name, |file, _| file.metadata())
    }

    /// Reads a regular file. Fails if it is larger than `max_bytes`.
    pub(crate) fn read(&self, name: &str, max_bytes: u64) -> Result<Option<Vec<u8>>, StorageError> {
        self.with_file(name, move |file, pulse| {
            let length = file.metadata()?.len();
            if length > max_bytes {
                let message = format!("the file exceeds the limit of {max_bytes} bytes");
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
            }
            read_in_pieces(file.take(max_bytes), length as usize, pulse)
        })
    }

    /// Reads up to `length` bytes of a regular file, from `offset` on.
    pub(crate) fn read_at(
        &self,
        name: &str,
        offset: u64,
        length: usize,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        self.with_file(name, move |mut file, pulse| {
            file.seek(SeekFrom::Start(offset))?;
            read_in_pieces(file.take(length as u64), length, pulse)
        })
    }

    /// Atomically and durably replaces a file, creating the directory if necessary.
    pub(crate) fn write(&self, name: &str, bytes: &[u8]) -> Result<(), StorageError> {
        self.write_with(name, |file| file.write_all(bytes))
    }

    /// Like [`write`](Directory::write), with the content that `fill` writes.
    pub(crate) fn write_with(
        &self,
        name: &str,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), StorageError> {
        self.replace(name, None, fill)
    }

    /// Like [`write`](Directory::write), for a marker file that decides the mirror's `access`.
    pub(crate) fn write_marker(&self, name: &str, access: Access) -> Result<(), StorageError> {
        self.replace(name, Some(access), |_| Ok(()))
    }

    /// `access` overrides that of the root.
    fn replace(
        &self,
        name: &str,
        access: Option<Access>,
        fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<(), StorageError> {
        // Another client may be replacing the same file.
        let unique = hex::encode(&random_bytes::<8>(&mut SystemRandomness)?);
        let write = || -> io::Result<()> {
            let temp = format!("{name}.{unique}{TEMP_SUFFIX}").into_bytes();
            let name = checked(name)?.to_owned();
            let created = self.run(move |this, _| {
                let (directory, root_access) = this.open_or_create()?;
                let file = directory.create_file(&temp)?;
                access.unwrap_or(root_access).apply_to_file(&file);
                Ok((directory, temp, file))
            });
            let (directory, temp, file) = created.flatten()?;

            let mut file = NewFile::new(file, self.probed.as_deref());
            let filled = fill(&mut file);
            file.take(move |file, pulse| {
                let written = filled
                    .and_then(|()| durable_fs::sync_file(&file))
                    .and_then(|()| pulse.beat())
                    .and_then(|()| directory.rename(&temp, &directory, &name));
                if written.is_err() {
                    // Report the original error, not a cleanup failure.
                    let _ = directory.remove_file(&temp);
                }
                written.and_then(|()| directory.sync())
            })?
        };
        write().map_err(StorageError::at(&self.path(name)))
    }

    /// Adds a hard link to the durable file at `source`, and gives it the mode of a new file. The
    /// entry is durable after the next write to the directory. Fails if `name` exists.
    pub(crate) fn link(&self, name: &str, source: &Path) -> Result<(), StorageError> {
        let source = source.to_owned();
        let target = name.to_owned();
        let linked = self.run(move |this, _| {
            let (directory, access) = this.open_or_create()?;
            let file = File::open(&source)?;
            fchmod(&file, Mode::RUSR | Mode::WUSR)?;
            access.apply_to_file(&file);
            linkat(
                CWD,
                &source,
                &directory,
                checked(&target)?,
                AtFlags::empty(),
            )?;
            // Some file systems save the number of links only with the file.
            durable_fs::sync_file(&file)
        });
        linked.flatten().map_err(StorageError::at(&self.path(name)))
    }

    /// Sets the times of a file to the present.
    pub(crate) fn touch(&self, name: &str) -> Result<(), StorageError> {
        let touched = self.with_file(name, |file, _| file.set_modified(SystemTime::now()));
        touched.map(drop)
    }

    /// Makes existing files and their directory entries durable.
    pub(crate) fn sync(&self, names: impl IntoIterator<Item = String>) -> Result<(), StorageError> {
        let names: Vec<String> = names.into_iter().collect();
        let synced = self.run(|this, pulse| {
            let (directory, _) = this.open_or_create()?;
            for name in names {
                pulse.beat()?;
                let file = directory.open_file(checked(&name)?)?;
                durable_fs::sync_file(file.ok_or(io::ErrorKind::NotFound)?)?;
            }
            directory.sync()
        });
        synced.flatten().map_err(StorageError::at(&self.path("")))
    }

    /// Durably removes those of `names` that exist.
    pub(crate) fn remove(
        &self,
        names: impl IntoIterator<Item = String>,
    ) -> Result<(), StorageError> {
        let names: Vec<String> = names.into_iter().collect();
        let removed = self.if_present("", |directory, pulse| {
            let mut removed = None;
            for name in names {
                pulse.beat()?;
                removed = removed.or(ignore_not_found(directory.remove_file(checked(&name)?))?);
            }
            removed.map(|()| directory.sync()).transpose()
        });
        removed.map(drop)
    }

    /// Removes the temporary files left by a crash. Only the directory's sole writer may call this.
    pub(crate) fn remove_temp_files(&self) -> Result<(), StorageError> {
        let names = self.list(FileType::RegularFile)?.into_iter();
        self.remove(names.filter(|name| name.ends_with(TEMP_SUFFIX)))
    }

    /// Removes a subdirectory and `depth` levels of directories below it. Directories that contain
    /// anything else are left in place.
    pub(crate) fn remove_tree(&self, name: &str, depth: usize) -> Result<(), StorageError> {
        let child = self.join(name);
        child.remove(child.list(FileType::RegularFile)?)?;
        if let Some(depth) = depth.checked_sub(1) {
            for directory in child.subdirectories()? {
                child.remove_tree(&directory, depth)?;
            }
        }
        let target = name.to_owned();
        let removed = self.if_present(name, move |directory, _| {
            Ok(Some(directory.remove_directory(checked(&target)?)))
        });
        removed.map(drop)
    }

    fn list(&self, wanted: FileType) -> Result<Vec<String>, StorageError> {
        let names = self.if_present("", move |directory, _| {
            let entries = directory.entries()?.into_iter();
            let mut names: Vec<String> = entries
                .filter(|entry| entry.is_directory == wanted.is_dir())
                .filter_map(|entry| String::from_utf8(entry.name).ok())
                .filter(|name| checked(name).is_ok())
                .collect();
            names.sort_unstable();
            Ok(Some(names))
        });
        Ok(names?.unwrap_or_default())
    }

    /// Runs an operation on a regular file. Returns `None` if the file is absent.
    fn with_file<T: Send + 'static>(
        &self,
        name: &str,
        operation: impl FnOnce(File, &Pulse) -> io::Result<T> + Send + 'static,
    ) -> Result<Option<T>, StorageError> {
        let target = name.to_owned();
        self.if_present(name, move |directory, pulse| {
            let file = directory.open_file(checked(&target)?)?;
            file.map(|file| operation(file, pulse)).transpose()
        })
    }

    /// Runs an operation on the entry `name`. Returns `None` if the directory is absent.
    fn if_present<T: Send + 'static>(
        &self,
        name: &str,
        operation: impl FnOnce(&Handle, &Pulse) -> io::Result<Option<T>> + Send + 'static,
    ) -> Result<Option<T>, StorageError> {
        let result = self.run(|this, pulse| {
            let (mut directory, _) = this.open_root()?;
            let below_root = || {
                for name in &this.names {
                    match directory.child(checked(name)?)? {
                        Some(child) => directory = child,
                        None => return Ok(None),
                    }
                }
                operation(&directory, pulse)
            };
            Ok(below_root())
        });
        let result = result.flatten().map_err(StorageError::at(&self.root))?;
        result.map_err(StorageError::at(&self.path(name)))
    }

    /// Runs a step that uses the file system. Every operation starts here.
    fn run<T: Send + 'static>(
        &self,
        step: impl FnOnce(&Directory, &Pulse) -> T + Send + 'static,
    ) -> io::Result<T> {
        let Some(probed) = &self.probed else {
            return Ok(step(self, &Pulse::default()));
        };
        if self.marker.is_some() && !probe::answers(probed) {
            return Err(probe::silence());
        }
        let this = self.clone();
        watchdog::run(probed, move |pulse| step(&this, pulse))
    }

    fn open_root(&self) -> io::Result<(Handle, Access)> {
        let Some(marker) = self.marker else {
            return Ok((Handle::open(&self.root)?, Access::Owner));
        };
        let root = Handle::open(&self.root)?;
        let Some(stat) = root.file_stat(marker.as_bytes())? else {
            return Err(io::Error::other(format!("{marker} is missing")));
        };
        let access = if Mode::from_raw_mode(stat.st_mode).contains(Mode::ROTH) {
            Access::AllUsers
        } else {
            Access::Owner
        };
        Ok((root, access))
    }

    fn open_or_create(&self) -> io::Result<(Handle, Access)> {
        let (mut directory, access) = self.open_root()?;
        for name in &self.names {
            let bytes = checked(name)?;
            directory = match directory.child(bytes)? {
                Some(child) => child,
                None if directory
                    .stat(bytes)?
                    .is_some_and(|stat| !FileType::from_raw_mode(stat.st_mode).is_dir()) =>
                {
                    let message = format!("{name} is a link or a file: move it out of the folder");
                    return Err(io::Error::other(message));
                }
                None => directory.ensure_child(bytes)?,
            };
            access.apply_to_directory(&directory)?;
        }
        Ok((directory, access))
    }
}

/// Reads `source` to its end, which is expected after `length` bytes.
fn read_in_pieces(mut source: impl Read, length: usize, pulse: &Pulse) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length);
    while source.by_ref().take(PIECE_BYTES).read_to_end(&mut bytes)? == PIECE_BYTES as usize {
        pulse.beat()?;
    }
    Ok(bytes)
}

/// Rejects a name that could reach outside its directory (05 §14.4).
fn checked(name: &str) -> io::Result<&[u8]> {
    if matches!(name, "" | "." | "..") || name.contains(['/', '\\', '\0']) {
        Err(io::ErrorKind::InvalidFilename.into())
    } else {
        Ok(name.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_mode_of_the_marker_decides_who_can_use_new_entries() {
        for (file_mode, directory_mode) in [(0o600, 0o700), (0o644, 0o1777)] {
            let root = tempfile::tempdir().unwrap();
            let path = |name: &str| root.path().join(name);
            let mode = |name: &str| path(name).metadata().unwrap().permissions().mode() & 0o1777;
            fs::write(path("marker"), "").unwrap();
            fs::set_permissions(path("marker"), Permissions::from_mode(file_mode)).unwrap();
            durable_fs::create_folder(&path("left-by-a-crash")).unwrap();
            durable_fs::create_folder(&path("private/content")).unwrap();

            let directory = Directory::with_marker(root.path(), "marker");
            for name in ["new", "left-by-a-crash", "private"] {
                directory.join(name).write("segment", b"bytes").unwrap();
            }
            assert_eq!(mode("new/segment"), file_mode);
            assert_eq!(mode("new"), directory_mode);
            assert_eq!(mode("left-by-a-crash"), directory_mode);
            assert_eq!(mode("private"), 0o700);
        }
    }

    #[test]
    fn a_root_that_loses_its_marker_is_neither_filled_nor_read_as_empty() {
        let mount_point = tempfile::tempdir().unwrap();
        let marker = mount_point.path().join("marker");
        fs::write(&marker, "").unwrap();
        let directory = Directory::with_marker(mount_point.path(), "marker").join("space");
        assert!(directory.files().unwrap().is_empty());

        fs::remove_file(&marker).unwrap();
        assert!(directory.files().is_err());
        assert!(directory.write("segment", b"bytes").is_err());
        assert_eq!(mount_point.path().read_dir().unwrap().count(), 0);
    }
}
