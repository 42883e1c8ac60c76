//! Fetches files from peers into the bucket, and serves them from there (05 §16.6).
//!
//! The store tracks which files are named and how much of each is uploaded. Memory holds only data
//! in transit: inbound parts of 20 chunks, covered by the driver's upload budget, and a few
//! outbound frames per peer.

mod driving;
mod event;
mod fetch;
mod fetcher;
mod selection;
mod serving;
mod source;
mod withheld;

pub use event::{FileEffect, FileEvent, FileRead, UploadOutcome};
pub(crate) use fetcher::Fetcher;
pub(crate) use serving::Downloads;
pub use serving::{FileFrame, file_frames};
pub(crate) use withheld::WithheldScan;
