//! [`SpaceReader`] on Postgres.

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use minca_record::content_id::ContentId;
use rows::StoredVersion;
use sqlx::PgConnection;
use tokio::time::timeout;

use super::error::{NO_ANSWER, store_error};
use super::migrate::check_schema;
use super::{OpenError, PostgresOptions, query};
use crate::error::{StoreError, StoreResult, unavailable};
use crate::model::SpaceStatus;
use crate::reader::SpaceReader;
use crate::sql::dialect::Sql;
use crate::sql::operations::backup::quarantine;
use crate::sql::operations::spaces::lifecycle;
use crate::sql::row::{FromRow, Row};
use crate::version_codec::decode_version;

/// Selects all versions of a space in commit order, from one snapshot. `$1` is the space's number
/// rather than its id, so that the primary key provides the order and nothing is sorted.
const ALL_VERSIONS: &str = "SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body, v.body_bytes
    FROM versions v
    LEFT JOIN collections c ON c.space = v.space AND c.collection = v.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    WHERE v.space = $1 ORDER BY v.no";

/// One read-only connection to a database that hosts may be using.
pub struct PostgresReader {
    connection: PgConnection,
}

impl PostgresReader {
    /// Connects and checks the schema.
    pub async fn open(options: &PostgresOptions) -> Result<PostgresReader, OpenError> {
        let mut session = options.session();
        session.writable = false;
        // Disable the statement timeout, because streaming a whole space takes as long as the
        // consumer needs.
        session.settings.push(("statement_timeout", "0".to_owned()));
        let mut connection = options.connector.connect(session).await?;
        let checked = timeout(options.operation_timeout(), check_schema(&mut connection)).await;
        checked.map_err(|_| unavailable(NO_ANSWER))??;
        Ok(PostgresReader { connection })
    }
}

#[async_trait]
impl SpaceReader for PostgresReader {
    async fn space_status(&mut self, space: &ContentId) -> StoreResult<Option<SpaceStatus>> {
        let mut rows =
            query::fetch(&mut self.connection, lifecycle::STATUS.into(), &[space]).await?;
        rows.pop().map(SpaceStatus::from_row).transpose()
    }

    async fn all_versions<'a>(
        &'a mut self,
        space: &ContentId,
    ) -> StoreResult<BoxStream<'a, StoreResult<StoredVersion>>> {
        let sql = "SELECT space FROM spaces WHERE id = $1";
        let mut rows = query::fetch(&mut self.connection, sql.into(), &[space]).await?;
        let number: i64 = rows.pop().ok_or(StoreError::NotHosted)?.get(0)?;
        let rows = sqlx::query(ALL_VERSIONS)
            .bind(number)
            .fetch(&mut self.connection);
        let space = *space;
        let versions = rows.map(move |row| {
            Ok(decode_version(
                &space,
                &Row::Postgres(row.map_err(store_error)?),
                0,
            ))
        });
        Ok(versions.boxed())
    }

    fn quarantined_versions<'a>(
        &'a mut self,
        space: &'a ContentId,
    ) -> BoxStream<'a, StoreResult<StoredVersion>> {
        let query = sqlx::query(Sql::from(quarantine::UNRESTORED).for_postgres());
        let rows = query
            .bind(space.digest().as_slice())
            .fetch(&mut self.connection);
        let rows = rows.map(|row| row.map(Row::Postgres).map_err(store_error));
        rows.map(|row| Ok(decode_version(space, &row?, 0))).boxed()
    }
}
