//! Routes each socket to the worker that owns its space's shard.

mod directory;
mod router;
mod session;

pub use directory::{ConnectError, Directory, SingleWorker, WorkerRef};
pub(crate) use router::{Refusal, Router};
pub(crate) use session::Route;
