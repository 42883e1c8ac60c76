//! The task that serves one WebSocket.

pub(crate) mod closing;
mod handshake;
pub(crate) mod mailbox;
mod peer;
mod proof;
mod relay;
mod task;
pub(crate) mod verifier;

pub(crate) use task::serve;
