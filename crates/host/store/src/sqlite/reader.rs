//! [`SpaceReader`] on SQLite.

use std::io::ErrorKind;
use std::path::Path;

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use minca_record::content_id::ContentId;
use rows::StoredVersion;
use sqlx::SqlitePool;
use sqlx::sqlite::{SqliteConnectOptions, SqlitePoolOptions};

use super::disk::DiskState;
use super::error::store_error;
use super::open::{DATABASE_FILE, OpenError, ROWS_READ_AHEAD, check_schema};
use super::{BUSY_TIMEOUT, SqliteBackend, query};
use crate::error::{StoreError, StoreResult};
use crate::model::SpaceStatus;
use crate::reader::SpaceReader;
use crate::sql::Store;
use crate::sql::dialect::Sql;
use crate::sql::operations::backup::quarantine;
use crate::sql::operations::spaces::lifecycle;
use crate::sql::row::{FromRow, Row};
use crate::version_codec::decode_version;

/// Selects all versions of the space `?1` in commit order. A subquery sorts only the version
/// numbers, which come from an index, and the outer query then looks up each version. The subquery
/// has `LIMIT -1` (no limit), because SQLite would drop its `ORDER BY` if it had no `LIMIT` clause.
const ALL_VERSIONS: &str = "SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body, v.body_bytes
    FROM (
        SELECT no FROM versions INDEXED BY versions_by_item WHERE space = ?1
        ORDER BY no LIMIT -1
    ) AS ordered
    CROSS JOIN versions v ON v.no = ordered.no
    LEFT JOIN collections c ON c.space = v.space AND c.collection = v.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note";

/// A read-only view of a data folder. It takes no lock or lease, so a host may run or start on the
/// same folder.
///
/// All reads see the database as it was at the first read. Do not keep the reader open for long,
/// because the host cannot truncate its WAL in the meantime.
pub struct SqliteReader {
    /// A single connection, in a transaction that is never committed.
    pool: SqlitePool,
    disk: DiskState,
}

impl SqliteReader {
    /// Opens the database in `folder`.
    ///
    /// # Errors
    /// [`OpenError::Folder`] if there is no database; [`OpenError::Store`].
    pub async fn open(folder: &Path) -> Result<SqliteReader, OpenError> {
        let snapshot =
            SqlitePoolOptions::new()
                .max_connections(1)
                .after_connect(|connection, _| {
                    Box::pin(
                        async move { sqlx::query("BEGIN").execute(connection).await.map(drop) },
                    )
                });
        SqliteReader::connect(folder, snapshot).await
    }

    /// Opens the database in `folder` as a store on which every write fails, and every read sees the
    /// latest commit. It may stay open for long.
    ///
    /// # Errors
    /// Like [`SqliteReader::open`].
    pub async fn observe(folder: &Path) -> Result<Store, OpenError> {
        let reader = SqliteReader::connect(folder, SqlitePoolOptions::new()).await?;
        Ok(reader.into_store())
    }

    async fn connect(folder: &Path, pool: SqlitePoolOptions) -> Result<SqliteReader, OpenError> {
        let file = folder.join(DATABASE_FILE);
        match file.try_exists() {
            Ok(true) => {}
            Ok(false) => return Err(OpenError::Folder(ErrorKind::NotFound)),
            Err(error) => return Err(OpenError::Folder(error.kind())),
        }
        let options = SqliteConnectOptions::new()
            .filename(file)
            // Open read-only only if the WAL already exists. Otherwise a read-only connection would
            // create the WAL files and leave them behind.
            .read_only(folder.join(format!("{DATABASE_FILE}-wal")).exists())
            .pragma("temp_store", "MEMORY")
            .busy_timeout(BUSY_TIMEOUT)
            .row_buffer_size(ROWS_READ_AHEAD)
            .pragma("query_only", "1");
        let pool = pool
            .idle_timeout(None)
            .max_lifetime(None)
            .test_before_acquire(false)
            .connect_with(options)
            .await
            .map_err(store_error)?;
        check_schema(&pool).await?;
        let disk = DiskState::new(folder);
        Ok(SqliteReader { pool, disk })
    }

    /// Converts the reader into a store on which every write fails.
    pub fn into_store(self) -> Store {
        Store::new(SqliteBackend {
            writer: self.pool.clone(),
            unchecked_writer: self.pool.clone(),
            readers: self.pool,
            lock: None,
            disk: self.disk,
            expiry_step: std::time::Duration::from_millis(1),
            detector: Default::default(),
            notifier: Default::default(),
        })
    }
}

#[async_trait]
impl SpaceReader for SqliteReader {
    async fn space_status(&mut self, space: &ContentId) -> StoreResult<Option<SpaceStatus>> {
        let mut rows = query::fetch(&self.pool, lifecycle::STATUS.into(), &[space]).await?;
        rows.pop().map(SpaceStatus::from_row).transpose()
    }

    async fn all_versions<'a>(
        &'a mut self,
        space: &ContentId,
    ) -> StoreResult<BoxStream<'a, StoreResult<StoredVersion>>> {
        let sql = "SELECT space FROM spaces WHERE id = $1";
        let mut rows = query::fetch(&self.pool, sql.into(), &[space]).await?;
        let number: i64 = rows.pop().ok_or(StoreError::NotHosted)?.get(0)?;
        let rows = sqlx::query(ALL_VERSIONS).bind(number).fetch(&self.pool);
        let space = *space;
        let versions = rows.map(move |row| {
            Ok(decode_version(
                &space,
                &Row::Sqlite(row.map_err(store_error)?),
                0,
            ))
        });
        Ok(versions.boxed())
    }

    fn quarantined_versions<'a>(
        &'a mut self,
        space: &'a ContentId,
    ) -> BoxStream<'a, StoreResult<StoredVersion>> {
        let query = sqlx::query(Sql::from(quarantine::UNRESTORED).for_sqlite());
        let rows = query.bind(space.digest().as_slice()).fetch(&self.pool);
        let rows = rows.map(|row| row.map(Row::Sqlite).map_err(store_error));
        rows.map(|row| Ok(decode_version(space, &row?, 0))).boxed()
    }
}
