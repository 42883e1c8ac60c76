//! The methods of [`Store`](super::Store). Each module has the statements, row mapping and control
//! flow of one subject.
//!
//! In statements, `spaces.id` is a space's 32-byte id and `space` is its number in this database,
//! except in `passes` and `outbox`, where `space` is the id.

pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod hosting;
pub(crate) mod operators;
pub(crate) mod spaces;
