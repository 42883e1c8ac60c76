//! Reading a data folder beside whoever has it open, or nobody.

use std::io::ErrorKind;
use std::path::Path;

use async_trait::async_trait;
use engine::rows::StoredVersion;
use futures::StreamExt;
use futures::stream::BoxStream;
use minca_record::content_id::ContentId;
use sqlx::Row;
use sqlx::sqlite::SqliteConnectOptions;

use super::SqliteStore;
use super::error::store_error;
use super::open::{BUSY_TIMEOUT, DATABASE_FILE, OpenError, ROWS_READ_AHEAD, check_schema};
use super::read::stored_version;
use super::spaces::carried_space;
use crate::{SpaceReader, SpaceStatus, StoreError};

/// A data folder's entries, to be read only: no lock and no lease is taken and nothing
/// is written, so a host may run on the folder or start meanwhile.
///
/// All that is read is of one moment, that of the first reading. A host goes on writing,
/// but can't shorten its log as long as this is open: it is for questions, not to be kept.
pub struct SqliteReader {
    /// Over one connection, in a transaction that is never committed.
    store: SqliteStore,
}

impl SqliteReader {
    /// Opens the database in `folder`.
    ///
    /// # Errors
    /// [`OpenError::Folder`] where there is no database; [`OpenError::Store`].
    pub async fn open(folder: &Path) -> Result<SqliteReader, OpenError> {
        let file = folder.join(DATABASE_FILE);
        match file.try_exists() {
            Ok(true) => {}
            Ok(false) => return Err(OpenError::Folder(ErrorKind::NotFound)),
            Err(error) => return Err(OpenError::Folder(error.kind())),
        }
        let options = SqliteConnectOptions::new()
            .filename(file)
            // A read-only connection would create the WAL files and leave them behind.
            .read_only(folder.join(format!("{DATABASE_FILE}-wal")).exists())
            .pragma("temp_store", "MEMORY")
            .busy_timeout(BUSY_TIMEOUT)
            .row_buffer_size(ROWS_READ_AHEAD)
            .pragma("query_only", "1");
        let pool = sqlx::sqlite::SqlitePoolOptions::new()
            .max_connections(1)
            .idle_timeout(None)
            .max_lifetime(None)
            .test_before_acquire(false)
            .after_connect(|connection, _| {
                Box::pin(async move { sqlx::query("BEGIN").execute(connection).await.map(drop) })
            })
            .connect_with(options)
            .await
            .map_err(store_error)?;
        check_schema(&pool).await?;
        let store = SqliteStore {
            writer: pool.clone(),
            remover: pool.clone(),
            readers: pool,
            lock: None,
            detector: Default::default(),
            notifier: Default::default(),
            maintenance: Default::default(),
            leader: None,
        };
        Ok(SqliteReader { store })
    }

    /// The same as a store, of which all is asked but what writes: that fails.
    pub fn into_store(self) -> SqliteStore {
        self.store
    }
}

const HELD: &str =
    "SELECT id, constitution, read_key, revision, bytes, versions, file_bytes, by_operator,
        to_restore IS NOT NULL
    FROM spaces WHERE id = ?1 AND carried = 1";

/// The numbers of the space's versions come off an index and are sorted (SQLite leaves an
/// inner order out that has no limit); then each version is found by its own.
const ALL_VERSIONS: &str = "SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body
    FROM (
        SELECT no FROM versions INDEXED BY versions_by_item WHERE space = ?1
        ORDER BY no LIMIT -1
    ) AS written
    CROSS JOIN versions v ON v.no = written.no
    CROSS JOIN collections c ON c.space = v.space AND c.collection = v.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note";

#[async_trait]
impl SpaceReader for SqliteReader {
    async fn space_status(&mut self, space: &ContentId) -> Result<Option<SpaceStatus>, StoreError> {
        let row = sqlx::query(HELD)
            .bind(space.digest().as_slice())
            .fetch_optional(&self.store.readers)
            .await
            .map_err(store_error)?;
        let held = row.map(|row| {
            Ok(SpaceStatus {
                row: carried_space(&row)?,
                needs_restore: row.try_get(8).map_err(store_error)?,
            })
        });
        held.transpose()
    }

    async fn all_versions<'a>(
        &'a mut self,
        space: &ContentId,
    ) -> Result<BoxStream<'a, Result<StoredVersion, StoreError>>, StoreError> {
        let number: Option<i64> = sqlx::query_scalar("SELECT space FROM spaces WHERE id = ?1")
            .bind(space.digest().as_slice())
            .fetch_optional(&self.store.readers)
            .await
            .map_err(store_error)?;
        let rows = sqlx::query(ALL_VERSIONS)
            .bind(number.ok_or(StoreError::NotHosted)?)
            .fetch(&self.store.readers);
        let versions = rows.map(|row| stored_version(&row.map_err(store_error)?, 0));
        Ok(versions.boxed())
    }
}
