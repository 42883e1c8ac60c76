//! A model test of access changes. It runs sequences of steps on in-memory clients that share a
//! space with two hosts, and checks that no reduction destroys work or lends a signature (decision
//! 0053).
//!
//! The checks compare what users see with a journal of what users did. They use neither the rescue
//! nor the preview of a reduction. Where a check depends on whether a version stands, it replays
//! the protocol's rules (03 §5).
//!
//! A sequence does not determine the keys. A failure that depends on the winner of a conflict can
//! need several runs.

mod checks;
mod journal;
mod runner;
mod snapshot;
mod steps;
mod tests;
mod world;
