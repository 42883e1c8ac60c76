//! State that all processes share: leases, control changes, clocks, rate limits and host
//! properties.

pub(crate) mod clock;
pub(crate) mod control;
pub(crate) mod coordination;
pub(crate) mod host;
pub(crate) mod outbox;
pub(crate) mod rate_limits;
mod totals;
