//! Routes each socket to the worker that owns its space's shard.

mod directory;
mod queue;
mod request;
mod router;
mod session;

pub use directory::{ConnectError, Directory, SingleWorker, WorkerRef};
pub(crate) use request::{Applicant, Caller, Refusal};
pub(crate) use router::Router;
pub(crate) use session::Route;
