//! Reads `host.sqlite`, the reference host's database, without changing any file.
//!
//! The database is a set of named stores. Each has `entries`, which map a key to bytes, and
//! `versions`. The store `spaces/<id>` has a space's versions, and the chunks of its files as
//! entries.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use minca_record::content_id::ContentId;
use minca_record::files::{CHUNK_SIZE, ChunkList, FileId};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension, ffi};
use rustix::process::{Flock, FlockType, fcntl_getlk};
use tokio::sync::{Mutex, mpsc};

const DATABASE_FILE: &str = "host.sqlite";

/// Rows per query.
const PAGE_SIZE: i64 = 256;

const TABLES: &str = "SELECT count(*) FROM sqlite_schema
    WHERE type = 'table' AND name IN ('stores', 'entries', 'versions')";

/// A page of the entries of the store `?1`, whose keys are after `?2` and match the pattern `?3`.
const ENTRIES: &str = "SELECT key, value FROM entries
    WHERE store = (SELECT id FROM stores WHERE path = ?1) AND key > ?2 AND key < ?5 AND key GLOB ?3
    ORDER BY key LIMIT ?4";

const ENTRY: &str = "SELECT value FROM entries
    WHERE store = (SELECT id FROM stores WHERE path = ?1) AND key = ?2";

/// A space's versions in the order of their arrival, so that few wait for a later one. Only the row
/// ids are sorted. SQLite would drop the subquery's order if it had no limit.
const VERSIONS: &str = "SELECT v.body FROM (
        SELECT rowid AS number FROM versions WHERE store = (SELECT id FROM stores WHERE path = ?1)
        ORDER BY rowid LIMIT -1
    ) AS ordered CROSS JOIN versions v ON v.rowid = ordered.number";

const SPACE_COUNT: &str = "SELECT count(*) FROM stores s
    WHERE path GLOB 'spaces/*' AND EXISTS (SELECT 1 FROM versions WHERE store = s.id)";

/// Why the reference host's database cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum ReferenceError {
    /// The database or its write-ahead log cannot be opened.
    #[error("cannot open {path}: {1}", path = .0.display())]
    Open(PathBuf, io::Error),
    /// A read was aborted.
    #[error("cannot read host.sqlite: {0}")]
    Io(#[from] io::Error),
    /// Another process has the database open.
    #[error("host.sqlite is in use: stop the reference host")]
    InUse,
    /// The file is no SQLite database.
    #[error("host.sqlite is not a SQLite database")]
    NotADatabase,
    /// The database is another program's, or its content is in a log that was left behind.
    #[error(
        "host.sqlite has no subscription or balance of a reference host: copy that host's whole data \
         folder, including host.sqlite-wal"
    )]
    NoHostData,
    /// SQLite's own check has failed.
    #[error("host.sqlite is damaged ({0}): copy the whole folder again, with its host stopped")]
    Damaged(String),
    /// A table lacks a column, or a column has another type.
    #[error(
        "host.sqlite has an unknown layout ({0}): check that Holdfast supports that host's release"
    )]
    UnknownLayout(String),
    /// SQLite sorts a large space in a temporary file.
    #[error(
        "the temporary folder is full or not writable: free space there, or set TMPDIR to another"
    )]
    TemporaryFolder,
    /// SQLite failed for a reason other than the file's contents.
    #[error("cannot read host.sqlite ({0}): check the disk, the permissions and the memory limit")]
    Read(String),
    /// The entry with this key is invalid. The key identifies a tenant.
    #[error("host.sqlite has an invalid entry: repair or delete the row {0:?} of `entries`")]
    InvalidEntry(String),
    /// The bucket has a later balance, which the import would undo.
    #[error(
        "host.sqlite is older than the bucket: copy the folder again, including host.sqlite-wal, or \
         import only the bucket"
    )]
    Outdated,
}

impl From<rusqlite::Error> for ReferenceError {
    fn from(error: rusqlite::Error) -> ReferenceError {
        // The driver's other errors are about a statement or the type of a column.
        let Some(failure) = error.sqlite_error() else {
            return ReferenceError::UnknownLayout(error.to_string());
        };
        match (failure.code, failure.extended_code) {
            (ErrorCode::NotADatabase, _) => ReferenceError::NotADatabase,
            (ErrorCode::DatabaseCorrupt, _) => ReferenceError::Damaged(error.to_string()),
            // The database is read-only, so SQLite writes only temporary files.
            (_, ffi::SQLITE_FULL | ffi::SQLITE_IOERR_WRITE | ffi::SQLITE_IOERR_GETTEMPPATH) => {
                ReferenceError::TemporaryFolder
            }
            (_, ffi::SQLITE_ERROR) => ReferenceError::UnknownLayout(error.to_string()),
            _ => ReferenceError::Read(error.to_string()),
        }
    }
}

type Result<T> = std::result::Result<T, ReferenceError>;

/// The database of a stopped reference host.
#[derive(Debug)]
pub struct ReferenceDatabase {
    /// A stream of versions occupies it until it ends.
    connection: Arc<Mutex<Connection>>,
}

impl ReferenceDatabase {
    /// Opens the database in the reference host's data `folder`, and checks all its pages.
    pub async fn open(folder: &Path) -> Result<ReferenceDatabase> {
        let path = folder.join(DATABASE_FILE);
        // Each connection to a database with a write-ahead log holds a shared lock on it.
        let file = File::open(&path).map_err(|error| ReferenceError::Open(path.clone(), error))?;
        let lock = fcntl_getlk(file, &Flock::from(FlockType::WriteLock));
        if lock.is_ok_and(|lock| lock.is_some()) {
            return Err(ReferenceError::InUse);
        }

        let log = folder.join(format!("{DATABASE_FILE}-wal"));
        let has_log = match File::open(&log).and_then(|file| file.metadata()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(ReferenceError::Open(log, error)),
            Ok(metadata) => metadata.len() > 0,
        };
        // An exclusive connection without locks indexes the log in memory, so it needs no writable
        // folder. An immutable one ignores the log, and so creates none.
        let path = utf8_percent_encode(&path.to_string_lossy(), NON_ALPHANUMERIC).to_string();
        let uri = format!("file:{path}?vfs=unix-none&immutable={}", u8::from(!has_log));
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
        let connection = Arc::new(Mutex::new(Connection::open_with_flags(uri, flags)?));
        let database = ReferenceDatabase { connection };

        let check = database.call(|connection| {
            connection.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
            if connection.query_one(TABLES, (), |row| row.get::<_, i64>(0))? < 3 {
                return Err(ReferenceError::NoHostData);
            }
            match connection
                .query_row("PRAGMA quick_check(1)", (), |row| row.get::<_, String>(0))?
            {
                verdict if verdict == "ok" => Ok(()),
                fault => Err(ReferenceError::Damaged(fault.replace('\n', " "))),
            }
        });
        check.await?;
        Ok(database)
    }

    async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let connection = Arc::clone(&self.connection).lock_owned().await;
        let result = tokio::task::spawn_blocking(move || work(&connection)).await;
        result.map_err(io::Error::from)?
    }

    /// Returns the entries of `store` whose keys start with `prefix` and end with `suffix`, with the
    /// part of the key in between.
    pub(super) fn entries(
        &self,
        store: String,
        prefix: &'static str,
        suffix: &'static str,
    ) -> BoxStream<'_, Result<(String, Vec<u8>)>> {
        let next_page = move |after: String| {
            let end = format!("{prefix}{}", char::MAX);
            let params = (
                store.clone(),
                after,
                format!("{prefix}*{suffix}"),
                PAGE_SIZE,
                end,
            );
            let page = self.call(move |connection| {
                let mut select = connection.prepare_cached(ENTRIES)?;
                let rows = select.query_map(params, |row| Ok((row.get(0)?, bytes(row, 1)?)))?;
                Ok(rows.collect::<rusqlite::Result<Vec<(String, _)>>>()?)
            });
            async move {
                let page = page.await?;
                let last = page.last().map(|(key, _)| key.clone());
                let named = page.into_iter().filter_map(move |(key, value)| {
                    let name = key.strip_prefix(prefix)?.strip_suffix(suffix)?;
                    Some(Ok((name.to_owned(), value)))
                });
                Ok::<_, ReferenceError>(last.map(|last| (stream::iter(named), last)))
            }
        };
        let pages = stream::try_unfold(prefix.to_owned(), next_page);
        pages.try_flatten().boxed()
    }

    /// Returns the number of spaces that have a version.
    pub(super) async fn count_spaces(&self) -> Result<u64> {
        self.call(|connection| Ok(connection.query_one(SPACE_COUNT, (), |row| row.get(0))?))
            .await
    }

    /// Returns the JSON of each version of `space`.
    pub(super) fn versions(&self, space: &ContentId) -> BoxStream<'_, Result<Vec<u8>>> {
        let store = store_of(space);
        let (sender, mut receiver) = mpsc::channel(16);
        let reading = self.call(move |connection| {
            let mut select = connection.prepare_cached(VERSIONS)?;
            let mut rows = select.query([store])?;
            while let Some(row) = rows.next()?
                && sender.blocking_send(bytes(row, 0)?).is_ok()
            {}
            Ok(())
        });
        let versions = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
        let failure = stream::once(reading).filter_map(async |result| result.err().map(Err));
        stream::select(versions, failure).boxed()
    }

    /// Returns the id and the unchecked chunk list of each file of `space`.
    pub(super) fn files(&self, space: &ContentId) -> BoxStream<'_, Result<(FileId, Vec<u8>)>> {
        let lists = self.entries(store_of(space), "f/", "/list");
        let parse = |(name, list): (String, Vec<u8>)| {
            std::future::ready(Ok(FileId::parse(&name).map(|file| (file, list))))
        };
        lists.try_filter_map(parse).boxed()
    }

    /// Checks the chunk list of a file. The database has no sizes, so that takes the last chunk.
    /// Returns `None` if the list is wrong, or if that chunk is missing.
    pub(super) async fn chunk_list(
        &self,
        space: &ContentId,
        file: &FileId,
        digests: &[u8],
    ) -> Result<Option<ChunkList>> {
        let last = (digests.len() / size_of::<FileId>()).saturating_sub(1) as u64;
        let size = last * CHUNK_SIZE + self.chunk(space, file, last).await?.len() as u64;
        Ok(ChunkList::parse(file, size, digests).ok())
    }

    /// Returns a chunk of a file, or no bytes if the reference host has not received it.
    pub(super) async fn chunk(
        &self,
        space: &ContentId,
        file: &FileId,
        index: u64,
    ) -> Result<Vec<u8>> {
        let params = (store_of(space), format!("f/{file}/{index}"));
        self.call(move |connection| {
            let found = connection
                .prepare_cached(ENTRY)?
                .query_row(params, |row| bytes(row, 0));
            Ok(found.optional()?.unwrap_or_default())
        })
        .await
    }
}

fn store_of(space: &ContentId) -> String {
    format!("spaces/{space}")
}

/// A column of text or bytes.
fn bytes(row: &rusqlite::Row<'_>, index: usize) -> rusqlite::Result<Vec<u8>> {
    Ok(row.get_ref(index)?.as_bytes()?.to_vec())
}
