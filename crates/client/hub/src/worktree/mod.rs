//! The working tree: scanning it, checking out a version, and deciding what stays private (hub
//! §1.5, §1.6).
//!
//! Paths are UTF-8, relative to the root and separated by `/`. Everything that writes needs the
//! repository lock; [`Worktree::load_index`] and [`Worktree::scan`] only read.
//!
//! Known limits:
//! - If a checkout changes paths below a directory that a symlink has replaced, they become
//!   unmaterialized, and moving the directory back records it as new.
//! - A symlink that replaces a directory during a scan can expose names outside the tree, but no
//!   contents.
//! - Recording many changes at once syncs only the root's file system to disk, not those mounted
//!   below it.

// Each module depends only on those above it, and `tests/lint/imports` checks this list:
//
//   parallel    A parallel map
//   stat        Cached metadata
//   files       Calls on single files
//   reason      Why a path is not updated
//   names       Path helpers, and reserved names
//   markers     The names of office programs' markers
//   error       The errors
//   index       The tracked paths
//   aliases     Other names of a file
//   root        `Worktree`, and its state files
//   restrictions  The private modes that a checkout has set
//   probes      What the disk can store
//   directory   Access without following symlinks
//   occupant    What is on disk at a path
//   writers     The files that programs have open
//   usage       Whether a file is in use
//   changes     What a checkout changes, and who caused it
//   privacy     What stays on this device. Entry point: `Privacy`
//   scan        Finds and records local changes. Entry point: `Worktree::scan`
//   checkout    Writes a version. Entry point: `Worktree::checkout`
mod aliases;
mod changes;
mod checkout;
mod directory;
mod error;
mod files;
mod index;
mod markers;
mod names;
mod occupant;
mod parallel;
mod privacy;
mod probes;
mod reason;
mod restrictions;
mod root;
mod scan;
mod stat;
#[cfg(test)]
mod tests;
mod usage;
mod writers;

pub use self::changes::Authorship;
pub use self::checkout::{AccessChange, BlobSource, Checkout, LocalChanges, Omissions};
pub use self::error::{BoxError, Error};
pub(crate) use self::files::{open_if_equal, open_regular, read_link};
pub use self::index::{Index, Target};
pub use self::names::{IGNORE_FILE, STATE_DIRECTORY};
pub(crate) use self::names::{ancestors, fold_case, is_at_or_below, join, split};
pub(crate) use self::privacy::Privacy;
pub use self::privacy::{
    Flaw, GIT_CACHE_TIME, MAX_GIT_RULES, MAX_RULES, Relaxation, Rule, RuleName, has_rules,
    is_ignore_file, is_local_ignore_file, rule_for,
};
pub use self::reason::Reason;
pub use self::root::Worktree;
pub use self::scan::{
    BlockedPath, Change, ChangeKind, IgnoredPath, MassDeletion, RecordOutcome, Scan, ScannedPath,
    Scope, SkipReason, SkippedPath,
};
