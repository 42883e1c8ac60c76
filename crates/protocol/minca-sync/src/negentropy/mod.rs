//! Negentropy range-based set reconciliation, protocol version 1 (05 §3).
//!
//! The output is byte-for-byte identical to that of the `negentropy` crate 0.5.3. Parsing is
//! stricter: truncation or a varint above 2^53 − 1 anywhere in a message is a [`NegentropyError`].
//!
//! [`Initiator`] and [`Responder`] each process one message against an [`ItemSet`]. A host uses the
//! lazily loaded [`ItemRuns`] as its set, and a client the in-memory [`SortedItems`].

mod bound;
mod id_list;
mod initiator;
mod item_runs;
mod limit;
mod message;
mod reconciler;
mod responder;
pub mod run;
mod set;
mod sorted;
mod split;
pub mod sum;
pub mod varint;

pub use bound::Bound;
pub use initiator::{Initiator, InitiatorStep, initiate};
pub use item_runs::ItemRuns;
pub use limit::{FrameLimit, MIN_FRAME_LIMIT};
pub use message::{NegentropyError, VERSION};
pub use reconciler::IdDiff;
pub use responder::{Responder, ResponderStep};
pub use set::{ItemSet, NotLoaded};
pub use sorted::SortedItems;
