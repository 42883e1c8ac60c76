//! Access to a directory that other, possibly hostile, writers share (05 §14.3, §14.4).
//!
//! Every operation resolves the path from the root, one name at a time and with `O_NOFOLLOW`.
//! Symbolic links and special files count as absent. No handle stays open, so a drive can be
//! unplugged between operations.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use durable_fs::{Directory as Handle, ignore_not_found};
use minca_record::hex;
use rustix::fs::FileType;

use super::StorageError;
use crate::identity::randomness::{SystemRandomness, random_bytes};

const TEMP_SUFFIX: &str = ".tmp";

/// A fingerprint of a file's size and change time. While it stays the same, so does the content.
pub(crate) type Stamp = u64;

/// The path of a directory, which need not exist, below a root that the user chose.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    root: PathBuf,
    /// The name of a file that the root must contain.
    marker: Option<&'static str>,
    names: Vec<String>,
}

impl Directory {
    /// Refers to `root`, which may contain symbolic links. Operations fail while it is missing.
    pub(crate) fn new(root: &Path) -> Directory {
        Directory {
            root: root.to_owned(),
            marker: None,
            names: Vec::new(),
        }
    }

    /// Like [`new`](Directory::new), but operations also fail while `root` lacks the file `marker`. If a
    /// drive is unplugged between two operations, the second one thus leaves the mount point empty.
    pub(crate) fn with_marker(root: &Path, marker: &'static str) -> Directory {
        Directory {
            marker: Some(marker),
            ..Directory::new(root)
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
        let created = self.open_or_create().map(drop);
        created.map_err(StorageError::at(&self.path("")))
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
        let stamps = self.if_present("", |directory| {
            let mut stamps = BTreeMap::new();
            for name in names {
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

    /// Opens a regular file for reading.
    pub(crate) fn open_file(&self, name: &str) -> Result<Option<File>, StorageError> {
        self.if_present(name, |directory| directory.open_file(checked(name)?))
    }

    /// Reads a regular file. Fails if it is larger than `max_bytes`.
    pub(crate) fn read(&self, name: &str, max_bytes: u64) -> Result<Option<Vec<u8>>, StorageError> {
        let read = |file: File| {
            if file.metadata()?.len() > max_bytes {
                let message = format!("the file exceeds the limit of {max_bytes} bytes");
                return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
            }
            let mut bytes = Vec::new();
            file.take(max_bytes).read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        let bytes = self.open_file(name)?.map(read).transpose();
        bytes.map_err(StorageError::at(&self.path(name)))
    }

    /// Atomically and durably replaces a file, creating the directory if necessary.
    pub(crate) fn write(&self, name: &str, bytes: &[u8]) -> Result<(), StorageError> {
        self.write_with(name, |file| file.write_all(bytes))
    }

    /// Like [`write`](Directory::write), with the content that `fill` writes.
    pub(crate) fn write_with(
        &self,
        name: &str,
        fill: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> Result<(), StorageError> {
        // Another client may be replacing the same file.
        let unique = hex::encode(&random_bytes::<8>(&mut SystemRandomness)?);
        let write = || -> io::Result<()> {
            let temp = format!("{name}.{unique}{TEMP_SUFFIX}");
            let name = checked(name)?;
            let temp = temp.as_bytes();
            let directory = self.open_or_create()?;
            let mut file = directory.create_file(temp)?;
            let written = fill(&mut file)
                .and_then(|()| file.sync_all())
                .and_then(|()| directory.rename(temp, &directory, name));
            if written.is_err() {
                // Report the original error, not a cleanup failure.
                let _ = directory.remove_file(temp);
            }
            written.and_then(|()| directory.sync())
        };
        write().map_err(StorageError::at(&self.path(name)))
    }

    /// Durably removes those of `names` that exist.
    pub(crate) fn remove(
        &self,
        names: impl IntoIterator<Item = String>,
    ) -> Result<(), StorageError> {
        let removed = self.if_present("", |directory| {
            let mut removed = None;
            for name in names {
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
        let removed = self.if_present(name, |directory| {
            Ok(Some(directory.remove_directory(checked(name)?)))
        });
        removed.map(drop)
    }

    fn list(&self, wanted: FileType) -> Result<Vec<String>, StorageError> {
        let names = self.if_present("", |directory| {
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

    /// Runs an operation on the entry `name`. Returns `None` if the directory is absent.
    fn if_present<T>(
        &self,
        name: &str,
        operation: impl FnOnce(&Handle) -> io::Result<Option<T>>,
    ) -> Result<Option<T>, StorageError> {
        let mut directory = self.open_root().map_err(StorageError::at(&self.root))?;
        let run = || {
            for name in &self.names {
                match directory.child(checked(name)?)? {
                    Some(child) => directory = child,
                    None => return Ok(None),
                }
            }
            operation(&directory)
        };
        run().map_err(StorageError::at(&self.path(name)))
    }

    fn open_root(&self) -> io::Result<Handle> {
        let root = Handle::open(&self.root)?;
        if let Some(marker) = self.marker
            && root.file_stat(marker.as_bytes())?.is_none()
        {
            return Err(io::Error::other(format!("{marker} is missing")));
        }
        Ok(root)
    }

    fn open_or_create(&self) -> io::Result<Handle> {
        let mut directory = self.open_root()?;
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
        }
        Ok(directory)
    }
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
    use super::*;

    #[test]
    fn a_root_that_loses_its_marker_is_neither_filled_nor_read_as_empty() {
        let mount_point = tempfile::tempdir().unwrap();
        let marker = mount_point.path().join("marker");
        std::fs::write(&marker, "").unwrap();
        let directory = Directory::with_marker(mount_point.path(), "marker").join("space");
        assert!(directory.files().unwrap().is_empty());

        std::fs::remove_file(&marker).unwrap();
        assert!(directory.files().is_err());
        assert!(directory.write("segment", b"bytes").is_err());
        assert_eq!(mount_point.path().read_dir().unwrap().count(), 0);
    }
}
