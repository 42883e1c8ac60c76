//! Failures of the device's database.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusqlite::ErrorCode;
use thiserror::Error;

/// An error reading or writing the device's database. The space must then be opened again.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum DatabaseError {
    /// Reading or writing failed. A full disk has the kind [`io::ErrorKind::StorageFull`].
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        error: Arc<io::Error>,
    },
    /// The database is damaged. The library rebuilds it when the account is next opened.
    #[error("{0} is damaged: start the program again, which rebuilds it")]
    Damaged(PathBuf),
    /// A later release has changed the database's format.
    #[error("{0} was written by a later release: upgrade this program")]
    LaterFormat(PathBuf),
    /// The store was closed.
    #[error("the space was closed: open it again")]
    Closed,
}

impl DatabaseError {
    pub(super) fn from_io(path: &Path, error: io::Error) -> DatabaseError {
        DatabaseError::Io {
            path: path.to_owned(),
            error: Arc::new(error),
        }
    }

    pub(super) fn from_sqlite(path: &Path, error: rusqlite::Error) -> DatabaseError {
        let is_bad_value = matches!(
            error,
            rusqlite::Error::FromSqlConversionFailure(..) | rusqlite::Error::InvalidColumnType(..)
        );
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => {
                DatabaseError::Damaged(path.to_owned())
            }
            Some(ErrorCode::DiskFull) => {
                DatabaseError::from_io(path, rustix::io::Errno::NOSPC.into())
            }
            _ if is_bad_value => DatabaseError::Damaged(path.to_owned()),
            _ => {
                let remedy = "if the disk is writable and this persists, rename the directory `database` to \
                              `database.damaged`, and the next start rebuilds it";
                DatabaseError::from_io(path, io::Error::other(format!("{error}: {remedy}")))
            }
        }
    }
}
