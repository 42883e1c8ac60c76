//! The embedded migrations, and the range of schema versions that a program accepts
//! (`docs/contributing/development.md`).

use sqlx::SqlStr;
use sqlx::migrate::{MigrateError, Migration, MigrationType, Migrator};

use crate::error::{StoreError, corrupt, unavailable};

/// Selects whether a program whose last migration is `$1` can use this database. The result is true
/// if every later migration that was applied declares itself compatible with such a program.
pub(crate) const IS_COMPATIBLE: &str = "SELECT NOT EXISTS (
    SELECT 1 FROM _sqlx_migrations m LEFT JOIN schema_compatibility c ON c.version = m.version
    WHERE m.version > $1 AND coalesce(c.oldest_program, m.version) > $1)";

/// The files of one folder in `migrations/`, as version, description and SQL.
pub(crate) type MigrationFiles = &'static [(i64, &'static str, &'static str)];

// Defines `POSTGRES` and `SQLITE`, both `MigrationFiles`.
include!(concat!(env!("OUT_DIR"), "/migrations.rs"));

/// A migrator that applies each of `files` in its own transaction.
pub(crate) fn migrator(files: MigrationFiles) -> Migrator {
    let migrations = files.iter().map(|&(version, description, sql)| {
        let sql = SqlStr::from_static(sql);
        Migration::new(
            version,
            description.into(),
            MigrationType::Simple,
            sql,
            false,
        )
    });
    Migrator::with_migrations(migrations.collect())
}

/// Returns the version number of the last migration in `migrator`, or 0 if it has none.
pub(crate) fn latest(migrator: &Migrator) -> i64 {
    let versions = migrator.iter().map(|migration| migration.version);
    versions.max().unwrap_or(0)
}

/// Returns a copy of `migrator` that does not fail if the database has migrations that `migrator`
/// lacks. A later release may have applied such migrations.
pub(crate) fn tolerant(migrator: &Migrator) -> Migrator {
    let mut copy = Migrator::with_migrations(migrator.iter().cloned().collect());
    copy.set_ignore_missing(true);
    copy
}

/// The error for an applied migration whose checksum differs from this program's.
pub(crate) fn mismatch(version: i64) -> StoreError {
    corrupt(&format!(
        "migration {version} was applied by an incompatible build (use that build, or restore into an empty database)"
    ))
}

/// Translates a migration error. `failed` translates the database's own errors.
pub(crate) fn error(error: MigrateError, failed: fn(sqlx::Error) -> StoreError) -> StoreError {
    match error {
        MigrateError::Execute(error) | MigrateError::ExecuteMigration(error, _) => failed(error),
        MigrateError::VersionMismatch(version) => mismatch(version),
        MigrateError::Dirty(version) => {
            corrupt(&format!("migration {version} was only partially applied"))
        }
        other => unavailable(&format!("the migrations could not be run: {other}")),
    }
}

#[cfg(test)]
mod tests {
    use minca_record::hash::sha256;
    use minca_record::hex;

    use super::*;

    /// The output of `sha256sum` for each migration.
    const RELEASED: &str = include_str!("../../../../../migrations/released.sha256");

    /// A database refuses a program whose copy of an applied migration differs in any byte.
    #[test]
    fn every_migration_is_frozen_and_unchanged() {
        let folders = [("postgres", POSTGRES), ("sqlite", SQLITE)];
        let lines = folders.iter().flat_map(|(folder, files)| {
            files.iter().map(move |(version, description, sql)| {
                let digest = sha256(sql.as_bytes());
                let name = description.replace(' ', "_");
                format!("{}  {folder}/{version:04}_{name}.sql", hex::encode(&digest))
            })
        });
        let lines: Vec<_> = lines.collect();
        for released in RELEASED.lines() {
            let is_kept = lines.iter().any(|line| line == released);
            assert!(is_kept, "add a migration instead of changing {released}");
        }
        for line in lines {
            let is_frozen = RELEASED.lines().any(|released| released == line);
            assert!(is_frozen, "add `{line}` to migrations/released.sha256");
        }
    }

    #[test]
    fn both_databases_have_the_same_consecutive_versions() {
        for files in [POSTGRES, SQLITE] {
            assert!(
                files
                    .iter()
                    .map(|file| file.0)
                    .eq(1..=POSTGRES.len() as i64)
            );
        }
    }
}
