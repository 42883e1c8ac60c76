//! Tests of the data folder, the state directory and mirrors.

mod accounts;
mod format;
mod hostile;
mod mirrors;
mod recovery;
mod rescue;
mod sharing;
