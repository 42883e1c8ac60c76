//! Integration tests of `engine`, in one binary to keep linking short.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test code"
)]

mod access;
mod attacks;
mod changing_access;
mod charging;
mod coming_and_going;
mod confirmation;
mod convergence;
mod disowned;
mod downloads;
mod fairness;
mod files;
mod files_served;
mod hellos;
mod initiating;
mod judged;
mod limits;
mod meeting;
mod memory;
mod presence;
mod reconciling;
mod shallow;
mod support;
mod taking_in;
mod terms;
mod upstream_wire;
mod vetting;
mod waiting;
