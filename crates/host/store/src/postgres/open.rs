//! Opens the store: connects, and checks the durability settings and the schema.

use std::sync::Arc;

use futures::future::BoxFuture;
use sqlx::Connection;
use tokio::time::timeout;

use super::error::{NO_ANSWER, store_error};
use super::locks::{find_long_holders, is_lock_failure, with_holders};
use super::migrate::{check_schema, read_shards};
use super::notifications::Notifications;
use super::pool::Pool;
use super::settings::{check_encoding, check_settings};
use super::{PostgresBackend, PostgresOptions};
use crate::error::StoreError;
use crate::sql::Store;

/// The failure to open or migrate a Postgres database.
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
        /// The cause and the remedy. It omits the parameter's value, which may be secret.
        problem: String,
    },
    /// The server is unreachable, is starting, is out of connections or other resources, or is
    /// read-only.
    #[error("{0}")]
    NotReady(String),
    /// The server was reached, but TLS, the login or the session setup failed.
    #[error("{0}")]
    Rejected(String),
    /// A setting does not guarantee that acknowledged commits are durable.
    #[error(
        "the Postgres setting {setting} must be {expected}, but is {found}; change it for the \
         server, database or role"
    )]
    Setting {
        /// The parameter.
        setting: &'static str,
        /// The acceptable values.
        expected: &'static str,
        /// The actual value.
        found: String,
    },
    /// The database's encoding is not UTF-8, so it cannot store every name that the protocol
    /// allows. The value is the actual encoding.
    #[error(
        "the database's encoding is {0}, but must be UTF8; create another with `createdb --encoding UTF8 \
         --template template0`"
    )]
    Encoding(String),
    /// A pending migration is incompatible with the running release. The value says what is running.
    #[error(
        "this upgrade is incompatible with the running release and cannot be rolled back: stop all \
         holdfast processes, back up the database, then migrate again. Still running: {0}"
    )]
    InUse(String),
    /// A migration did not get a lock in time. The value names the holder.
    #[error(
        "{0} still holds a lock that the migration needs: let it finish or end it, then migrate again"
    )]
    Locked(String),
    /// The database was created with a different number of shards.
    #[error(
        "the database has {found} shards, but {requested} were requested; the shard count cannot be \
         changed after the first migration"
    )]
    Shards {
        /// The requested number of shards.
        requested: u32,
        /// The database's number of shards.
        found: u32,
    },
    /// A query failed, or the schema is incompatible.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl OpenError {
    /// Whether a retry may succeed without a change of configuration.
    pub fn is_transient(&self) -> bool {
        matches!(self, OpenError::NotReady(_))
    }
}

impl Store {
    /// Opens a database that has been migrated for this program.
    ///
    /// # Errors
    /// [`OpenError`]. It wraps [`StoreError::UnknownSchema`] if the schema is older than this
    /// program's, or newer and incompatible.
    pub fn open_postgres(options: &PostgresOptions) -> BoxFuture<'_, Result<Store, OpenError>> {
        Box::pin(async move {
            let mut connection = options.connector.connect(options.session()).await?;
            let checks = async {
                check_encoding(&mut connection).await?;
                check_settings(&mut connection).await?;
                match check_schema(&mut connection).await {
                    Err(error) if is_lock_failure(&error) => {
                        let holders = find_long_holders(&mut connection).await;
                        return Err(with_holders(error, holders.unwrap_or_default()).into());
                    }
                    checked => checked?,
                };
                let shards = read_shards(&mut connection).await?;
                connection.close().await.map_err(store_error)?;
                Ok::<u32, OpenError>(shards)
            };
            let result = timeout(options.operation_timeout(), checks).await;
            let shards = result.map_err(|_| OpenError::NotReady(NO_ANSWER.to_owned()))??;
            let pool = Arc::new(Pool::new(options));
            Ok(Store::new(PostgresBackend {
                notifications: Notifications::new(options, Arc::clone(&pool)),
                pool,
                operation_timeout: options.operation_timeout(),
                shards,
            }))
        })
    }
}
