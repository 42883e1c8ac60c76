//! The results of `holdfast explain`, independent of the output format.

pub(super) mod explanation;
pub(super) mod files;
pub(super) mod overview;
pub(super) mod stall;
pub(super) mod verdict;
