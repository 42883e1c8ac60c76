//! One space at one host: events in, effects out.
//!
//! An [`Engine`] holds what a host keeps in memory of one space in use: its
//! peers, its collections' item sets, what waits, and the rows that are placed
//! and not yet committed. It does no I/O, reads no clock and draws no random
//! number. Whoever drives it (a task per open space in the server, a loop in a
//! test) hands it events and carries out the effects it answers with:
//!
//! ```text
//!   PeerJoined, Message, Room, Verified, Found, …, Committed, Tick
//!        │
//!        ▼                 ┌ Verify   a pool checks shapes, signatures and notes
//!     Engine::handle ──────┤ Read     the store says what is held of what a batch names
//!        ▲                 ├ Commit   the store writes a batch, whole or not at all
//!        │                 ├ Send     bytes to a peer
//!        └── answers ◀─────┘ …
//! ```
//!
//! A version goes through these stations (`intake`): its message is taken
//! apart; `Verify` (02 §9 steps 1–6); `Read` of the rows it names; judged on an
//! overlay of rows placed and not yet committed (steps 7 and 8) and placed
//! (05 §10.1); `Commit`; and only once the commit landed it is summed,
//! acknowledged (`stored`) and passed on. At most one read and one commit are
//! under way: what arrives meanwhile goes with the next.

mod allowance;
mod answer;
mod backoff;
mod candidates;
mod charging;
mod collections;
mod config;
mod confirmation;
mod conversation;
mod engine;
mod event;
mod files;
mod gatekeeper;
mod hello;
mod intake;
mod item_sets;
mod judging;
mod landing;
mod loading;
mod memory;
mod noted;
mod offer;
mod party;
mod peer;
mod pending;
mod presence;
mod rate;
mod reads;
mod refusals;
mod remembered;
pub mod rows;
mod session;
mod standing;
mod taking;
mod turns;
mod vetting;
mod waiting;
mod wants;

pub use config::EngineConfig;
pub use engine::Engine;
pub use event::{
    Answer, Count, Effect, Event, JobId, Lane, Millis, PeerId, PeerMessage, StoreFailure,
};
pub use files::{FileEffect, FileEvent, FileFrame, FileKept, FileRead, file_frames};
pub use memory::Memory;
pub use party::{Party, PeerTurns};
pub use rate::RateLimiter;
pub use remembered::Remembered;
pub use standing::{CorruptAccess, Judge};
pub use turns::Turns;
pub use vetting::{Vetted, Vetter};
pub use waiting::Stall;
