//! `holdfast load`: writes to a host at a steady rate, measures latency and reads everything back.
//!
//! The generator is open-loop: the schedule is fixed in advance, and latency counts from a
//! version's scheduled time. A stall therefore shows in every version that was due during it.

mod command;
pub mod dialer;
pub mod read_back;
pub mod report;
pub mod runner;
pub mod schedule;
pub mod signing;
pub mod stats;
pub mod writer;

pub use command::{LoadArgs, prepare, run};
