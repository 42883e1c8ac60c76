//! The database that the settings name: SQLite in the data folder, or Postgres.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backon::{ExponentialBuilder, Retryable};
use store::postgres::{Migrated, migrate};
use store::{
    AuditTrail, HostingStore, OpenError, PoolMetrics, PostgresStore, RecoveryStore, SqliteReader,
    SqliteStore, Store, StoreMetrics, lock_folder,
};

use crate::config::{Config, StoreConfigError};
use crate::data_folder::{self, DataFolderError};

/// Why the database can't be used. Each says what to do.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// The data folder can't be used, or the database in it.
    #[error("{}: {source}", folder.display())]
    Folder {
        folder: PathBuf,
        #[source]
        source: OpenError,
    },
    /// The data folder failed its start-up checks.
    #[error(transparent)]
    DataFolder(#[from] DataFolderError),
    /// The settings name no database.
    #[error(transparent)]
    Settings(#[from] StoreConfigError),
    /// The Postgres database can't be used.
    #[error("{0}")]
    Postgres(#[from] store::postgres::OpenError),
    /// The Postgres database is not of this program's schema.
    #[error("{0}; run `holdfast migrate` to upgrade it")]
    Schema(store::postgres::OpenError),
    /// There is nothing to migrate.
    #[error(
        "nothing to migrate: neither `store.url` nor `store.url-file` is set, and SQLite is \
         migrated automatically at start-up"
    )]
    NoPostgres,
}

/// An open database, and the data folder with it.
pub struct Database {
    store: Arc<dyn Store>,
    /// The same.
    hosting: Arc<dyn HostingStore>,
    audit: Arc<dyn AuditTrail>,
    recovery: Arc<dyn RecoveryStore>,
    /// Whether other processes may write to it.
    is_shared: bool,
    /// Locked for as long as it is open. SQLite's store has the lock itself.
    folder: Option<File>,
}

impl Database {
    /// Opens the configured database. Creates and locks the data folder, unless the process is
    /// stateless.
    ///
    /// # Errors
    /// [`DatabaseError`].
    pub async fn open(config: &Config) -> Result<Database, DatabaseError> {
        Database::open_with_pool_metrics(config, None).await
    }

    pub(crate) async fn open_with_pool_metrics(
        config: &Config,
        metrics: Option<PoolMetrics>,
    ) -> Result<Database, DatabaseError> {
        data_folder::check(config)?;
        let in_folder = |source| in_folder(config, source);
        let Some(options) = config.postgres()? else {
            let store = SqliteStore::open(&config.data).await.map_err(in_folder)?;
            return Ok(Database::of(store, None, false));
        };
        let folder = (!config.is_stateless()).then(|| lock_folder(&config.data));
        let folder = folder.transpose().map_err(in_folder)?;
        let options = options.with_metrics(metrics);
        let store = PostgresStore::open(&options).await.map_err(with_remedy)?;
        Ok(Database::of(store, folder, true))
    }

    /// Opens the configured database without locking the data folder. SQLite gives a read-only
    /// snapshot.
    ///
    /// # Errors
    /// [`DatabaseError`].
    pub async fn open_beside(config: &Config) -> Result<Database, DatabaseError> {
        let Some(options) = config.postgres()? else {
            let reader = SqliteReader::open(&config.data).await;
            let reader = reader.map_err(|source| in_folder(config, source))?;
            return Ok(Database::of(reader.into_store(), None, false));
        };
        let store = PostgresStore::open(&options).await.map_err(with_remedy)?;
        Ok(Database::of(store, None, true))
    }

    /// Records every operation in `metrics`.
    pub(crate) fn with_metrics(self, metrics: &StoreMetrics) -> Database {
        Database {
            store: metrics.instrument::<dyn Store>(self.store),
            hosting: metrics.instrument::<dyn HostingStore>(self.hosting),
            audit: metrics.instrument::<dyn AuditTrail>(self.audit),
            recovery: metrics.instrument::<dyn RecoveryStore>(self.recovery),
            ..self
        }
    }

    fn of(
        store: impl Store + HostingStore + AuditTrail + RecoveryStore,
        folder: Option<File>,
        is_shared: bool,
    ) -> Database {
        let store = Arc::new(store);
        Database {
            hosting: Arc::clone(&store) as Arc<dyn HostingStore>,
            audit: Arc::clone(&store) as Arc<dyn AuditTrail>,
            recovery: Arc::clone(&store) as Arc<dyn RecoveryStore>,
            store,
            is_shared,
            folder,
        }
    }

    /// The database.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// The subscriptions in it.
    pub fn hosting(&self) -> &Arc<dyn HostingStore> {
        &self.hosting
    }

    /// Whether other processes may write to it.
    pub fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// The operator's calls.
    pub fn audit(&self) -> &Arc<dyn AuditTrail> {
        &self.audit
    }

    /// Rollback detection and recovery.
    pub fn recovery(&self) -> &Arc<dyn RecoveryStore> {
        &self.recovery
    }

    /// Whether a worker's registration is current. That of a killed worker lasts for one lease.
    pub(crate) async fn has_workers(&self) -> Result<bool, store::StoreError> {
        Ok(self.is_shared && !self.store.cluster_snapshot().await?.workers.is_empty())
    }

    /// Closes the database and unlocks the data folder.
    pub async fn close(self) {
        self.store.close().await;
        drop(self.folder);
    }
}

/// Brings the schema of the Postgres database that the settings name up to date. An empty
/// one is divided into `shards`, or [`store::postgres::DEFAULT_SHARDS`]; any other must have `shards` of
/// them, if that is said.
///
/// # Errors
/// [`DatabaseError`].
pub async fn bring_up_to_date(
    config: &Config,
    shards: Option<u32>,
) -> Result<Migrated, DatabaseError> {
    let options = config.postgres()?.ok_or(DatabaseError::NoPostgres)?;
    Ok(migrate(&options, shards).await?)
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
    let (started, mut reported) = (Instant::now(), String::new());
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

fn in_folder(config: &Config, source: OpenError) -> DatabaseError {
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
