//! Integration tests of `minca-access`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod access_sections;
mod boxes;
mod case_format;
mod event_properties;
mod events;
mod examples;
mod explain;
mod invitations;
mod key_changes;
mod limits;
mod long_histories;
mod model_cases;
mod random_histories;
mod relays;
mod replay_cases;
mod replay_example;
mod replay_properties;
mod scenarios;
mod short_links;
mod support;
