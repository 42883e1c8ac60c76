//! Fetches files from peers into the bucket ([`Fetcher`]), and serves them from there
//! ([`Downloads`]); see 05 §16.6.
//!
//! Invariants:
//!
//! - The store is the record of which files are pending and which parts are uploaded. Everything
//!   here can be lost in a crash at the cost of fetching the buffered parts again.
//! - A chunk is requested only after upload budget is reserved for its part, and is verified before
//!   it is buffered. Every reservation ends in an upload or is released.
//! - No file or peer can block the others. An unavailable file is skipped and retried later, a slow
//!   peer times out or is hedged, and a stalled part gives up its budget on request.
//! - A file of one chunk never waits for a larger one, or the reverse ([`SizeClass`]).
//! - No more file frames are queued than the socket drains in a second, so they do not delay sync.

mod downloads;
mod fetch;
mod fetcher;
mod listing;
mod request_window;
mod requests;
mod rescan;
mod size_class;
mod sources;

pub(crate) use downloads::Downloads;
pub use downloads::file_frames;
pub(crate) use fetcher::Fetcher;
pub use size_class::SizeClass;
