//! Files: fetched from peers and put in the bucket, and served from there (05 §16.6).
//!
//! The store knows which files a space's versions name and how far each is; the bucket has
//! their bytes. Of those only what is on its way is in memory: parts of 20 chunks coming in,
//! for which the driver finds room first, and a few messages going out to each peer.

mod asking;
mod choosing;
mod event;
mod fetch;
mod fetching;
mod giver;
mod serving;
mod withheld;

pub use event::{FileEffect, FileEvent, FileKept, FileRead};
pub(crate) use fetching::Fetching;
pub(crate) use serving::Serving;
pub use serving::{FileFrame, file_frames};
pub(crate) use withheld::Withheld;
