//! Rate limits and fair queueing for the peers of one space.
//!
//! Invariants:
//!
//! - Budgets and shares belong to a [`Principal`](crate::Principal), not to a connection, so
//!   opening more connections or reconnecting gains nothing.
//! - Work is charged after it is done, and may overdraw a budget. Limits therefore delay a peer's
//!   next message and never drop one.
//! - Access changes and deletes pass an exhausted CPU budget, at a bounded rate. A removal must not
//!   be stuck behind the cost of earlier work.
//! - Every table is bounded, however many principals and addresses appear.

mod cpu;
mod requests;
mod scheduler;

pub(crate) use cpu::CpuLimiter;
pub(crate) use requests::RequestLimiter;
pub use scheduler::PeerScheduler;

use crate::event::Millis;

/// Metric label of the CPU limit.
pub(crate) const CPU_LIMIT: &str = "cpu";
/// Metric label of the per-peer request limits.
pub(crate) const REQUEST_LIMIT: &str = "request_rate";

/// The limit that delays a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Throttled {
    /// The CPU budget. An access change or delete may pass at the given time even without budget.
    Cpu(Option<Millis>),
    /// A request rate, until the given time.
    Requests(Millis),
}

impl Throttled {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Throttled::Cpu(_) => CPU_LIMIT,
            Throttled::Requests(_) => REQUEST_LIMIT,
        }
    }

    pub(crate) fn retry_at(self) -> Option<Millis> {
        match self {
            Throttled::Cpu(at) => at,
            Throttled::Requests(at) => Some(at),
        }
    }
}
