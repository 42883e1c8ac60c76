//! A review brings one key up to date with its customer's money, its usage and the policy (08 §8.3,
//! §11.2, §17).
//!
//! [`review`] is a pure function from facts to a [`Plan`]. Its caller applies the plan's writes in
//! order, and then does what [`Next`] says. A review deletes nothing, so any process may run one.

// Each module depends only on those above it, and `tests/lint/imports` checks this list:
//
//   plan     What a review asks of its caller
//   outlook  Everything that ends a service, and when
//   steps    The review itself
mod outlook;
mod plan;
mod steps;

pub use self::plan::{Evidence, MAX_ROUNDS, Next, Plan, Reviewed};
pub use self::steps::review;
