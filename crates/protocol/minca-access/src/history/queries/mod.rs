//! The query methods of [`History`](super::History). Apart from admission, each query first
//! completes any pending replay work.

pub(super) mod admission;
pub(super) mod explain;
pub(super) mod judge;
pub(super) mod key_due;
pub(super) mod state;
pub(super) mod status;
#[cfg(feature = "case")]
mod step_bound;
pub(super) mod version;
