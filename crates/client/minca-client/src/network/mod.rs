//! Talks to one host: the WebSocket connection, the hosting API, and the simulated host of
//! in-memory clients.

pub(crate) mod connection;
pub(crate) mod hosting;
pub(crate) mod memory_host;
