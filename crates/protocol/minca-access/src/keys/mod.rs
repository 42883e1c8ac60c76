//! Rotation and distribution of a private space's keys (03 §9). Only members use this module.

pub(crate) mod boxes;
pub(crate) mod change;
pub(crate) mod member_key;
