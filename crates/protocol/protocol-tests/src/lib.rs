//! This crate has no code. It holds the integration tests of `minca-record` and `minca-sync`.
//!
//! The development profile optimises those two packages, and Cargo would optimise their tests too.
//! That triples the tests' compile time, and hardly shortens their run.
