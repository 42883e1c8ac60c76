//! Opening a deployment's database: the connections, their settings, the schema.

use sqlx::postgres::PgRow;
use sqlx::{Connection, Executor, PgConnection, Row};

use tokio::time::timeout;

use super::error::{NO_ANSWER, connect_failed, failed};
use super::migrate::{check_schema, read_shards};
use super::notifications::Notifications;
use super::pool::Pool;
use super::{PostgresOptions, PostgresStore};
use crate::StoreError;

/// Why a deployment's Postgres could not be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The connection string is malformed.
    #[error(
        "the store URL is malformed: expected postgres://user:password@host:port/database?name=value \
         with special characters percent-encoded, or libpq's keyword=value pairs"
    )]
    Url,
    /// The file with the connection string cannot be read.
    #[error("cannot read `store.url-file`: {0}; check its path and permissions")]
    UrlFile(std::io::Error),
    /// A connection parameter is unknown, unsupported or invalid.
    #[error("Postgres connection parameter `{name}` {problem}")]
    Parameter {
        /// The parameter or environment variable.
        name: String,
        /// The cause and the remedy, without the value.
        problem: String,
    },
    /// The server is unreachable, starting, full or read-only.
    #[error("{0}")]
    NotReady(String),
    /// The server was reached, but TLS, the login or the session setup failed.
    #[error("{0}")]
    Rejected(String),
    /// Postgres runs with less than what is acknowledged rests on.
    #[error(
        "the Postgres setting {setting} must be {wanted}, but is {found}; change it for the \
         server, database or role"
    )]
    Setting {
        /// The parameter.
        setting: &'static str,
        /// The values that will do.
        wanted: &'static str,
        /// The value it has.
        found: String,
    },
    /// A pending migration is incompatible with the running release.
    #[error(
        "this upgrade is incompatible with the running release and cannot be rolled back: stop all holdfast processes, back up the database, then migrate again"
    )]
    InUse,
    /// The database was divided into another number of shards when it was first migrated.
    #[error(
        "the database has {found} shards, but {asked} were requested; the shard count cannot be \
         changed after the first migration"
    )]
    Shards {
        /// What was asked for.
        asked: u32,
        /// What it was divided into.
        found: u32,
    },
    /// The database can't be used.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl OpenError {
    /// Whether a retry may succeed without a change of configuration.
    pub fn is_transient(&self) -> bool {
        matches!(self, OpenError::NotReady(_))
    }
}

impl PostgresStore {
    /// Opens the store on a database that has been through this program's migrations.
    ///
    /// # Errors
    /// [`OpenError`]; [`StoreError::UnknownSchema`] within it where the schema is older
    /// than this program's, or newer and incompatible.
    pub async fn open(options: &PostgresOptions) -> Result<PostgresStore, OpenError> {
        let mut first = options.connector.connect(options.session()).await?;
        let looking = async {
            check_settings(&mut first).await?;
            check_schema(&mut first).await?;
            let shards = read_shards(&mut first).await?;
            first.close().await.map_err(failed)?;
            Ok::<u32, OpenError>(shards)
        };
        let looked = timeout(options.longest_step(), looking).await;
        let shards = looked.map_err(|_| OpenError::NotReady(NO_ANSWER.to_owned()))??;
        Ok(PostgresStore {
            pool: Pool::new(options).into(),
            notifications: Notifications::new(options).into(),
            longest_step: options.longest_step(),
            shards,
            maintenance: Default::default(),
            leader: None,
        })
    }
}

/// Reads back the settings that an acknowledged commit rests on, in one round trip. A
/// login or a database may have settings of its own, so each connection is asked.
pub(super) async fn check_settings(connection: &mut PgConnection) -> Result<(), OpenError> {
    let sql = "SELECT current_setting('synchronous_commit'), current_setting('fsync')";
    let row = connection
        .fetch_one(sqlx::raw_sql(sql))
        .await
        .map_err(connect_failed)?;
    check(
        &row,
        0,
        "synchronous_commit",
        "on or remote_apply",
        &["on", "remote_apply"],
    )?;
    check(&row, 1, "fsync", "on", &["on"])
}

fn check(
    row: &PgRow,
    column: usize,
    setting: &'static str,
    wanted: &'static str,
    will_do: &[&str],
) -> Result<(), OpenError> {
    let found: String = row.try_get(column).map_err(failed)?;
    if will_do.contains(&found.as_str()) {
        return Ok(());
    }
    Err(OpenError::Setting {
        setting,
        wanted,
        found,
    })
}
