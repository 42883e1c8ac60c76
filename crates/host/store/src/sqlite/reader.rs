//! [`SpaceReader`] on SQLite.

use std::io::ErrorKind;
use std::path::Path;

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use minca_record::content_id::ContentId;
use rows::StoredVersion;
use rusqlite::OpenFlags;
use tokio::sync::mpsc;

use super::SqliteBackend;
use super::disk::DiskState;
use super::migrate::check_schema;
use super::open::{DATABASE_FILE, OpenError, READERS, connect};
use super::pool::Pool;
use super::query::Query;
use crate::error::{StoreError, StoreResult};
use crate::model::SpaceStatus;
use crate::reader::SpaceReader;
use crate::sql::Store;
use crate::sql::operations::backup::quarantine;
use crate::sql::operations::spaces::lifecycle;
use crate::sql::row::FromRow;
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

/// The versions that a stream reads ahead. They are few, because one can have 15 MiB.
const READ_AHEAD: usize = 16;

/// A read-only view of a data folder. It takes no lock or lease, so a host may run or start on the
/// same folder.
///
/// All reads see the database as it was at the first read. Do not keep the reader open for long,
/// because the host cannot truncate its WAL in the meantime.
pub struct SqliteReader {
    /// A single connection, in a transaction that is never committed.
    pool: Pool,
    disk: DiskState,
}

impl SqliteReader {
    /// Opens the database in `folder`.
    ///
    /// # Errors
    /// [`OpenError::Folder`] if there is no database; [`OpenError::Store`].
    pub async fn open(folder: &Path) -> Result<SqliteReader, OpenError> {
        SqliteReader::connect(folder, 1, "BEGIN").await
    }

    /// Opens the database in `folder` as a store on which every write fails, and every read sees the
    /// latest commit. It may stay open for long.
    ///
    /// # Errors
    /// Like [`SqliteReader::open`].
    pub async fn observe(folder: &Path) -> Result<Store, OpenError> {
        Ok(SqliteReader::connect(folder, READERS, "")
            .await?
            .into_store())
    }

    /// Each of the `connections` first runs `setup`.
    async fn connect(
        folder: &Path,
        connections: u32,
        setup: &'static str,
    ) -> Result<SqliteReader, OpenError> {
        let file = folder.join(DATABASE_FILE);
        match file.try_exists() {
            Ok(true) => {}
            Ok(false) => return Err(OpenError::Folder(ErrorKind::NotFound)),
            Err(error) => return Err(OpenError::Folder(error.kind())),
        }
        // Without a WAL, a read-only connection would create the WAL files and leave them behind.
        let access = if folder.join(format!("{DATABASE_FILE}-wal")).exists() {
            OpenFlags::SQLITE_OPEN_READ_ONLY
        } else {
            OpenFlags::SQLITE_OPEN_READ_WRITE
        };
        let pool = Pool::new(connections, move || {
            let connection = connect(&file, access, &[("query_only", "1")])?;
            connection.execute_batch(setup).map_err(StoreError::from)?;
            Ok(connection)
        });
        pool.call(check_schema).await?;
        let disk = DiskState::new(folder);
        Ok(SqliteReader { pool, disk })
    }

    /// Streams the versions of `space` that `query` selects.
    fn stream(
        &self,
        space: ContentId,
        query: Query<'static>,
    ) -> BoxStream<'_, StoreResult<StoredVersion>> {
        let (sender, mut receiver) = mpsc::channel(READ_AHEAD);
        let reading = self.pool.call(move |connection| {
            let send = |row| {
                sender
                    .blocking_send(decode_version(&space, &row, 0))
                    .is_ok()
            };
            query.stream(connection, send)
        });
        let versions = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
        let failure = stream::once(reading).filter_map(async |result| result.err().map(Err));
        stream::select(versions, failure).boxed()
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
        let mut found = self
            .pool
            .run(Query::new(lifecycle::STATUS, &[space]))
            .await?;
        found.rows.pop().map(SpaceStatus::from_row).transpose()
    }

    async fn all_versions<'a>(
        &'a mut self,
        space: &ContentId,
    ) -> StoreResult<BoxStream<'a, StoreResult<StoredVersion>>> {
        let mut found = self
            .pool
            .run(Query::new(super::read::SPACE, &[space]))
            .await?;
        let number: i64 = found.rows.pop().ok_or(StoreError::NotHosted)?.get(0)?;
        Ok(self.stream(*space, Query::new(ALL_VERSIONS, &[&number]).into_owned()))
    }

    fn quarantined_versions<'a>(
        &'a mut self,
        space: &'a ContentId,
    ) -> BoxStream<'a, StoreResult<StoredVersion>> {
        self.stream(
            *space,
            Query::new(quarantine::UNRESTORED, &[space]).into_owned(),
        )
    }
}
