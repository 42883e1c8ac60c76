//! Identities (part 01): DIDs, signatures, the keys derived from an account's or a space's secret,
//! and the notes with which an account delegates to a key.

pub mod derive;
pub mod did;
pub mod note;
pub mod signature;
pub mod signing;
