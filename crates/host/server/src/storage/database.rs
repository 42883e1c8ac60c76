//! The database that the settings name: SQLite in the data folder, or Postgres.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backon::{ExponentialBuilder, Retryable};
use durable_fs::FileLock;
use futures::future::{BoxFuture, LocalBoxFuture};
use store::postgres::{MigrationOutcome, migrate_within};
use store::{OpenError, PoolMetrics, Store, StoreMetrics, lock_folder};

use super::data_folder::{self, DataFolderError};
use crate::config::{Config, StoreConfigError};

/// Why the database cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// The data folder, or the SQLite database in it, cannot be opened.
    #[error("{}: {source}", folder.display())]
    Folder {
        folder: PathBuf,
        #[source]
        source: OpenError,
    },
    /// The data folder failed its start-up checks.
    #[error(transparent)]
    DataFolder(#[from] DataFolderError),
    /// The database settings are invalid.
    #[error(transparent)]
    Settings(#[from] StoreConfigError),
    /// The Postgres database cannot be opened or migrated.
    #[error("{0}")]
    Postgres(#[from] store::postgres::OpenError),
    /// The Postgres schema is older than this release requires.
    #[error("{0}; run `holdfast migrate` to upgrade it")]
    Schema(store::postgres::OpenError),
    /// A migration was requested, but Postgres is not configured.
    #[error(
        "nothing to migrate: neither `store.url` nor `store.url-file` is set, and SQLite is \
         migrated automatically at start-up"
    )]
    NoPostgres,
}

/// An open database, together with the lock on the data folder.
pub struct Database {
    store: Arc<Store>,
    /// Whether other processes may write to the database.
    is_shared: bool,
    /// Held until the database is closed. `None` for SQLite, whose store owns the lock.
    folder_lock: Option<FileLock>,
}

impl Database {
    /// Opens the configured database. Creates and locks the data folder, unless the process is
    /// stateless.
    pub fn open(config: &Config) -> BoxFuture<'_, Result<Database, DatabaseError>> {
        Box::pin(async move { Database::open_with_pool_metrics(config, None).await })
    }

    pub(crate) async fn open_with_pool_metrics(
        config: &Config,
        metrics: Option<PoolMetrics>,
    ) -> Result<Database, DatabaseError> {
        data_folder::check(config)?;
        let to_error = |source| folder_error(config, source);
        let Some(options) = config.postgres()? else {
            let store = Store::open_sqlite_quiet(&config.data)
                .await
                .map_err(to_error)?;
            return Ok(Database::from_store(Arc::new(store), None, false));
        };
        let folder_lock = (!config.is_stateless()).then(|| lock_folder(&config.data));
        let folder_lock = folder_lock.transpose().map_err(to_error)?;
        let options = options.with_metrics(metrics);
        let store = Store::open_postgres(&options).await.map_err(with_remedy)?;
        Ok(Database::from_store(Arc::new(store), folder_lock, true))
    }

    /// Opens the configured database without locking the data folder. On SQLite, every
    /// write fails.
    pub fn open_unlocked(config: &Config) -> BoxFuture<'_, Result<Database, DatabaseError>> {
        Box::pin(async move {
            let Some(options) = config.postgres()? else {
                let store = Store::observe_sqlite(&config.data).await;
                let store = store.map_err(|source| folder_error(config, source))?;
                return Ok(Database::from_store(Arc::new(store), None, false));
            };
            let store = Store::open_postgres(&options).await.map_err(with_remedy)?;
            Ok(Database::from_store(Arc::new(store), None, true))
        })
    }

    /// Like [`Database::open_unlocked`], for a database that a running host is known to write to.
    pub async fn open_shared(config: &Config) -> Result<Database, DatabaseError> {
        Ok(Database {
            is_shared: true,
            ..Database::open_unlocked(config).await?
        })
    }

    /// Records every operation in `metrics`.
    pub(crate) fn with_metrics(self, metrics: &StoreMetrics) -> Database {
        let store = self.store.with_middleware(Arc::new(metrics.clone()));
        Database::from_store(store, self.folder_lock, self.is_shared)
    }

    fn from_store(store: Arc<Store>, folder_lock: Option<FileLock>, is_shared: bool) -> Database {
        Database {
            store,
            is_shared,
            folder_lock,
        }
    }

    /// The handle for all operations.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Whether other processes may write to the database.
    pub fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// [`Self::is_shared`], in the form that the bucket's checkpoints need.
    pub(crate) fn sharing(&self) -> backup::DatabaseSharing {
        if self.is_shared {
            backup::DatabaseSharing::Shared
        } else {
            backup::DatabaseSharing::Exclusive
        }
    }

    /// Whether any worker has an unexpired registration. A killed worker's registration expires
    /// after one lease TTL.
    pub async fn has_workers(&self) -> Result<bool, store::StoreError> {
        Ok(self.is_shared && !self.store.cluster_snapshot().await?.workers.is_empty())
    }

    /// Closes the database and unlocks the data folder.
    pub async fn close(self) {
        self.store.close().await;
        drop(self.folder_lock);
    }
}

/// Migrates the configured Postgres database to the current schema.
///
/// A new database gets `shards` shards, or [`store::postgres::DEFAULT_SHARDS`]. For an existing
/// database, `shards` must match its shard count if given. The migration keeps trying to get its
/// locks for `lock_wait`, and calls `report` with each process that it waits for.
pub fn migrate_schema<'a>(
    config: &'a Config,
    shards: Option<u32>,
    lock_wait: Duration,
    mut report: impl FnMut(&str) + 'a,
) -> LocalBoxFuture<'a, Result<MigrationOutcome, DatabaseError>> {
    Box::pin(async move {
        let options = config.postgres()?.ok_or(DatabaseError::NoPostgres)?;
        Ok(migrate_within(&options, shards, lock_wait, &mut report).await?)
    })
}

/// Retries `attempt` for up to `limit` while Postgres is unreachable, starting, full or read-only.
/// Calls `report` with the first cause and with each change of cause.
///
/// # Errors
/// Any other error at once, or the last one after `limit`.
pub async fn wait_for<T, F: Future<Output = Result<T, DatabaseError>>>(
    attempt: impl FnMut() -> F,
    limit: Duration,
    mut report: impl FnMut(&str),
) -> Result<T, DatabaseError> {
    let backoff = ExponentialBuilder::new()
        .with_min_delay(Duration::from_millis(100))
        .with_max_delay(Duration::from_secs(2))
        .without_max_times()
        .with_jitter();
    let started = Instant::now();
    let mut reported = String::new();
    attempt
        .retry(backoff)
        .when(|error| {
            matches!(error, DatabaseError::Postgres(error) if error.is_transient())
                && started.elapsed() < limit
        })
        .notify(|error, _| {
            let cause = error.to_string();
            if cause != reported {
                report(&cause);
                reported = cause;
            }
        })
        .await
}

fn folder_error(config: &Config, source: OpenError) -> DatabaseError {
    let folder = config.data.clone();
    DatabaseError::Folder { folder, source }
}

fn with_remedy(error: store::postgres::OpenError) -> DatabaseError {
    use store::StoreError::UnknownSchema;
    use store::postgres::OpenError::Store;
    match error {
        Store(UnknownSchema { found, known }) if found < known => DatabaseError::Schema(error),
        error => DatabaseError::Postgres(error),
    }
}
