//! The commands that act as a device, which the `holdfast` and `hub` binaries mount.
//!
//! - [`member`]: `holdfast member` and `hub member`, a command-line client.
//! - [`demo`]: the two simulated devices of `holdfast try`.
//! - [`load`]: `holdfast load`, the load generator.
//!
//! The tests of `member` and `demo` are in `minca-client`, whose fixtures they share.

pub mod demo;
pub mod load;
pub mod member;

/// What the tests in `tests/suite/units` need beyond the public items.
#[doc(hidden)]
pub mod internals {
    pub use crate::member::files::describe_failure;
    pub use crate::member::files::progress::FileProgress;
    pub use crate::member::hints::explain;
    pub use crate::member::hosts::status::{ShownLimits, format_age, format_status};
}
