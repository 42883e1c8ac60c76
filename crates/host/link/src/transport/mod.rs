//! The transports that carry a session.

pub mod grpc;
pub(crate) mod local;
