//! The table `[store]`: the database.

use std::path::Path;

use store::postgres::{OpenError, PostgresOptions, RESERVED_CONNECTIONS};

use super::Config;
use crate::config::secret::SecretString;

/// Default of `store.connections` for a front-end.
pub(crate) const FRONT_CONNECTIONS: u32 = 8;

table! {
    /// The connection to Postgres. Without a URL, the host uses SQLite.
    #[derive(Eq)]
    StoreConfig in "store." {
        /// Postgres URL: postgres://user@host:port/database. It may contain a password only if set
        /// as HOLDFAST_STORE_URL [default: SQLite in the data folder]
        #[arg(value_name = "URL")]
        pub(crate) url: Option<SecretString>,

        /// File with the Postgres URL, which may contain a password. Replaces `store.url` [default:
        /// none]
        #[arg(value_name = "FILE")]
        pub(crate) url_file: Option<String>,

        /// Maximum connections to Postgres: 4 to 1000, three of them reserved for coordination. All
        /// processes together must stay below `max_connections`. The default for the role `front`
        /// is 8
        #[arg(
            value_name = "COUNT",
            default_value = "12",
            value_parser = units::count(RESERVED_CONNECTIONS + 1..=1_000)
        )]
        pub connections: u32,
    }
}

/// The database settings are invalid.
#[derive(Debug, thiserror::Error)]
pub enum StoreConfigError {
    /// The URL is given twice.
    #[error("`store.url` and `store.url-file` are both set: remove one of them")]
    Both,
    /// The URL is unreadable or malformed.
    #[error(transparent)]
    Url(#[from] OpenError),
}

impl Config {
    /// The Postgres connection options; `None` for SQLite.
    ///
    /// # Errors
    /// The URL is given twice, unreadable or malformed.
    pub fn postgres(&self) -> Result<Option<PostgresOptions>, StoreConfigError> {
        let connections = self.store.connections;
        let lease = self.lease_ttl;
        Ok(Some(match (&self.store.url, &self.store.url_file) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => return Err(StoreConfigError::Both),
            (Some(url), None) => PostgresOptions::new(url.expose(), connections, lease)?,
            (None, Some(file)) => PostgresOptions::from_file(Path::new(file), connections, lease)?,
        }))
    }
}
