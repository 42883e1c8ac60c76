//! The public port: listener, HTTP server and WebSocket upgrade.

mod cors;
pub(crate) mod listener;
pub(crate) mod proxy;
pub(crate) mod server;
mod upgrade;
