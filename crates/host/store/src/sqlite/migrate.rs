//! Migrates the schema. The record of applied migrations has the form that sqlx gives it on Postgres.

use std::sync::LazyLock;

use rusqlite::{Connection, OptionalExtension, Transaction, TransactionBehavior, params};
use sqlx::migrate::Migrator;

use super::OpenError;
use crate::error::{StoreError, StoreResult};
use crate::sql::schema;

pub(super) static MIGRATIONS: LazyLock<Migrator> =
    LazyLock::new(|| schema::migrator(schema::SQLITE));

const CREATE_RECORD: &str = "CREATE TABLE IF NOT EXISTS _sqlx_migrations (
    version BIGINT PRIMARY KEY,
    description TEXT NOT NULL,
    installed_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP,
    success BOOLEAN NOT NULL,
    checksum BLOB NOT NULL,
    execution_time BIGINT NOT NULL
)";

const RECORD: &str =
    "INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time)
    VALUES (?1, ?2, true, ?3, -1)";

/// Applies each missing migration in its own transaction.
pub(super) fn migrate(connection: &Connection) -> StoreResult<()> {
    check_schema(connection)?;
    connection.execute_batch(CREATE_RECORD)?;
    for migration in MIGRATIONS.iter() {
        let select = "SELECT checksum FROM _sqlx_migrations WHERE version = ?1";
        let applied =
            connection.query_one(select, [migration.version], |row| row.get::<_, Vec<u8>>(0));
        match applied.optional()? {
            Some(checksum) if checksum == *migration.checksum => {}
            Some(_) => return Err(schema::mismatch(migration.version)),
            None => {
                let transaction =
                    Transaction::new_unchecked(connection, TransactionBehavior::Immediate)?;
                transaction.execute_batch(migration.sql.as_str())?;
                let record = params![
                    migration.version,
                    migration.description,
                    &*migration.checksum
                ];
                transaction.execute(RECORD, record)?;
                transaction.commit()?;
            }
        }
    }
    Ok(())
}

/// Refuses a newer schema unless it is declared compatible with this program.
pub(super) fn check_schema(connection: &Connection) -> StoreResult<()> {
    let found = database_version(connection)?;
    let known = schema::latest(&MIGRATIONS);
    if found > known
        && !connection.query_one(schema::IS_COMPATIBLE, [known], |row| row.get::<_, bool>(0))?
    {
        return Err(StoreError::UnknownSchema { found, known });
    }
    Ok(())
}

/// Refuses an older schema, which only a store that writes can migrate.
pub(super) fn check_migrated(connection: &Connection) -> Result<(), OpenError> {
    let found = database_version(connection)?;
    let known = schema::latest(&MIGRATIONS);
    if found < known {
        return Err(OpenError::Unmigrated { found, known });
    }
    Ok(())
}

/// The last migration applied to the database, or 0.
fn database_version(connection: &Connection) -> StoreResult<i64> {
    let is_migrated =
        "SELECT count(*) FROM sqlite_schema WHERE type = 'table' AND name = '_sqlx_migrations'";
    if !connection.query_one(is_migrated, (), |row| row.get::<_, bool>(0))? {
        return Ok(0);
    }
    let latest = "SELECT coalesce(max(version), 0) FROM _sqlx_migrations";
    Ok(connection.query_one(latest, (), |row| row.get(0))?)
}
