//! The worker's end of the link to the front-ends.
//!
//! `router` receives every link message and hands it to the connection's `task`. The task parses
//! the message with `parser` and forwards it to the space.

mod parser;
mod router;
mod task;

pub(crate) use parser::Parser;
pub(crate) use router::{Router, RouterHandle};
