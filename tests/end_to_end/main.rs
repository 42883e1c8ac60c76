//! Devices and a whole host: what needs more than one crate.
#![allow(clippy::unwrap_used, clippy::expect_used, unreachable_pub)]

mod admin;
mod blind;
mod carried;
mod deleting;
mod explaining;
mod exporting;
mod far;
mod files;
mod files_attacked;
mod kills;
mod kit;
mod lapsing;
mod libpq;
mod loading;
mod local_hosting;
mod long_histories;
mod meeting;
mod members;
mod operator;
mod outages;
mod own_spaces;
mod postgres;
mod readiness;
mod refusing;
mod replicas;
mod restoring;
mod rollback;
mod room;
mod segments;
mod served;
mod shallow;
mod stores;
mod subscriptions;
mod verifying;
mod version_limits;
