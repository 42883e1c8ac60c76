//! Authentication of API requests: signatures and replay protection (08 §5).

pub mod replay;
pub mod request;
