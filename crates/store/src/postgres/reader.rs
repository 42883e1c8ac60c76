//! Reading a deployment's database beside its hosts.

use async_trait::async_trait;
use engine::rows::StoredVersion;
use futures::StreamExt;
use futures::stream::BoxStream;
use minca_record::content_id::ContentId;
use sqlx::{PgConnection, Row};
use tokio::time::timeout;

use super::error::{NO_ANSWER, store_error};
use super::migrate::check_schema;
use super::read::stored_version;
use super::spaces::carried_space;
use super::{OpenError, PostgresOptions};
use crate::failure::unavailable;
use crate::{SpaceReader, SpaceStatus, StoreError};

/// A deployment's entries, to be read only, over one connection.
pub struct PostgresReader {
    connection: PgConnection,
}

impl PostgresReader {
    /// Connects to a database of this program's schema.
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn open(options: &PostgresOptions) -> Result<PostgresReader, OpenError> {
        let mut session = options.session();
        session.writable = false;
        // A statement that streams a whole space runs as long as its consumer.
        session.settings.push(("statement_timeout", "0".to_owned()));
        let mut connection = options.connector.connect(session).await?;
        let checked = timeout(options.operation_timeout(), check_schema(&mut connection)).await;
        checked.map_err(|_| unavailable(NO_ANSWER))??;
        Ok(PostgresReader { connection })
    }
}

const HELD: &str = "SELECT s.id, c.bytes, s.read_key, s.revision, s.bytes, s.versions,
        s.file_bytes, s.by_operator, s.to_restore IS NOT NULL
    FROM spaces s JOIN constitutions c USING (space) WHERE s.id = $1 AND s.carried";

/// One statement, so that all of it is of one moment; by the space's number, so that the key
/// gives the order and nothing is sorted.
const ALL_VERSIONS: &str = "SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body
    FROM versions v
    JOIN collections c ON c.space = v.space AND c.collection = v.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    WHERE v.space = $1 ORDER BY v.no";

#[async_trait]
impl SpaceReader for PostgresReader {
    async fn space_status(&mut self, space: &ContentId) -> Result<Option<SpaceStatus>, StoreError> {
        let row = sqlx::query(HELD)
            .bind(space.digest().as_slice())
            .fetch_optional(&mut self.connection)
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
        let number: Option<i64> = sqlx::query_scalar("SELECT space FROM spaces WHERE id = $1")
            .bind(space.digest().as_slice())
            .fetch_optional(&mut self.connection)
            .await
            .map_err(store_error)?;
        let rows = sqlx::query(ALL_VERSIONS)
            .bind(number.ok_or(StoreError::NotHosted)?)
            .fetch(&mut self.connection);
        let versions = rows.map(|row| stored_version(&row.map_err(store_error)?, 0));
        Ok(versions.boxed())
    }
}
