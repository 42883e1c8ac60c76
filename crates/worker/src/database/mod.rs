//! Group commit and outage tracking on top of the store.

mod committer;
mod middleware;
mod monitor;

pub(crate) use committer::{Committer, to_store_failure};
pub(crate) use middleware::MonitorMiddleware;
pub(crate) use monitor::StoreMonitor;
