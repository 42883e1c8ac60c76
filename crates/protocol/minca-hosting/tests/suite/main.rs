//! Integration tests for the `hosting` crate: protocol vectors, examples and property tests.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test")]

mod calls;
mod carry_spaces;
mod description;
mod parsers;
mod vectors;
