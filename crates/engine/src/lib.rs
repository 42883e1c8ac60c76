//! The sans-I/O state machine of one open space: events in, effects out.
//!
//! An [`Engine`] holds a space's in-memory state: its peers, item sets, waiting versions and
//! uncommitted rows. It does no I/O, reads no clock and draws no random numbers. Its driver passes
//! it events and performs the effects that it returns.
//!
//! A version is validated (`Verify`, 02 §9 steps 1–6), judged against the rows it refers to
//! (`ReadRows`, steps 7 and 8), placed (05 §10.1) and committed. Only then is it summed,
//! acknowledged and forwarded. At most one row read and one commit are in flight; later versions
//! join the next.

mod candidates;
mod charging;
mod collections;
mod commit;
mod config;
mod confirmation;
mod conversation;
mod costs;
mod cpu_limiter;
mod engine;
mod event;
mod files;
mod filter;
mod gatekeeper;
mod hello;
mod id_set;
mod item_cache;
mod judge;
mod loading;
mod memory;
mod offer;
mod overlay;
mod peer;
mod pipeline;
mod presence;
mod principal;
mod reads;
mod refusals;
mod responder;
mod round;
pub mod rows;
mod session;
mod validator;
mod waiting;
mod wants;

pub use config::EngineConfig;
pub use costs::CpuCosts;
pub use engine::Engine;
pub use event::{
    Effect, Event, JobId, Lane, Metric, Millis, PeerId, PeerMessage, StoreFailure, Verdict,
};
pub use files::{FileEffect, FileEvent, FileFrame, FileRead, UploadOutcome, file_frames};
pub use judge::{CorruptAccessError, Judge};
pub use memory::MemoryEstimate;
pub use principal::{PeerScheduler, Principal};
pub use validator::{ValidatedVersion, Validator};
pub use waiting::Stall;
