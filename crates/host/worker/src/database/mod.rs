//! Outage tracking, grouped reads and conversions on top of the store.

mod convert;
mod grouped;
mod middleware;
mod monitor;

pub(crate) use convert::{parse_constitution, to_store_failure};
pub(crate) use grouped::{GroupedReader, MAX_SPLITS, ReadReply, read_group};
pub(crate) use middleware::MonitorMiddleware;
pub(crate) use monitor::StoreMonitor;
