//! The logic of the fuzz targets. Each target has a module with a `run` function that panics on a
//! bug. This is a library so that ordinary tests can run the corpus too.

#![forbid(unsafe_code)]

pub mod access_case;
pub mod did;
// Included by path because it is private to `front`. It is the first code to see untrusted input.
#[allow(dead_code, unused_imports, reason = "only the decoder is fuzzed")]
#[path = "../../../crates/host/front/src/websocket/frame/mod.rs"]
mod frame;
pub mod handshake;
pub mod history;
pub mod invite;
pub mod item_runs;
pub mod json_differential;
pub mod json_read;
// The naive replay model from the tests of `minca-access`.
#[path = "../../../crates/protocol/minca-access/tests/suite/support/model/mod.rs"]
mod model;
mod naive_json;
pub mod negentropy;
pub mod packing;
pub mod pattern;
pub mod policy;
pub mod readers;
pub mod sealed_invite;
pub mod segment;
pub mod short_link;
pub mod sync_message;
pub mod text;
pub mod url;
pub mod version;
pub mod web_socket;
