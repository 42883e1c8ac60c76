//! Connection limits, rate limits, timeouts and the memory budget (04 §7).

pub(crate) mod address;
pub(crate) mod concurrency;
mod drain;
pub(crate) mod http;
pub(crate) mod kernel_buffers;
pub(crate) mod memory;
pub(crate) mod rate;
pub(crate) mod rate_timer;
pub(crate) mod sockets;
pub(crate) mod suspended;
