//! Fair sharing of CPU time and database connections between tenants.

mod cpu_pool;
mod fair_queue;
mod fair_semaphore;
mod locks;
mod payer_index;

pub(crate) use cpu_pool::{CpuPool, estimate_micros};
pub(crate) use fair_queue::Submitter;
pub(crate) use fair_semaphore::{FairSemaphore, Permit};
pub(crate) use locks::SpaceLocks;
pub(crate) use payer_index::{IndexEntry, PayerId, PayerIndex};
