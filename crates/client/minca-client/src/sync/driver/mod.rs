//! Runs the syncs of the account and of its spaces, once or in a background task.
//!
//! Both run [`SpaceSync`](crate::sync::space::SpaceSync) for each space, and
//! [`AccountSync`](crate::sync::account::AccountSync) around it. They differ only in when they
//! stop, and in how they report.

mod account;
mod background;
mod board;
mod mirrors;
mod once;
mod rounds;
mod space;

pub(crate) use background::Background;
pub(crate) use board::Selection;
pub use board::SyncState;
pub(crate) use once::Syncer;
