//! Where entries are kept: the table `[store]`.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use store::postgres::{OpenError, PostgresOptions};

use super::hidden::Hidden;
use super::settings::Config;

/// Default of `store.connections` for a front-end.
pub(super) const FRONT_CONNECTIONS: u32 = 8;

/// Where entries are kept, if not in the data folder.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct StoreConfig {
    /// Address of the Postgres database to keep entries in:
    /// postgres://user@host:port/database. A password in it is taken from the
    /// environment only [default: none, so SQLite in the data folder]
    #[arg(
        id = "store.url",
        long = "store-url",
        value_name = "URL",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) url: Hidden,

    /// File that holds that address, with its password, instead of `store.url`
    /// [default: none]
    #[arg(
        id = "store.url-file",
        long = "store-url-file",
        value_name = "FILE",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) url_file: String,

    /// Maximum connections to Postgres: 4 to 1000, three of them reserved for coordination. All
    /// processes together must stay below `max_connections`. The default for the role `front` is 8
    #[arg(
        id = "store.connections",
        long = "store-connections",
        value_name = "CONNECTIONS",
        default_value_t = 12
    )]
    pub connections: u32,
}

/// Why the settings name no database.
#[derive(Debug, thiserror::Error)]
pub enum StoreConfigError {
    /// Two settings say where it is.
    #[error("`store.url` and `store.url-file` are both set: expected one of them")]
    Both,
    /// The address is none.
    #[error(transparent)]
    Url(#[from] OpenError),
}

impl Config {
    /// How to reach the Postgres database; `None` where entries are in the data folder.
    ///
    /// # Errors
    /// [`StoreConfigError`].
    pub fn postgres(&self) -> Result<Option<PostgresOptions>, StoreConfigError> {
        let (url, file) = (&self.store.url, self.store.url_file.as_str());
        let connections = self.store.connections;
        let lease = Duration::from_secs(self.lease_seconds.into());
        Ok(Some(match (url.is_empty(), file.is_empty()) {
            (true, true) => return Ok(None),
            (false, false) => return Err(StoreConfigError::Both),
            (false, true) => PostgresOptions::new(url.reveal(), connections, lease)?,
            (true, false) => PostgresOptions::from_file(Path::new(file), connections, lease)?,
        }))
    }
}
