//! End-to-end encrypted, versioned folder sync through a Minca host.

// Each module depends only on those above it, and `tests/lint/imports` checks this list:
//
//   text        Lists, quoted paths and short ids for messages
//   fs          The state files in `.hub`
//   file_time   The modification times of files
//   disks       Free space, and the advice for a full disk
//   worktree    The files: index, privacy, scan and checkout
//   space       The log: batches, packs and published labels in a Minca space
//   repository  The files and the log under one lock: trees, record, checkout, labels and caches
//   console     Terminal output: results, notices and errors
//   merge       Merges concurrent edits in a repository
//   sync        Exchanges records and contents with hosts and mirrors
//   restore     Brings back deleted files and earlier contents
//   prune       Continues a folder in a new space, without its history
//   watch       Syncs continuously
//   commands    The command line and its output
pub mod commands;
mod console;
mod disks;
pub mod file_time;
pub mod fs;
mod merge;
mod prune;
mod repository;
mod restore;
pub mod space;
mod sync;
mod text;
mod watch;
pub mod worktree;
