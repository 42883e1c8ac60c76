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
mod explaining;
mod invitations;
mod limits;
mod long_histories;
mod model_cases;
mod properties;
mod random_histories;
mod readings;
mod relays;
mod replay_cases;
mod replay_properties;
mod short_links;
mod support;
