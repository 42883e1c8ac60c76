//! Errors of the working tree.

use std::io;

use crate::fs::StateError;
use crate::text::list_some;

/// An error from a caller's callback.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A failure to scan the working tree, record its changes or check out a version. Paths in the
/// messages have their special characters escaped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A state file could not be read or written.
    #[error(transparent)]
    State(#[from] StateError),
    /// The index is missing or invalid, or the marker of an interrupted checkout is invalid.
    #[error(
        "the index is missing or damaged; run `hub checkout` to rebuild it, which overwrites no file"
    )]
    DamagedIndex,
    /// The file with the ignore rules that stay in force on this device is invalid.
    #[error(
        ".hub/ignore-rules is damaged. Check that .hubignore covers every file that must stay on this device, and run `hub unignore --all`"
    )]
    DamagedIgnoreRules,
    /// The operating system reported an error.
    #[error("cannot access {path:?}")]
    Io {
        /// The path in the working tree.
        path: String,
        /// The cause.
        source: io::Error,
    },
    /// A checkout would lose unrecorded changes at these paths.
    #[error(
        "unrecorded changes to {} would be overwritten or removed; record them or, while pinned, move the files aside. `hub checkout --force` discards edits to tracked files",
        list(.0)
    )]
    UnrecordedChanges(Vec<String>),
    /// These local paths cannot be recorded. For each of them, the repository already has several
    /// paths that differ from it only in case, and this case-insensitive file system cannot hold
    /// those. See [`BlockedPath`](crate::worktree::BlockedPath).
    #[error("unmaterialized paths collide with {}; rename or remove the local files", list(.0))]
    Blocked(Vec<String>),
    /// A checkout was interrupted, so the working tree may mix files of the old and the new
    /// version.
    #[error("a checkout was interrupted; run `hub checkout` to finish it")]
    CheckoutInterrupted,
    /// A file could not be copied to `.hub/set-aside`, so it was not removed or replaced either.
    #[error("cannot keep a copy of {path:?} in .hub/set-aside")]
    SetAside {
        /// The file.
        path: String,
        /// The cause.
        source: io::Error,
    },
    /// The callback that stores a file's content during `Scan::record` failed.
    #[error("cannot store {path:?}")]
    Store {
        /// The file being recorded.
        path: String,
        /// The cause.
        source: BoxError,
    },
    /// The draft, which collects the changes being recorded, rejected the operation for one path.
    #[error(
        "cannot record {path:?}, because the index does not match its version; remove .hub/index and run `hub checkout`"
    )]
    Draft {
        /// The changed path.
        path: String,
        /// The cause.
        source: hub_core::DraftError,
    },
}

impl Error {
    pub(super) fn io<E: Into<io::Error>>(path: &str) -> impl FnOnce(E) -> Self {
        move |source| Self::Io {
            path: path.to_owned(),
            source: source.into(),
        }
    }
}

fn list(paths: &[String]) -> String {
    const SHOWN: usize = 20;
    let quoted: Vec<_> = paths.iter().map(|path| format!("{path:?}")).collect();
    list_some(&quoted, SHOWN)
}
