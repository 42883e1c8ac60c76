//! Tests of the data folder, the state directory and mirrors.

mod accounts;
mod caches;
mod file_cache;
mod format;
mod hostile;
mod key_sharing;
mod mirrors;
mod recovery;
mod rescue;
mod scale;
mod sharing;
