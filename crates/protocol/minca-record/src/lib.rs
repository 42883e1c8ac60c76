//! Identities, keys, versions and storage formats (parts 01 and 02 of the protocol, and 05 §16).
//!
#![doc = include_str!("../README.md")]
//!
//! # Contents
//!
//! Start with [`version`], which validates the unit of storage and sync.
//!
//! The source folders are layered. Each uses only those above it in this table, and their modules
//! are re-exported at the crate root.
//!
//! | Folder | Contents |
//! | --- | --- |
//! | `json` | JSON values, the parser and the canonical form |
//! | `encoding` | base64url, hex, file names and times |
//! | `crypto` | hashes, content ids, encryption and key agreement |
//! | `policy` | commands, and the policies that restrict their arguments |
//! | `identity` | DIDs, signatures, key derivation and notes |
//! | `constitution` | a space's founding document |
//! | `version` | versions, their validation, and the chains and lines that they form |
//! | `definition` | collection definitions, rules and topics |
//! | `files` | file references, chunks and encryption |
//! | `storage` | placement, segments and store keys |

#![warn(
    missing_docs,
    missing_debug_implementations,
    clippy::missing_errors_doc
)]

pub mod constitution;
mod crypto;
pub mod definition;
mod encoding;
pub mod files;
mod identity;
pub mod json;
pub mod policy;
mod storage;
pub mod url;
pub mod version;

pub use crypto::{agreement, content_id, envelope, hash, hpke};
pub use definition::{one_per, rules, topics};
pub use encoding::{base64url, file_name, hex, time};
pub use identity::{derive, did, note, signature, signing};
pub use policy::command;
pub use storage::{placement, segment, store_key};
pub use version::{fork, line, links, loose, protocol, record_key, requirement};
