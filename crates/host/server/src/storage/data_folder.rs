//! Start-up checks of the data folder: this process can write to it, and it belongs to the
//! configured kind of store.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use rustix::process::geteuid;
use store::DATABASE_FILE;

use crate::config::Config;
use durable_fs::{hide_folder_from_git, write_private};

/// Names the kind of store that the data folder is used with.
const STORE_FILE: &str = "store-kind";

/// A path that this process cannot use, with the cause and the remedy.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {}: {reason}", path.display())]
pub struct AccessError {
    path: PathBuf,
    reason: String,
}

/// Why the data folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataFolderError {
    /// The folder or one of its files is not writable.
    #[error("data folder: {0}")]
    Access(#[from] AccessError),
    /// The settings select the other kind of store.
    #[error(
        "the data folder was used with {used}, but the settings select {configured}: check `store.url`, \
         `store.url-file` and `data`. To change stores on purpose, see \"Changing the database\" in docs/operations/restore.md"
    )]
    OtherStore {
        /// Kind of store that the folder names.
        used: String,
        /// Kind of store that the settings select.
        configured: &'static str,
    },
    /// The record of the store cannot be read or written.
    #[error("cannot access `{STORE_FILE}` in the data folder: {0}")]
    StoreFile(#[from] io::Error),
}

/// Checks the folder, which need not exist yet. Changes nothing.
pub fn check(config: &Config) -> Result<(), DataFolderError> {
    if config.is_stateless() {
        return Ok(());
    }
    let folder = &config.data;
    check_writable(folder)?;
    // These may belong to the uid of an earlier start.
    let wal_files = ["-wal", "-shm"].map(|suffix| format!("{DATABASE_FILE}{suffix}"));
    for name in [
        store::LOCK_FILE,
        STORE_FILE,
        DATABASE_FILE,
        &wal_files[0],
        &wal_files[1],
    ] {
        check_access(&folder.join(name), Access::READ_OK | Access::WRITE_OK)?;
    }
    let configured = config.store_kind();
    match std::fs::read_to_string(folder.join(STORE_FILE)) {
        Ok(used) if used.trim() != configured => {
            Err(DataFolderError::OtherStore { used, configured })
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Records the kind of store, once the database has proved to be the right one. Also hides the
/// folder, which has keys, from git.
pub(crate) fn record_store(config: &Config) -> Result<(), DataFolderError> {
    let file = config.data.join(STORE_FILE);
    if config.is_stateless() {
        return Ok(());
    }
    if !file.exists() {
        write_private(&file, config.store_kind().as_bytes())?;
    }
    hide_folder_from_git(&config.data);
    Ok(())
}

/// Checks that a folder is writable, or can be created.
pub fn check_writable(folder: &Path) -> Result<(), AccessError> {
    let nearest = nearest_existing(folder);
    if !nearest.is_dir() {
        return Err(AccessError {
            path: nearest.to_owned(),
            reason: "it is not a folder; check the path".to_owned(),
        });
    }
    check_access(nearest, Access::WRITE_OK | Access::EXEC_OK)
}

/// Checks that permissions allow `access`. Other faults are left to the code that opens the path.
pub(crate) fn check_access(path: &Path, access: Access) -> Result<(), AccessError> {
    let nearest = nearest_existing(path);
    let reason = match (
        accessat(CWD, path, access, AtFlags::EACCESS),
        nearest.metadata(),
    ) {
        (Err(Errno::ROFS), _) => {
            "the file system is read-only; check the path, or mount a writable volume there"
                .to_owned()
        }
        (Err(Errno::ACCESS), Ok(found)) => format!(
            "permission denied for uid {} (owner {}:{}, mode {:04o}); run as the owner, or give a \
             group of this process access (in Kubernetes, set `fsGroup`)",
            geteuid().as_raw(),
            found.uid(),
            found.gid(),
            found.mode() & 0o7777,
        ),
        _ => return Ok(()),
    };
    Err(AccessError {
        path: nearest.to_owned(),
        reason,
    })
}

/// The path itself, or its closest ancestor that exists.
pub fn nearest_existing(path: &Path) -> &Path {
    path.ancestors()
        .find(|path| path.exists())
        .unwrap_or(Path::new("."))
}
