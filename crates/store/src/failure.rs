//! Error constructors. They use fixed messages, because a database's own could contain a path, a
//! login or a value.

use crate::StoreError;

pub(crate) fn corrupt(cause: &str) -> StoreError {
    StoreError::Corrupt(cause.to_owned())
}

pub(crate) fn unavailable(cause: &str) -> StoreError {
    StoreError::Unavailable(cause.to_owned())
}

/// Translates an error that comes from the driver rather than the database.
pub(crate) fn driver_error(error: &sqlx::Error) -> StoreError {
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
