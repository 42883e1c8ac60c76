//! Negentropy range-based set reconciliation, protocol version 1 (05 §3).
//!
//! The output is byte-for-byte identical to that of the `negentropy` crate 0.5.3. Parsing is
//! stricter: truncation or a varint above 2^53 − 1 anywhere in a message is a [`NegentropyError`].

mod bound;
mod diff;
mod id_list;
mod initiator;
mod limit;
mod message;
mod reconciler;
mod responder;
mod runs;
mod set;
mod sorted;
mod split;
pub mod varint;

pub use bound::Bound;
pub use diff::IdDiff;
pub use initiator::{Initiator, InitiatorStep, initiate};
pub use limit::{FrameLimit, MIN_FRAME_LIMIT};
pub use message::{NegentropyError, VERSION};
pub use responder::{Responder, ResponderStep};
pub use runs::ItemRuns;
pub use set::{ItemSet, NotLoaded};
pub use sorted::SortedItems;
