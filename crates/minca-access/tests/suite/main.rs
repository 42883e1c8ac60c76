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
mod earlier;
mod events;
mod examples;
mod explain;
mod invitations;
mod limits;
mod long_histories;
mod model_cases;
mod properties;
mod random_histories;
mod relays;
mod replay_cases;
mod replay_properties;
mod scenarios;
mod short_links;
mod support;
