//! Fair sharing of CPU time and database connections between tenants.

mod address_limiter;
mod cpu_pool;
mod fair_queue;
mod fair_semaphore;

pub(crate) use address_limiter::AddressLimiter;
pub(crate) use cpu_pool::{CpuPool, estimate_micros};
pub(crate) use fair_queue::Submitter;
pub(crate) use fair_semaphore::FairSemaphore;
