//! The parts of a commit that do no I/O, shared by both databases. The statements are in each
//! backend's `commit` module.

pub(crate) mod batch;
pub(crate) mod files;
pub(crate) mod runs;
pub(crate) mod waiting;
