//! The values that the library works with: identities, a space's constitution and keys, and typed bodies.

pub(crate) mod identity;
pub(crate) mod space;
pub(crate) mod typed;
