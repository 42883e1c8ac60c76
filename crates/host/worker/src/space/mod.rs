//! Open spaces. Each has one task, which drives its engine.
//!
//! `opener` waits for a peer, loads the space and assembles its `task` from these parts:
//!
//! - `peers` admits and disconnects peers, and sends them messages, which `egress` meters.
//! - `executor` runs the engine's asynchronous effects, through `storage` and `file_effects`.
//! - `bucket_reader` restores the space and pulls other writers' segments.
//! - `activity` tracks idleness and reports memory usage.

mod activity;
mod bucket_reader;
mod egress;
mod executor;
mod file_effects;
mod input;
mod metrics;
mod open_spaces;
mod opener;
mod peers;
mod sockets;
mod storage;
mod task;
mod trace;

pub(crate) use bucket_reader::BucketSource;
pub(crate) use executor::EffectServices;
pub(crate) use input::{
    AuthenticatedPeer, Barrier, DisconnectCause, Input, RestoreOutcome, channel,
};
pub(crate) use open_spaces::OpenSpaces;
pub(crate) use opener::SpaceOpener;
pub(crate) use storage::SpaceStorage;
