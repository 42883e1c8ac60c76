//! The task that serves one WebSocket: it runs the handshake, relays messages and closes it.

mod closing;
mod forward;
mod handshake;
mod peer;
mod proof;
mod task;

pub(crate) use task::serve;
