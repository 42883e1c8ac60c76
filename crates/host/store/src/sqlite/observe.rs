//! Opens a data folder for reading. That takes no lock or lease, so a host may run or start on the
//! same folder.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use rusqlite::OpenFlags;

use super::SqliteBackend;
use super::disk::DiskState;
use super::files::{DatabaseFiles, companion};
use super::migrate::{check_migrated, check_schema};
use super::open::{DATABASE_FILE, OpenError, READERS, connect, has_sqlite_database};
use super::pool::Pool;
use crate::model::IntegrityCheck;
use crate::sql::Store;
use crate::sql::backend::Backend;

impl Store {
    /// Opens the SQLite database in `folder` as a store on which every write fails. Each read sees
    /// the latest commit, and no snapshot is held between reads.
    ///
    /// # Errors
    /// [`OpenError::Folder`] if there is no database; [`OpenError::Unmigrated`];
    /// [`OpenError::Store`].
    pub fn observe_sqlite(folder: &Path) -> BoxFuture<'_, Result<Store, OpenError>> {
        Box::pin(async move {
            let backend = observe(folder).await?;
            let checked = backend.readers.acquire().await?.call(check_migrated).await;
            if checked.is_err() {
                backend.close().await;
            }
            checked.map(|()| Store::new(backend))
        })
    }
}

/// Whether the SQLite database in `folder` passes an integrity check, which reads the whole file.
/// The database need not be migrated.
///
/// # Errors
/// [`OpenError::Folder`] if there is no database; [`OpenError::Store`].
pub async fn is_sqlite_intact(folder: &Path, depth: IntegrityCheck) -> Result<bool, OpenError> {
    let backend = observe(folder).await?;
    let is_intact = backend.is_file_intact(depth).await;
    backend.close().await;
    Ok(is_intact?)
}

async fn observe(folder: &Path) -> Result<SqliteBackend, OpenError> {
    if !has_sqlite_database(folder)? {
        return Err(OpenError::Folder(ErrorKind::NotFound));
    }
    let file = folder.join(DATABASE_FILE);

    // Without a WAL, a read-only connection would create the WAL files and leave them behind.
    let access = if companion(&file, "-wal").exists() {
        OpenFlags::SQLITE_OPEN_READ_ONLY
    } else {
        OpenFlags::SQLITE_OPEN_READ_WRITE
    };
    let pool = Pool::new(READERS, move || {
        Ok(connect(&file, access, &[("query_only", "1")])?)
    });
    pool.call(check_schema).await?;

    Ok(SqliteBackend {
        writer: pool.clone(),
        unchecked_writer: pool.clone(),
        readers: pool,
        lock: None,
        files: DatabaseFiles::new(folder).into(),
        disk: DiskState::new(folder),
        expiry_step: Duration::from_millis(1),
        detector: Default::default(),
        notifier: Default::default(),
    })
}
