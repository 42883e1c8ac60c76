//! A store's errors, in words of ours: a database's own could carry a path, a login
//! or a value.

use crate::StoreError;

/// What is stored is not what this program writes.
pub(crate) fn corrupt(what: &str) -> StoreError {
    StoreError::Corrupt(what.to_owned())
}

/// The database can't now.
pub(crate) fn unavailable(what: &str) -> StoreError {
    StoreError::Unavailable(what.to_owned())
}

/// What a failure of the driver's, and not of the database, means.
pub(crate) fn of_driver(error: &sqlx::Error) -> StoreError {
    match error {
        sqlx::Error::PoolTimedOut => {
            unavailable("all connections are busy; check the disk's latency and load")
        }
        sqlx::Error::PoolClosed => unavailable("the store is closed"),
        sqlx::Error::Io(error) => unavailable(&format!(
            "I/O failed: {error}; check the disk and this process's limits"
        )),
        sqlx::Error::WorkerCrashed => {
            unavailable("a connection's thread crashed; restart the host if this persists")
        }
        sqlx::Error::Configuration(error) => {
            unavailable(&format!("a connection could not be set up: {error}"))
        }
        sqlx::Error::RowNotFound => corrupt("a required row is missing"),
        sqlx::Error::ColumnDecode { .. }
        | sqlx::Error::Decode(_)
        | sqlx::Error::ColumnNotFound(_) => {
            corrupt("a column is missing or has an unexpected type")
        }
        sqlx::Error::Encode(_) => corrupt("a value cannot be encoded for its column"),
        _ => unavailable(
            "the database driver failed unexpectedly; restart the host and report this as a bug",
        ),
    }
}
