//! The basic types: identities, a space's constitution and keys, typed bodies and a timer.

pub(crate) mod alarm;
pub(crate) mod identity;
pub(crate) mod memo;
pub(crate) mod space;
pub(crate) mod twin_keys;
pub(crate) mod typed;

/// The library's version. Each saved verdict depends on it, because another release may judge the
/// same versions differently.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");
