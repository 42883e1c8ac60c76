//! The task that serves one WebSocket: it runs the handshake, relays messages and closes it.

mod closing;
mod handshake;
mod peer;
mod proof;
mod relay;
mod task;

pub(crate) use task::serve;
