//! The WebSocket protocol (RFC 6455).

pub(crate) mod close_codes;
pub(crate) mod compression;
pub(crate) mod frame;
pub(crate) mod heartbeat;
pub(crate) mod socket;
