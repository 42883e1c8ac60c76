//! Tests of the WebSocket and HTTP clients over real sockets.

mod file_priority;
mod host_api;
mod proxy;
mod tls;
mod websocket;
