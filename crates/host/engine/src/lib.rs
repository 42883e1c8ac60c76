//! The sans-I/O state machine of one open space: events in, effects out.
//!
//! An [`Engine`] holds what a host keeps in memory for a space. It does no I/O, reads no clock and
//! draws no random numbers. A *driver* passes it [`Event`]s and performs the [`Effect`]s that it
//! returns. In the server the driver is one task per space in the `worker` crate; in tests it is a
//! plain loop over an in-memory store.
//!
//! # Driving an engine
//!
//! ```
//! use engine::{Effect, Engine, Event, Millis};
//!
//! fn step(engine: &mut Engine, now: Millis, event: Event, mut start: impl FnMut(Effect)) {
//!     let mut effects = Vec::new();
//!     engine.handle(now, event, &mut effects);
//!     // Effects with a job id run in the background and come back as events.
//!     effects.into_iter().for_each(&mut start);
//!     // If no other event arrives by this time, the next one must be `Event::Tick`.
//!     let _deadline = engine.next_wake();
//! }
//! ```
//!
//! Messages must be sent in the order of their effects. Jobs may complete in any order.
//!
//! # The event loop
//!
//! [`Engine::handle`] first passes the event to the component that it concerns, which usually only
//! updates its own state and wakes a peer. It then runs everything that became possible:
//!
//! 1. **Apply access changes.** If the replay of the access history has caught up, publish the
//!    commit that waited for it, and re-evaluate which peers may read.
//! 2. **Resume reconciliation** for peers whose items have been loaded.
//! 3. Repeat until nothing changes:
//!    - **Poll woken peers.** Handle their queued messages, then send the file frames, requests,
//!      offers and hellos that are due.
//!    - **Judge** validated versions. After a few milliseconds of work the engine yields, and
//!      [`Engine::next_wake`] asks for an immediate tick.
//!    - **Start a commit** of the accepted versions, if none is in flight.
//! 4. **Start background work**: item reads, file fetches and the scan of embargoed versions.
//! 5. **Update the tickets** with which the peers' sockets can move to another engine.
//!
//! A single write takes four events:
//!
//! | Event | The engine | Effects |
//! | --- | --- | --- |
//! | [`Event::Message`] | applies limits and the ingest policy | [`Effect::Verify`] |
//! | [`Event::Verified`] | queues the version for a round | [`Effect::ReadRows`] |
//! | [`Event::RowsRead`] | judges and places it | [`Effect::Commit`] |
//! | [`Event::Committed`] | sums, acknowledges and forwards it | [`Effect::Send`], [`Effect::Handled`] |
//!
//! # Components
//!
//! Each folder's `mod.rs` states its invariants. A module depends only on those listed below it,
//! and only `engine` knows the `Engine` type.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `engine` | dispatches events and passes results between components |
//! | `peers` | inboxes and backpressure; acknowledging and forwarding commits |
//! | `reconcile` | hellos, Negentropy sessions, wants and offers |
//! | `files` | fetching files into the bucket and serving them |
//! | `ingest` | the write path from a message to a commit; waiting versions |
//! | `connection`, `send_window` | sending to one peer and charging it |
//! | `access` | the [`Judge`], the read key and each peer's read access |
//! | `limits` | CPU budgets, request rates and fair queueing |
//! | `reads`, `outbox` | store reads with retries; the buffer of effects |
//! | `ticket`, `parking` | what a front-end keeps for a socket between two engines |
//!
//! A new sync message is routed in `engine/messages.rs`. A new per-peer rate limit belongs in
//! `limits/requests.rs`, with its setting in [`EngineConfig`].

mod access;
mod claims;
mod config;
mod connection;
mod costs;
mod engine;
mod event;
mod files;
#[cfg(test)]
mod fixtures;
mod ingest;
mod limits;
mod memory;
mod outbox;
mod parking;
mod peers;
mod reads;
mod reconcile;
mod send_window;
mod ticket;
mod validator;

pub use crate::access::{CorruptAccessError, Judge, PeerRank, Roster};
pub use crate::config::{EngineConfig, SpaceOptions};
pub use crate::costs::CpuCosts;
pub use crate::engine::Engine;
pub use crate::event::{
    CpuAccount, Effect, Event, FileEffect, FileEvent, FileFrame, FileRead, JobId, Lane, Metric,
    Millis, ParkingOffer, PeerId, PeerMessage, Principal, StorageGrant, StoreFailure,
    UploadOutcome, Verdict,
};
pub use crate::files::{SizeClass, file_frames};
pub use crate::limits::PeerScheduler;
pub use crate::memory::{MemoryEstimate, history_memory, memory_to_open};
pub use crate::parking::stamp;
pub use crate::ticket::{Interests, Ticket};
pub use crate::validator::{ValidatedVersion, Validator};
