//! Opens a data folder: takes its lock, checks the durability settings and migrates the schema.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rusqlite::types::FromSql;
use rusqlite::{Connection, OpenFlags};

use super::disk::DiskState;
use super::files::{DatabaseFiles, companion};
use super::migrate::migrate;
use super::pool::Pool;
use super::{BUSY_TIMEOUT, SqliteBackend};
use crate::error::{StoreError, StoreResult};
use crate::sql::Store;
use durable_fs::{FileLock, create_folder};

/// Name of the lock file in the data folder.
pub const LOCK_FILE: &str = "holdfast.lock";
/// Name of the SQLite database in the data folder.
pub const DATABASE_FILE: &str = "holdfast.sqlite";

/// The number of read connections.
pub(super) const READERS: u32 = 8;
/// The number of prepared statements that each connection caches.
const PREPARED_STATEMENTS: usize = 256;

/// A pragma's name and value.
pub(super) type Setting = (&'static str, &'static str);

const SETTINGS: &[Setting] = &[
    ("journal_mode", "WAL"),
    ("synchronous", "FULL"),
    // On macOS, flushing a file does not flush the drive's cache unless this pragma is set.
    ("fullfsync", "1"),
    // In pages, so 32 MiB. Version ids are hashes, so inserts change pages all over the id index. A
    // checkpoint copies each changed page once, however often it changed, so a large WAL saves writes.
    ("wal_autocheckpoint", "8192"),
    // The WAL is truncated to 64 MiB after a checkpoint.
    ("journal_size_limit", "67108864"),
];

/// A negative cache size is in KiB.
const WRITER: &[Setting] = &[
    ("foreign_keys", "1"),
    ("cache_size", "-16384"),
    ("secure_delete", "ON"),
];
const UNCHECKED_WRITER: &[Setting] = &[("foreign_keys", "0"), ("secure_delete", "FAST")];
const READER: &[Setting] = &[("foreign_keys", "1"), ("query_only", "1")];

/// `synchronous = FULL`: a commit is on disk before it returns.
const SYNCHRONOUS_FULL: i64 = 2;

/// The failure to open a data folder.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The folder cannot be created, or its files cannot be opened.
    #[error("cannot use the data folder: {0}; check its path and permissions")]
    Folder(ErrorKind),
    /// The folder is already open, in this process or another.
    #[error("the data folder is already in use; stop the other process or choose another folder")]
    InUse,
    /// The WAL has commits, but the database is missing. A new database would delete that WAL.
    #[error(
        "holdfast.sqlite is missing, but holdfast.sqlite-wal has its latest writes; put \
         holdfast.sqlite back, or move holdfast.sqlite-wal away too if the database is lost"
    )]
    MissingFile,
    /// SQLite did not apply a setting that durability depends on.
    #[error("the SQLite setting {setting} must be {expected}, but is {found}")]
    Setting {
        /// The name of the SQLite pragma.
        setting: &'static str,
        /// The acceptable values.
        expected: &'static str,
        /// The actual value.
        found: String,
    },
    /// The schema is older than this program's, and the database was opened only for reading.
    #[error(
        "the database schema is at version {found}, but this release uses version {known}; start \
         or restart the host with this release, which migrates it"
    )]
    Unmigrated {
        /// The last migration applied to the database.
        found: i64,
        /// The last migration of this program.
        known: i64,
    },
    /// A query failed, or the schema is incompatible.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Store {
    /// Opens the store in `folder`, creating it if necessary, and migrates the schema. The folder
    /// stays locked until the store is closed or dropped.
    pub fn open_sqlite(folder: &Path) -> BoxFuture<'_, Result<Store, OpenError>> {
        Box::pin(async move { SqliteBackend::open(folder).await.map(Store::new) })
    }

    /// Like [`Store::open_sqlite`], but rounds the expiry times of renewed leases and process
    /// reports up to the next full ten minutes. Most renewals then write nothing to the disk. Use
    /// this function only in a process with one worker. The late expiry is harmless there, because
    /// the data folder's lock already keeps other workers out.
    pub fn open_sqlite_quiet(folder: &Path) -> BoxFuture<'_, Result<Store, OpenError>> {
        Box::pin(async move {
            let mut backend = SqliteBackend::open(folder).await?;
            backend.expiry_step = Duration::from_secs(600);
            Ok(Store::new(backend))
        })
    }
}

impl SqliteBackend {
    pub(super) async fn open(folder: &Path) -> Result<SqliteBackend, OpenError> {
        let lock = lock_folder(folder)?;
        // A folder without a database gets a new one, unless that would delete a WAL.
        has_sqlite_database(folder)?;
        let files = Arc::new(DatabaseFiles::new(folder));

        // Create the database file here with restricted permissions. SQLite would create it
        // world-readable, and the root of a volume is often world-readable too. An error is
        // ignored, because connecting reports any problem that matters.
        let _ = File::options()
            .write(true)
            .create_new(true)
            .mode(0o640)
            .open(&files.database);

        let pool = |size, settings: &'static [Setting], foreign_keys| {
            let files = Arc::clone(&files);
            Pool::new(size, move || {
                // A later connection must not create or open another database. SQLite would delete
                // the WAL of this one, or apply it to the other.
                files.check()?;
                let mut access = OpenFlags::SQLITE_OPEN_READ_WRITE;
                access.set(OpenFlags::SQLITE_OPEN_CREATE, !files.are_opened());

                let file = &files.database;
                // The mode can be chosen only while the file is empty, and setting it later would
                // cause a write.
                let is_new = !file.metadata().is_ok_and(|file| file.len() > 0);
                let first = is_new.then_some(&("auto_vacuum", "INCREMENTAL"));
                let settings = first.into_iter().chain(SETTINGS).chain(settings);
                let connection = connect(file, access, settings)?;
                check_settings(&connection, foreign_keys)?;
                Ok(connection)
            })
        };
        let writer = pool(1, WRITER, ForeignKeys::Checked);
        writer.connect().await?;
        let prepare = |connection: &Connection| {
            migrate(connection)?;
            Ok(connection.execute_batch(END_LEASES)?)
        };
        writer.call(prepare).await?;
        files.record_opened();
        let readers = pool(READERS, READER, ForeignKeys::Checked);
        readers.connect().await?;

        Ok(SqliteBackend {
            writer,
            unchecked_writer: pool(1, UNCHECKED_WRITER, ForeignKeys::Unchecked),
            readers,
            lock: Some(lock),
            files,
            disk: DiskState::new(folder),
            expiry_step: Duration::from_millis(1),
            detector: Default::default(),
            notifier: Default::default(),
        })
    }
}

/// Removes the previous process's registration and leases, because holding the folder's lock proves
/// that the process has exited. Each lease keeps its term, so that the next term is higher.
const END_LEASES: &str =
    "UPDATE leases SET holder = NULL, expires_at = 0, writer_term = term + 1 WHERE holder IS NOT NULL;
    DELETE FROM workers; DELETE FROM processes";

pub(super) fn connect<'a>(
    file: &Path,
    access: OpenFlags,
    settings: impl IntoIterator<Item = &'a Setting>,
) -> StoreResult<Connection> {
    let connection = Connection::open_with_flags(file, access | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.set_prepared_statement_cache_capacity(PREPARED_STATEMENTS);
    // A container may have no writable temporary directory.
    connection.pragma_update(None, "temp_store", "MEMORY")?;
    for (name, value) in settings {
        connection.pragma(None, name, value, |_| Ok(()))?;
    }
    Ok(connection)
}

/// Whether `folder` has a database.
///
/// # Errors
/// [`OpenError::MissingFile`] if it has only the database's WAL; [`OpenError::Folder`].
pub fn has_sqlite_database(folder: &Path) -> Result<bool, OpenError> {
    let file = folder.join(DATABASE_FILE);
    let exists = file.try_exists();
    let exists = exists.map_err(|error| OpenError::Folder(error.kind()))?;
    let wal = companion(&file, "-wal").metadata();
    if !exists && wal.is_ok_and(|wal| wal.len() > 0) {
        return Err(OpenError::MissingFile);
    }
    Ok(exists)
}

/// Locks a data folder until the result is dropped. Creates the folder if necessary.
/// Opening the store takes this lock itself.
///
/// # Errors
/// [`OpenError::Folder`], [`OpenError::InUse`].
pub fn lock_folder(folder: &Path) -> Result<FileLock, OpenError> {
    let folder_error = |error: std::io::Error| OpenError::Folder(error.kind());
    create_folder(folder).map_err(folder_error)?;
    let lock = FileLock::try_acquire(&folder.join(LOCK_FILE)).map_err(folder_error)?;
    lock.ok_or(OpenError::InUse)
}

/// Whether a process holds the data folder's lock. Creates nothing.
///
/// # Errors
/// The lock file exists but cannot be opened or tested.
pub fn is_folder_locked(folder: &Path) -> std::io::Result<bool> {
    let file = match File::open(folder.join(LOCK_FILE)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    match file.try_lock_shared() {
        Ok(()) => file.unlock().map(|()| false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Whether a connection must enforce foreign keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ForeignKeys {
    Checked,
    Unchecked,
}

/// Checks that the connection really uses the settings that durability depends on, and that it
/// enforces foreign keys as `foreign_keys` requires.
fn check_settings(connection: &Connection, foreign_keys: ForeignKeys) -> Result<(), OpenError> {
    let synchronous: i64 = read_setting(connection, "synchronous")?;
    if synchronous < SYNCHRONOUS_FULL {
        return Err(OpenError::Setting {
            setting: "synchronous",
            expected: "2 (FULL) or more",
            found: synchronous.to_string(),
        });
    }
    let journal: String = read_setting(connection, "journal_mode")?;
    if journal != "wal" {
        return Err(OpenError::Setting {
            setting: "journal_mode",
            expected: "wal",
            found: journal,
        });
    }
    let found: bool = read_setting(connection, "foreign_keys")?;
    let expected = foreign_keys == ForeignKeys::Checked;
    if found != expected {
        return Err(OpenError::Setting {
            setting: "foreign_keys",
            expected: if expected { "1" } else { "0" },
            found: i64::from(found).to_string(),
        });
    }
    Ok(())
}

fn read_setting<T: FromSql>(connection: &Connection, name: &str) -> StoreResult<T> {
    Ok(connection.pragma_query_value(None, name, |row| row.get(0))?)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::sqlite::migrate::MIGRATIONS;
    use crate::sqlite::query::Query;

    #[test]
    fn a_connection_with_unsafe_settings_is_refused() {
        let check = |change: &[Setting]| {
            let folder = tempfile::tempdir().unwrap();
            let file = folder.path().join(DATABASE_FILE);
            let settings = SETTINGS.iter().chain(WRITER).chain(change);
            let connection = connect(&file, OpenFlags::default(), settings).unwrap();
            check_settings(&connection, ForeignKeys::Checked)
        };
        check(&[]).unwrap();
        for change in [
            ("synchronous", "NORMAL"),
            ("foreign_keys", "0"),
            ("journal_mode", "DELETE"),
        ] {
            assert_matches!(check(&[change]), Err(OpenError::Setting { setting, .. }) if setting == change.0);
        }
    }

    #[tokio::test]
    async fn a_changed_migration_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let store = SqliteBackend::open(folder.path()).await.unwrap();
        let change = Query::new(
            "UPDATE _sqlx_migrations SET checksum = x'00' WHERE version = 2",
            &[],
        );
        store.writer.run(change).await.unwrap();
        crate::sql::backend::Backend::close(&store).await;
        let error = SqliteBackend::open(folder.path()).await.err().unwrap();
        assert!(
            error.to_string().contains("migration 2 was applied by"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn a_newer_schema_is_refused_unless_it_is_declared_compatible() {
        let folder = tempfile::tempdir().unwrap();
        let store = SqliteBackend::open(folder.path()).await.unwrap();
        let newer =
            "INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time)
             VALUES (9999, 'newer', 1, x'00', 0);
             INSERT INTO schema_compatibility VALUES (9999, 1)";
        store.writer.run(Query::new(newer, &[])).await.unwrap();
        crate::sql::backend::Backend::close(&store).await;
        let store = SqliteBackend::open(folder.path()).await.unwrap();
        let undeclare = Query::new("DELETE FROM schema_compatibility", &[]);
        store.writer.run(undeclare).await.unwrap();
        store.writer.close().await;
        drop(store);
        match SqliteBackend::open(folder.path()).await.err().unwrap() {
            OpenError::Store(StoreError::UnknownSchema { found: 9999, known }) => {
                assert_eq!(
                    known,
                    MIGRATIONS
                        .iter()
                        .map(|migration| migration.version)
                        .max()
                        .unwrap()
                );
            }
            other => panic!("expected an unknown schema, got {other}"),
        }
    }

    #[tokio::test]
    async fn a_file_that_is_not_a_database_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(DATABASE_FILE), [7; 8192]).unwrap();
        let error = SqliteBackend::open(folder.path()).await.err().unwrap();
        assert_matches!(error, OpenError::Store(StoreError::Corrupt(_)), "{error}");
    }
}
