//! The contents of spaces: their rows, versions and files, and the deletion of all three.

pub(crate) mod deletion;
pub(crate) mod export;
pub(crate) mod files;
pub(crate) mod lifecycle;
pub(crate) mod strip;
pub(crate) mod summaries;
pub(crate) mod tombstones;
pub(crate) mod versions;
