//! Schema migration and the compatibility check.

mod waiting;

use std::cell::OnceCell;
use std::sync::LazyLock;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use sqlx::migrate::{Migrate, MigrateError, Migrator};
use sqlx::{AssertSqlSafe, Connection, Executor, PgConnection, Row};

use super::error::store_error;
use super::running::check_stopped;
use super::settings::check_encoding;
use super::{OpenError, PostgresOptions};
use crate::error::{StoreError, StoreResult, corrupt};
use crate::sql::schema;
use waiting::retry_while_locked;

pub use waiting::DEFAULT_LOCK_WAIT;

static MIGRATIONS: LazyLock<Migrator> = LazyLock::new(|| schema::migrator(schema::POSTGRES));

/// The default number of shards. It exceeds the expected number of workers, so that shards can be
/// spread evenly.
pub const DEFAULT_SHARDS: u32 = 64;

/// How long an incompatible migration waits for servers to show themselves. After an outage of the
/// database, their reports have expired, and they need up to two seconds to connect again.
const RECONNECT_TIME: Duration = Duration::from_secs(3);

/// Sets `backend_flush_after` for the database, so that Postgres backends, including autovacuum,
/// write back dirty pages early. Otherwise the next fsync flushes all those pages at once, which
/// stalls commits during large uploads. The statement does nothing if the operator has chosen a
/// value, if the role lacks the privilege, if the platform lacks the setting, or if a concurrent
/// migration is making the same change.
const EARLY_WRITEBACK: &str = "DO $$ BEGIN
    IF (SELECT source FROM pg_settings WHERE name = 'backend_flush_after') = 'default' THEN
        EXECUTE format('ALTER DATABASE %I SET backend_flush_after = %L', current_database(), '256kB');
    END IF;
EXCEPTION WHEN insufficient_privilege OR invalid_parameter_value OR unique_violation OR internal_error
    THEN NULL;
END $$";

/// The result of [`migrate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MigrationOutcome {
    /// The schema version before the run; 0 for an empty database.
    pub from: i64,
    /// The schema version after the run.
    pub to: i64,
    /// The number of shards.
    pub shards: u32,
}

/// Applies the missing migrations under an advisory lock, so concurrent runs are safe. A newer
/// schema is left unchanged. A new database gets `shards` shards, or [`DEFAULT_SHARDS`].
///
/// # Errors
/// [`OpenError::Shards`] if the database has a different number of shards;
/// [`OpenError::Encoding`]; [`OpenError::InUse`] if a migration would break a running process;
/// [`OpenError::Locked`] after [`DEFAULT_LOCK_WAIT`]; [`StoreError::UnknownSchema`] if its schema is
/// newer and incompatible; connection errors.
pub fn migrate(
    options: &PostgresOptions,
    shards: Option<u32>,
) -> LocalBoxFuture<'_, Result<MigrationOutcome, OpenError>> {
    Box::pin(async move { migrate_within(options, shards, DEFAULT_LOCK_WAIT, &mut |_| {}).await })
}

/// Like [`migrate`], but keeps trying to get its locks for `lock_wait`. Calls `report` with each
/// process that it waits for.
pub fn migrate_within<'a>(
    options: &'a PostgresOptions,
    shards: Option<u32>,
    lock_wait: Duration,
    report: &'a mut dyn FnMut(&str),
) -> LocalBoxFuture<'a, Result<MigrationOutcome, OpenError>> {
    Box::pin(apply(&MIGRATIONS, options, shards, lock_wait, report))
}

async fn apply(
    migrations: &Migrator,
    options: &PostgresOptions,
    shards: Option<u32>,
    lock_wait: Duration,
    report: &mut dyn FnMut(&str),
) -> Result<MigrationOutcome, OpenError> {
    // An attempt that fails may have applied some of the migrations.
    let first_version = OnceCell::new();
    let attempt = async |mut connection: PgConnection| {
        check_encoding(&mut connection).await?;

        // A concurrent run waits here, so that it does not count as a running process.
        connection.lock().await.map_err(migration_error)?;
        let version = database_version(&mut connection).await?;
        let from = *first_version.get_or_init(|| version);
        if version > 0 && has_breaking_migration(migrations, version) {
            run_alone(migrations, &mut connection).await?;
        } else {
            run(migrations, &mut connection).await?;
        }
        connection.unlock().await.map_err(migration_error)?;
        let to = check_schema(&mut connection).await?;

        sqlx::raw_sql(EARLY_WRITEBACK)
            .execute(&mut connection)
            .await
            .map_err(store_error)?;
        sqlx::query("INSERT INTO deployment (shards) VALUES ($1) ON CONFLICT DO NOTHING")
            .bind(i32::try_from(shards.unwrap_or(DEFAULT_SHARDS)).unwrap_or(i32::MAX))
            .execute(&mut connection)
            .await
            .map_err(store_error)?;
        super::sequences::advance(&mut connection).await?;
        let found = read_shards(&mut connection).await?;
        connection.close().await.map_err(store_error)?;

        match shards {
            Some(requested) if requested != found => Err(OpenError::Shards { requested, found }),
            _ => Ok(MigrationOutcome {
                from,
                to,
                shards: found,
            }),
        }
    };
    retry_while_locked(options, lock_wait, report, attempt).await
}

async fn run(migrations: &Migrator, connection: &mut PgConnection) -> StoreResult<()> {
    let migrated = schema::tolerant(migrations).run(connection).await;
    migrated.map_err(migration_error)
}

/// Runs the migrations if no other process uses the database, and lets none start meanwhile.
async fn run_alone(migrations: &Migrator, connection: &mut PgConnection) -> Result<(), OpenError> {
    // The first check takes no lock, so a refusal does not disturb a running cluster.
    check_stopped(connection).await?;

    // Every process reads this table when it starts, so from here on it waits for the new version.
    let begin = "BEGIN ISOLATION LEVEL READ COMMITTED; LOCK TABLE _sqlx_migrations";
    let mut transaction = connection.begin_with(begin).await.map_err(store_error)?;
    tokio::time::sleep(RECONNECT_TIME).await;
    check_stopped(&mut transaction).await?;

    run(migrations, &mut transaction).await?;
    Ok(transaction.commit().await.map_err(store_error)?)
}

/// Whether any migration after the schema version `from` breaks older releases of Holdfast. A
/// migration counts as breaking unless it inserts a row into `schema_compatibility`.
fn has_breaking_migration(migrations: &Migrator, from: i64) -> bool {
    let mut pending = migrations
        .iter()
        .filter(|migration| migration.version > from);
    pending.any(|migration| {
        !migration
            .sql
            .as_str()
            .contains("INSERT INTO schema_compatibility")
    })
}

/// Fails if an incompatible migration has run since this program checked the schema. `migrate` cannot
/// see a process that is cut off from the database, so each new connection checks this.
pub(super) async fn check_not_superseded(connection: &mut PgConnection) -> StoreResult<()> {
    let known = program_version();
    // The query is not prepared, because it runs outside a transaction, where a pooler may switch
    // to another session.
    let is_compatible = schema::IS_COMPATIBLE.replace("$1", &known.to_string());
    let sql = format!("{is_compatible}, (SELECT coalesce(max(version), 0) FROM _sqlx_migrations)");
    let row = connection.fetch_one(sqlx::raw_sql(AssertSqlSafe(sql)));
    let row = row.await.map_err(store_error)?;
    if row.try_get(0).map_err(store_error)? {
        return Ok(());
    }
    let found = row.try_get(1).map_err(store_error)?;
    Err(StoreError::UnknownSchema { found, known })
}

/// Returns the version of the database's schema. Fails if the schema is older than this program's.
/// Also fails if the schema is newer, unless it is declared compatible with this program.
pub(super) async fn check_schema(connection: &mut PgConnection) -> StoreResult<i64> {
    let found = database_version(&mut *connection).await?;
    let known = program_version();
    let is_compatible = sqlx::query_scalar::<_, bool>(schema::IS_COMPATIBLE).bind(known);
    if found < known
        || (found > known
            && !is_compatible
                .fetch_one(&mut *connection)
                .await
                .map_err(store_error)?)
    {
        return Err(StoreError::UnknownSchema { found, known });
    }
    let applied: Vec<(i64, bool, Vec<u8>)> =
        sqlx::query_as("SELECT version, success, checksum FROM _sqlx_migrations ORDER BY version")
            .fetch_all(connection)
            .await
            .map_err(store_error)?;
    for (version, success, checksum) in applied {
        if !success {
            return Err(migration_error(MigrateError::Dirty(version)));
        }
        let embedded = MIGRATIONS
            .iter()
            .find(|embedded| embedded.version == version);
        if version <= known && embedded.is_none_or(|local| *local.checksum != *checksum) {
            return Err(migration_error(MigrateError::VersionMismatch(version)));
        }
    }
    Ok(found)
}

pub(super) async fn read_shards(connection: &mut PgConnection) -> StoreResult<u32> {
    let shards: i32 = sqlx::query_scalar("SELECT shards FROM deployment")
        .fetch_one(connection)
        .await
        .map_err(store_error)?;
    u32::try_from(shards).map_err(|_| corrupt("the shard count is negative"))
}

fn program_version() -> i64 {
    schema::latest(&MIGRATIONS)
}

/// The last migration applied to the database.
async fn database_version(connection: &mut PgConnection) -> StoreResult<i64> {
    let migrated: bool = sqlx::query_scalar("SELECT to_regclass('_sqlx_migrations') IS NOT NULL")
        .fetch_one(&mut *connection)
        .await
        .map_err(store_error)?;
    if !migrated {
        return Ok(0);
    }
    sqlx::query_scalar("SELECT coalesce(max(version), 0) FROM _sqlx_migrations")
        .fetch_one(connection)
        .await
        .map_err(store_error)
}

fn migration_error(error: MigrateError) -> StoreError {
    schema::error(error, store_error)
}

#[cfg(test)]
mod tests;
