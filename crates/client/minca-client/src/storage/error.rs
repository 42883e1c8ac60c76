//! Errors and warnings about the data folder, the state directory and mirrors.

use std::collections::HashSet;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use thiserror::Error;

use super::local_store::DatabaseError;
use crate::model::identity::randomness::RandomnessError;

/// Further warnings are dropped, because a hostile folder can cause any number of them.
const MAX_WARNINGS: usize = 100;

/// An error reading or writing persistent data.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StorageError {
    /// Reading or writing failed.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
    /// A file is malformed or cannot be decrypted.
    #[error("{path} is damaged: {remedy}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Instructions for the user.
        remedy: &'static str,
    },
    /// The space was removed from the data folder while its replica was open.
    #[error("the space {0} was removed from the data folder")]
    SpaceRemoved(ContentId),
    /// The device's database cannot be read or written.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// Generating a key, a nonce or a name failed.
    #[error(transparent)]
    Randomness(#[from] RandomnessError),
}

impl StorageError {
    /// Returns a function that adds `path` to an I/O error.
    pub(crate) fn at(path: &Path) -> impl FnOnce(io::Error) -> StorageError {
        move |error| StorageError::Io {
            path: path.to_owned(),
            error,
        }
    }
}

type Handler = dyn FnMut(&str) + Send;

/// Reports problems that do not fail an operation. Each distinct message is reported once.
#[derive(Clone, Default)]
pub(crate) struct Warnings(Option<Arc<Mutex<Box<Handler>>>>);

impl Warnings {
    pub(crate) fn new(handler: impl Fn(&str) + Send + 'static) -> Warnings {
        let mut reported = HashSet::new();
        let handler = move |message: &str| {
            if reported.len() < MAX_WARNINGS && reported.insert(message.to_owned()) {
                handler(message);
            }
        };
        Warnings(Some(Arc::new(Mutex::new(Box::new(handler)))))
    }

    pub(crate) fn report(&self, context: &str, error: &dyn fmt::Display) {
        if let Some(handler) = &self.0 {
            handler.lock()(&format!("{context}: {error}"));
        }
    }
}

impl fmt::Debug for Warnings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Warnings(..)")
    }
}
