//! Group commit and outage tracking on top of the store.

mod committer;
mod middleware;
mod monitor;

pub(crate) use committer::{Committer, failure_of};
pub(crate) use middleware::MonitorMiddleware;
pub(crate) use monitor::StoreMonitor;
