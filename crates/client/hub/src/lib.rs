//! End-to-end encrypted, versioned folder sync through a Minca host.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`worktree`] | The files: scan, ignore rules, index and checkout |
//! | [`space`] | The log: batches, packs and published labels in a Minca space |
//! | `repository` | Both together under one lock: record, checkout, sync and watch |
//! | [`commands`] | The command line and its output |

pub mod commands;
mod console;
pub mod file_time;
pub mod fs;
mod repository;
pub mod space;
pub mod worktree;
