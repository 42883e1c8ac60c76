//! Atomically writes small files that only their owner can read.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use store::{create_folder, sync_folder};

const FILE_MODE: u32 = 0o600;

/// Atomically creates or replaces a file, creating its folder if necessary. The file is durable on
/// return and is never readable by other users.
///
/// # Errors
/// Any I/O error.
pub(crate) fn write(path: &Path, contents: &[u8]) -> io::Result<()> {
    let folder = match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    create_folder(folder)?;
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".tmp");
    let temp_path = PathBuf::from(temp_path);
    // A leftover temporary file may have loose permissions or be a symlink.
    match std::fs::remove_file(&temp_path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(FILE_MODE)
        .open(&temp_path)?;
    file.write_all(contents)?;
    file.sync_all()?;
    std::fs::rename(&temp_path, path)?;
    sync_folder(folder)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_stale_temporary_file_does_not_affect_the_mode() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        let stale = folder.path().join("secret.tmp");
        std::fs::write(&stale, "left").unwrap();
        std::fs::set_permissions(&stale, Permissions::from_mode(0o666)).unwrap();
        write(&path, b"new").unwrap();
        write(&path, b"newer").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"newer");
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o600);
        assert!(!stale.exists());
    }
}
