//! Atomic replacement of files.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use crate::folder::{create_folder, parent_of, sync_parent};
use crate::sync::sync_file;

/// Atomically and durably replaces the file at `path`. `mode` is the Unix permission mode, before
/// the umask. Concurrent writers of one path must hold a lock.
pub fn write_atomic(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let temp_path = path.with_added_extension("tmp");
    // Never reuse a leftover file, which would keep its own permissions.
    ignore_not_found(fs::remove_file(&temp_path))?;
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    let mut file = options.open(&temp_path)?;
    if let Err(error) = file.write_all(bytes).and_then(|()| sync_file(&file)) {
        // On a full disk, the partial file would take the room that a smaller write needs.
        let _ = fs::remove_file(&temp_path);
        return Err(error);
    }
    rename_durably(&temp_path, path)
}

/// Like [`write_atomic`] for a secret: only the owner can read the file. Creates its folder.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    create_folder(parent_of(path))?;
    write_atomic(path, bytes, 0o600)
}

/// Renames a file within its directory and makes the new name durable.
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

/// Maps a `NotFound` error to `None`.
pub fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn atomic_write_ignores_other_files_and_their_permissions() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name| folder.path().join(name);
        for name in ["notes.tmp", "notes.card.tmp"] {
            fs::write(path(name), "old").unwrap();
            fs::set_permissions(path(name), fs::Permissions::from_mode(0o644)).unwrap();
        }
        write_atomic(&path("notes.card"), b"secret", 0o600).unwrap();
        let permissions = fs::metadata(path("notes.card")).unwrap().permissions();
        assert_eq!(permissions.mode() & 0o777, 0o600);
        assert_eq!(fs::read(path("notes.card")).unwrap(), b"secret");
        assert_eq!(fs::read(path("notes.tmp")).unwrap(), b"old");
    }

    #[test]
    fn a_stale_temporary_file_does_not_affect_the_mode() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        let stale = folder.path().join("secret.tmp");
        std::fs::write(&stale, "left").unwrap();
        std::fs::set_permissions(&stale, fs::Permissions::from_mode(0o666)).unwrap();
        write_private(&path, b"new").unwrap();
        write_private(&path, b"newer").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"newer");
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o600);
        assert!(!stale.exists());
    }
}
