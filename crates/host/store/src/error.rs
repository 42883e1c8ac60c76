//! The store's errors. They never repeat a database's own message, because that message could
//! contain a path, a login or a value.

/// The result of a store operation.
pub type StoreResult<T> = Result<T, StoreError>;

/// A store operation in progress. It is boxed so that its code is generated once, in this crate,
/// and not in every crate that awaits it.
pub type StoreFuture<'a, T> = futures::future::BoxFuture<'a, StoreResult<T>>;

/// The failure of a store operation.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The lease's term is over. Nothing was written, and the former owner must stop.
    #[error("the shard's lease was taken over: its term is no longer current")]
    Fenced,
    /// The database has no row for the space.
    #[error("the space is not hosted here")]
    NotHosted,
    /// The space is being deleted and cannot be hosted again until that has finished.
    #[error("the space's earlier data is still being deleted: try again later")]
    Deleting,
    /// The database did not respond or cannot serve requests. Worth retrying.
    #[error("the database is unavailable: {0}")]
    Unavailable(String),
    /// This operation failed, for example in a deadlock, while others may succeed. Worth retrying.
    #[error("the database aborted an operation: {0}")]
    Aborted(String),
    /// The stored data is invalid. Retrying will not help.
    #[error("the database has invalid contents: {0}; check it with `holdfast verify`")]
    Corrupt(String),
    /// The schema is older than this program's, or newer and not declared compatible with it.
    #[error("the database schema is at version {found}, but this release uses version {known}{}", schema_remedy(*.found, *.known))]
    UnknownSchema {
        /// The last migration applied to the database.
        found: i64,
        /// The last migration of this program.
        known: i64,
    },
}

/// Part of the cause of a write that was refused for lack of room.
pub(crate) const ONLY_RESERVE_LEFT: &str = "only a reserve for reads and deletions is left";

impl StoreError {
    /// Whether a write was refused because only the disk's reserve is left. Nothing was written, and
    /// a batch that [only deletes](rows::Batch::only_deletes) can still be committed.
    pub fn is_out_of_room(&self) -> bool {
        matches!(self, StoreError::Unavailable(cause) if cause.contains(ONLY_RESERVE_LEFT))
    }
}

/// The reason why one batch of a group commit was rejected. The other batches are unaffected.
#[derive(Clone, Debug, thiserror::Error)]
pub enum BatchError {
    /// The space is not hosted.
    #[error("the space is not hosted here")]
    NotHosted,
    /// [`try_commit`](crate::Store::try_commit) could not lock the space's row, because another
    /// transaction has locked the row or the row does not exist.
    #[error("the space is locked by another transaction")]
    Busy,
    /// The batch contradicts the stored state. None of it was written.
    #[error("the batch conflicts with the stored state: {0}")]
    Conflict(String),
}

/// Returns the advice that ends the message of [`StoreError::UnknownSchema`]. It is empty unless
/// the database's schema version `found` is newer than this program's version `known`.
fn schema_remedy(found: i64, known: i64) -> &'static str {
    if found > known {
        "; they are incompatible: run a newer release, or restore an earlier backup"
    } else {
        ""
    }
}

pub(crate) fn corrupt(cause: &str) -> StoreError {
    StoreError::Corrupt(cause.to_owned())
}

pub(crate) fn unavailable(cause: &str) -> StoreError {
    StoreError::Unavailable(cause.to_owned())
}

pub(crate) fn bad_column() -> StoreError {
    corrupt("a column is missing or has an unexpected type")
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
        sqlx::Error::Configuration(error) => {
            unavailable(&format!("a connection could not be set up: {error}"))
        }
        sqlx::Error::RowNotFound => corrupt("a required row is missing"),
        sqlx::Error::ColumnDecode { .. }
        | sqlx::Error::Decode(_)
        | sqlx::Error::ColumnNotFound(_) => bad_column(),
        sqlx::Error::Encode(_) => corrupt("a value cannot be encoded for its column"),
        _ => unavailable(
            "the database driver failed unexpectedly; restart the host and report this as a bug",
        ),
    }
}
