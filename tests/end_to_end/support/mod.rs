//! Fixtures and helpers. Test modules import from here, not from each other.

pub mod diverged_stores;
pub mod kit;
pub mod process;
