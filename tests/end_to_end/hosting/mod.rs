//! Subscriptions, quotas and expiry (part 08).

mod accounts;
mod addresses;
mod discovery;
mod expiry;
mod invite_links;
mod local;
mod machine;
mod migration;
mod price;
mod quota;
mod replicas;
mod retention;
mod space_subscriptions;
mod wallet;
mod wrong_clock;
