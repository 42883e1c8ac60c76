//! Signature verification, off the async runtime's threads.

mod notes;
mod versions;

pub(crate) use notes::NoteVerifier;
pub(crate) use versions::VersionVerifier;
