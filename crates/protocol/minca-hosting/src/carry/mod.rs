//! Carry spaces, in which an account lists the spaces that it wants hosted (08 §9, §10).

pub mod attach;
pub mod carry_space;
