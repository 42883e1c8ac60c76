//! All tests that read vectors, play subscribers or try properties.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test")]

mod attaching;
mod calls;
mod carry_spaces;
mod description;
mod documents;
mod own;
mod reading;
mod reasons;
mod room;
mod subscriptions;
mod vectors;
