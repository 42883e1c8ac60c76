//! The SQLite database that has all spaces of one account on this device (decision 0048).
//!
//! The spaces share one connection, and thus one transaction. Each write leaves the tables
//! consistent, so any space may commit. A rollback fails every space that had written in the
//! transaction.

mod error;
mod files;
mod space;
pub(crate) mod sql;
mod version_cache;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use clock::UnixTime;
use durable_fs::FileLock;
use durable_fs::create_folder_if_missing;
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

pub use error::DatabaseError;
pub(crate) use files::DatabaseFiles;
pub(crate) use space::SpaceDatabase;
use sql::{Sql, id_column};
use version_cache::VersionCache;

const FORMAT: u32 = 5;

/// Each later format, with the statements that convert the format before it.
const MIGRATIONS: [(u32, &str); 4] = [
    (2, include_str!("format-2.sql")),
    (3, include_str!("format-3.sql")),
    (4, include_str!("format-4.sql")),
    (5, include_str!("format-5.sql")),
];

/// More than the number of distinct statements.
const CACHED_STATEMENTS: usize = 160;

/// Exclusive locking needs no shared memory, which some file systems lack. The library syncs the
/// log itself, after it has saved the change stamp, because a process that is killed is most likely
/// waiting for that sync.
///
/// Ids are hashes, so a download changes pages all over the indexes. A cache of 16 MiB keeps them
/// until the commit, and a log of 32 MiB lets one checkpoint copy each of them once.
const SETTINGS: &str = "
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA fullfsync = ON;
    PRAGMA synchronous = NORMAL;
    PRAGMA secure_delete = ON;
    PRAGMA foreign_keys = ON;
    PRAGMA temp_store = MEMORY;
    PRAGMA cache_size = -16384;
    PRAGMA wal_autocheckpoint = 8192;
    PRAGMA journal_size_limit = 8388608;";

/// The first failure of one open space.
type Failure = Arc<OnceLock<DatabaseError>>;

/// An open database. Clones share the connection.
#[derive(Clone, Debug)]
pub(crate) struct Database(Arc<Mutex<Shared>>);

/// Fields are dropped in order: the connection closes, the files get their stamp, and the lock is
/// released.
#[derive(Debug)]
struct Shared {
    connection: Connection,
    /// `None` in memory.
    files: Option<DatabaseFiles>,
    _lock: Option<Arc<FileLock>>,
    /// The spaces that have written in the open transaction.
    participants: Vec<Failure>,
    /// After a failed sync, the database shows rows that may not be on disk.
    sync_failure: Option<DatabaseError>,
    /// Whether the files may still contain a deleted body.
    needs_erasure: bool,
    cache: VersionCache,
}

impl Database {
    /// Opens or creates a database, and holds `lock` until it closes. Files that this device did
    /// not write are checked in full.
    pub(crate) fn open(
        mut files: DatabaseFiles,
        lock: Option<Arc<FileLock>>,
    ) -> Result<Database, DatabaseError> {
        let path = files.database();
        let io_error = |error| DatabaseError::from_io(&path, error);
        let sqlite_error = |error| DatabaseError::from_sqlite(&path, error);

        if files.is_truncated() {
            return Err(DatabaseError::Damaged(path));
        }
        let are_unchanged = files.are_unchanged();
        let was_killed = files.has_log();

        create_folder_if_missing(files.directory()).map_err(io_error)?;
        let connection = Connection::open(&path).map_err(sqlite_error)?;
        let format = prepare(&connection).map_err(sqlite_error)?;
        if format > FORMAT {
            return Err(DatabaseError::LaterFormat(path));
        }

        if !are_unchanged
            && (files.is_marked_damaged() || !is_intact(Sql(&connection)).map_err(sqlite_error)?)
        {
            return Err(DatabaseError::Damaged(path));
        }

        for (next, migration) in MIGRATIONS.into_iter().filter(|(next, _)| *next > format) {
            connection
                .execute_batch(&format!(
                    "BEGIN; {migration} PRAGMA user_version = {next}; COMMIT;"
                ))
                .map_err(sqlite_error)?;
        }

        files.accept();
        // The last commits may exist only in the page cache. If a power failure lost them, the
        // device would sign a second version at the same `log.n` and fork its line (02 §4.10).
        if was_killed {
            files.sync_log().map_err(io_error)?;
        }

        let database = Database::new(connection, Some(files), lock);
        database.0.lock().needs_erasure = was_killed;
        Ok(database)
    }

    #[expect(clippy::expect_used, reason = "only an allocation can fail")]
    pub(crate) fn in_memory() -> Database {
        let connection = Connection::open_in_memory().expect("enough memory for a database");
        prepare(&connection).expect("enough memory for the schema");
        Database::new(connection, None, None)
    }

    fn new(
        connection: Connection,
        files: Option<DatabaseFiles>,
        lock: Option<Arc<FileLock>>,
    ) -> Database {
        Database(Arc::new(Mutex::new(Shared {
            connection,
            files,
            _lock: lock,
            participants: Vec::new(),
            sync_failure: None,
            needs_erasure: false,
            cache: VersionCache::new(),
        })))
    }

    /// Calls `read` with the damaged database in `directory`, unless SQLite cannot open it at all.
    pub(crate) fn read_damaged<T>(directory: &Path, read: impl FnOnce(Sql<'_>) -> T) -> Option<T> {
        let path = DatabaseFiles::new(directory).database();
        let connection =
            Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE).ok()?;
        // With a writable schema, SQLite also reads a file that is shorter than its header says.
        let settings =
            "PRAGMA writable_schema = ON; PRAGMA locking_mode = EXCLUSIVE; PRAGMA fullfsync = ON";
        connection.execute_batch(settings).ok()?;
        Some(read(Sql(&connection)))
    }

    /// Lists the stored spaces, each with the time of its last commit.
    pub(crate) fn spaces(&self) -> Result<Vec<(ContentId, UnixTime)>, DatabaseError> {
        self.0.lock().run(|sql| {
            sql.all("SELECT id, changed_at FROM spaces", [], |row| {
                Ok((id_column(row, 0)?, UnixTime::from_milliseconds(row.get(1)?)))
            })
        })
    }

    /// Returns whether another program has changed the files since the database was opened.
    pub(crate) fn was_replaced(&self) -> bool {
        let mut shared = self.0.lock();
        shared.compare_stamp();
        shared
            .files
            .as_ref()
            .is_some_and(|files| !files.has_stamp())
    }
}

impl Shared {
    /// Runs statements. A failure rolls back the open transaction, as SQLite itself may do.
    fn run<T>(
        &mut self,
        statements: impl FnOnce(Sql<'_>) -> rusqlite::Result<T>,
    ) -> Result<T, DatabaseError> {
        if let Some(failure) = &self.sync_failure {
            return Err(failure.clone());
        }
        let was_writing = self.is_writing();
        statements(Sql(&self.connection)).map_err(|error| {
            let error = DatabaseError::from_sqlite(&self.path(), error);
            if let (DatabaseError::Damaged(_), Some(files)) = (&error, &self.files) {
                files.mark_damaged();
            }
            if was_writing {
                self.roll_back(&error);
            }
            error
        })
    }

    fn is_writing(&self) -> bool {
        !self.connection.is_autocommit()
    }

    fn join_transaction(&mut self, space: &Failure) -> Result<(), DatabaseError> {
        if !self.is_writing() {
            self.compare_stamp();
            self.run(|sql| sql.execute("BEGIN", []))?;
        }
        if !self
            .participants
            .iter()
            .any(|other| Arc::ptr_eq(other, space))
        {
            self.participants.push(Arc::clone(space));
        }
        Ok(())
    }

    fn roll_back(&mut self, cause: &DatabaseError) {
        // This fails if SQLite has already rolled back.
        let _ = self.connection.execute_batch("ROLLBACK");
        self.save_stamp();
        self.cache = VersionCache::new();
        for participant in self.participants.drain(..) {
            participant.get_or_init(|| cause.clone());
        }
    }

    /// Ends the open transaction. It then survives a crash of the process, but not a power failure.
    fn commit(&mut self) -> Result<(), DatabaseError> {
        if self.is_writing() {
            self.run(|sql| sql.execute("COMMIT", []))?;
            self.participants.clear();
            self.save_stamp();
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        self.compare_stamp();
        if let Some(Err(error)) = self.files.as_mut().map(DatabaseFiles::sync_log) {
            self.sync_failure = Some(DatabaseError::from_io(&self.path(), error));
        }
        self.sync_failure.clone().map_or(Ok(()), Err)
    }

    /// Overwrites the deleted bodies in the database, and empties the log (02 §4.9).
    fn erase_deleted(&mut self) -> Result<(), DatabaseError> {
        if !self.needs_erasure {
            return Ok(());
        }
        self.commit()?;
        self.compare_stamp();
        let erased = self.run(|sql| sql.exists("PRAGMA wal_checkpoint(TRUNCATE)", []));
        self.save_stamp();
        self.needs_erasure = erased.is_err();
        erased.map(drop)
    }

    fn compare_stamp(&mut self) {
        // A large transaction writes to the log before it ends.
        if !self.is_writing()
            && let Some(files) = &mut self.files
        {
            files.compare_stamp();
        }
    }

    fn save_stamp(&mut self) {
        if let Some(files) = &mut self.files {
            files.save_stamp();
        }
    }

    fn path(&self) -> PathBuf {
        self.files
            .as_ref()
            .map_or_else(|| ":memory:".into(), DatabaseFiles::database)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.compare_stamp();
    }
}

/// Configures a connection, and creates the schema in an empty database. Returns the database's
/// format.
fn prepare(connection: &Connection) -> rusqlite::Result<u32> {
    connection.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
    // SQLite would otherwise plan a statement that compares a parameter again on each execution.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    connection.execute_batch(SETTINGS)?;
    let format: u32 = connection.pragma_query_value(None, "user_version", |row| row.get(0))?;
    if format != 0 {
        return Ok(format);
    }
    if Sql(connection).exists("SELECT 1 FROM sqlite_schema", [])? {
        return Err(sql::malformed());
    }
    let schema = include_str!("schema.sql");
    connection.execute_batch(&format!(
        "PRAGMA auto_vacuum = FULL; PRAGMA journal_mode = WAL;
         BEGIN; {schema} PRAGMA user_version = {FORMAT}; COMMIT;"
    ))?;
    Ok(FORMAT)
}

/// A backup of a running app can mix pages from different times.
fn is_intact(sql: Sql<'_>) -> rusqlite::Result<bool> {
    sql.exists(
        "SELECT 1 FROM pragma_integrity_check WHERE integrity_check = 'ok'
         AND (SELECT count(*) FROM versions) = (SELECT total(count) FROM collections)",
        [],
    )
}
