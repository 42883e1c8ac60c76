//! Storage rules and formats that all peers share (05 §10, §16).

pub mod placement;
pub mod segment;
pub mod store_key;
