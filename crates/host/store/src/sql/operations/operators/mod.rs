//! The operators' decisions and lookups, their console sessions and the audit log.

pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod decisions;
pub(crate) mod erasure;
mod erasure_lookup;
pub(crate) mod sales;
pub(crate) mod search;
pub(crate) mod sessions;
mod size;
pub(crate) mod support;
mod vacuum;
