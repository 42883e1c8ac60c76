//! Connects one replica to its hosts, and explains their refusals.

mod concurrent;
mod refusals;
mod session;
mod transfers;
mod upload_total;
mod visit;
mod wake;
mod warnings;

pub(crate) use concurrent::{LinkFailures, run_concurrently, run_with_retries};
pub(crate) use refusals::{RestoreWait, explain_refusal, is_relay_restoring, restore_state};
pub(crate) use session::HOSTING_TIMEOUT;
pub use session::{Disconnection, Session, SessionEvent};
pub(crate) use transfers::{
    DEFAULT_TIMEOUT, ROOM_CHECK_DELAY, Transfers, UploadProgress, close_with, fetch_access_history,
};
pub(crate) use visit::{DuringRestore, PassAge, Step, Visit, timed_out};
pub(crate) use warnings::{HostWarnings, offline_error};
