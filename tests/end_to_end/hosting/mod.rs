//! Subscriptions, quotas and expiry (part 08).

pub mod accounts;
pub mod discovery;
pub mod expiry;
pub mod local;
pub mod quota;
pub mod replicas;
pub mod space_subscriptions;
pub mod wrong_clock;
