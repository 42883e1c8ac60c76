//! Outage tracking and conversions on top of the store.

mod convert;
mod middleware;
mod monitor;

pub(crate) use convert::{parse_constitution, to_store_failure};
pub(crate) use middleware::MonitorMiddleware;
pub(crate) use monitor::StoreMonitor;
