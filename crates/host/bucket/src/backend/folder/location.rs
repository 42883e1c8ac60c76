//! Maps an object key to its directories and file name.

use std::io;

use object_store::path::Path;

use super::names::{KeyError, MAX_PARTS, Naming};
use durable_fs::Directory;

/// A key encoded as directory names and a file name (05 §14.1).
#[derive(Clone, Debug)]
pub(super) struct Location {
    directories: Vec<String>,
    file: String,
}

impl Location {
    pub(super) fn from_key(key: &Path, naming: Naming) -> Result<Self, KeyError> {
        let mut directories = file_names(key, naming)?;
        let file = directories.pop().ok_or(KeyError::Empty)?;
        Ok(Self { directories, file })
    }

    pub(super) fn file_name(&self) -> &[u8] {
        self.file.as_bytes()
    }

    /// Opens each directory from the root down to the file's parent. Returns `None` if one is
    /// missing.
    pub(super) fn open_directories(&self, root: &Directory) -> io::Result<Option<Vec<Directory>>> {
        let mut opened: Vec<Directory> = Vec::with_capacity(self.directories.len());
        for name in &self.directories {
            match opened.last().unwrap_or(root).child(name.as_bytes())? {
                Some(child) => opened.push(child),
                None => return Ok(None),
            }
        }
        Ok(Some(opened))
    }

    /// Like [`Location::open_directories`], but creates missing directories.
    pub(super) fn create_directories(&self, root: &Directory) -> io::Result<Vec<Directory>> {
        let mut opened: Vec<Directory> = Vec::with_capacity(self.directories.len());
        for name in &self.directories {
            let child = opened
                .last()
                .unwrap_or(root)
                .ensure_child(name.as_bytes())?;
            opened.push(child);
        }
        Ok(opened)
    }

    /// Removes the file and any ancestors that become empty. Succeeds if the file does not exist.
    pub(super) fn remove(&self, root: &Directory) -> io::Result<()> {
        let Some(opened) = self.open_directories(root)? else {
            return Ok(());
        };
        let directory = opened.last().unwrap_or(root);
        if directory.file_stat(self.file_name())?.is_none() {
            return Ok(());
        }
        match directory.remove_file(self.file_name()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => directory.sync()?,
        }
        for (depth, name) in self.directories.iter().enumerate().rev() {
            let parent = depth
                .checked_sub(1)
                .and_then(|above| opened.get(above))
                .unwrap_or(root);
            if !parent.remove_directory(name.as_bytes()) {
                break;
            }
        }
        Ok(())
    }
}

/// Encodes each part of a key or prefix as a file name. Empty for the root.
pub(super) fn file_names(key: &Path, naming: Naming) -> Result<Vec<String>, KeyError> {
    if key.parts_count() > MAX_PARTS {
        return Err(KeyError::TooDeep);
    }
    key.parts()
        .map(|part| naming.file_name(part.as_ref()))
        .collect()
}
