//! The basic data types of the Minca protocol: identities, keys and notes (part 01), versions and
//! collections (part 02), storage formats (05 §16), and the JSON, hashing and encoding that other
//! parts share.
//!
//! This crate is sans-I/O. Start with [`version`], which validates the unit of storage and sync.

pub mod agreement;
pub mod base64url;
pub mod command;
pub mod constitution;
pub mod content_id;
pub mod definition;
pub mod derive;
pub mod did;
pub mod envelope;
pub mod file_name;
pub mod files;
pub mod fork;
pub mod hash;
pub mod hex;
pub mod hpke;
pub mod json;
pub mod line;
pub mod links;
pub mod loose;
pub mod note;
pub mod one_per;
pub mod placement;
pub mod policy;
pub mod record_key;
pub mod requirement;
pub mod rules;
mod scalar;
pub mod segment;
pub mod signature;
pub mod signing;
pub mod store_key;
pub mod time;
pub mod topics;
pub mod url;
pub mod version;
