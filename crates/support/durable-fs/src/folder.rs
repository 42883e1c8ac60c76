//! Durable creation of private folders.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use crate::sync::sync_file;

/// Owner only: even encrypted data reveals which accounts write to which spaces.
const FOLDER_MODE: u32 = 0o700;

/// Creates a folder and its missing ancestors, accessible only to the owner, and syncs each to
/// disk. An existing folder keeps its mode.
///
/// # Errors
/// I/O errors, including [`ErrorKind::AlreadyExists`] if the path is not a folder.
pub fn create_folder(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        // The root directory cannot be created.
        None => return Ok(()),
    };
    if path.is_dir() {
        // The process that created it may have crashed before syncing.
        return match sync_folder(parent) {
            // The parent of a mount point may be unreadable, or an image without fsync.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::PermissionDenied
                        | ErrorKind::ReadOnlyFilesystem
                        | ErrorKind::InvalidInput
                ) =>
            {
                Ok(())
            }
            result => result,
        };
    }
    if !parent.is_dir() {
        create_folder(parent)?;
    }
    match DirBuilder::new().mode(FOLDER_MODE).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists || !path.is_dir() => Err(error),
        _ => sync_folder(parent),
    }
}

/// Like [`create_folder`], but does not sync an existing folder, for paths that are used often.
pub fn create_folder_if_missing(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    create_folder(path)
}

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_folder(parent_of(path))
}

/// The folder that contains `path`, also if that is a bare name.
pub(crate) fn parent_of(path: &Path) -> &Path {
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

fn sync_folder(path: &Path) -> io::Result<()> {
    sync_file(File::open(path)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn new_folders_are_private_and_existing_ones_keep_their_mode() {
        let root = tempfile::tempdir().unwrap();
        std::fs::set_permissions(root.path(), PermissionsExt::from_mode(0o755)).unwrap();
        let inner = root.path().join("one/two");
        create_folder(&inner).unwrap();
        create_folder(&inner).unwrap();
        assert_eq!(mode(&inner), 0o700);
        assert_eq!(mode(&root.path().join("one")), 0o700);
        assert_eq!(mode(root.path()), 0o755);
    }

    #[test]
    fn a_file_in_place_of_the_folder_is_an_error() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("file");
        std::fs::write(&file, "").unwrap();
        let error = create_folder(&file).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        assert!(create_folder(&file.join("below")).is_err());
    }
}
