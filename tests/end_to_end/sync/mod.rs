//! Admission and record sync between devices and one host.

pub mod admission;
pub mod confidentiality;
pub mod long_histories;
pub mod membership;
pub mod offline;
pub mod shallow;
pub mod slow_links;
pub mod version_limits;
