//! The WebSocket protocol (RFC 6455).

pub(crate) mod frame;
pub(crate) mod heartbeat;
pub(crate) mod socket;
