//! The public description that a host serves about itself (08 §3).

use minca_record::did::Did;
use thiserror::Error;

use crate::constants::HOST_FORMAT;
use crate::json_writer::ObjectWriter;

/// Maximum length of a host's name, in UTF-16 code units.
pub const MAX_HOST_NAME_LENGTH: usize = 80;

/// Path of the WebSocket endpoint for peers.
const PEER_PATH: &str = "/peer";

/// A host's public description. Every process of the host serves the same one.
#[derive(Clone, Debug, PartialEq)]
pub struct Description {
    /// The host key.
    pub did: Did,
    /// Display name, at most [`MAX_HOST_NAME_LENGTH`] characters.
    pub name: String,
    /// Whether every subscription counts as paid.
    pub is_free: bool,
    /// Human-readable price.
    pub price: Option<String>,
    /// URL of the terms of service.
    pub terms: Option<String>,
}

/// A host name is too long. Contains the actual length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("expected a name of at most {MAX_HOST_NAME_LENGTH} characters, got {0}")]
pub struct NameTooLongError(pub usize);

/// Validates a host name.
///
/// # Errors
/// Returns [`NameTooLongError`] if it is longer than [`MAX_HOST_NAME_LENGTH`].
pub fn check_name(name: &str) -> Result<(), NameTooLongError> {
    let characters = name.encode_utf16().count();
    if characters > MAX_HOST_NAME_LENGTH {
        return Err(NameTooLongError(characters));
    }
    Ok(())
}

impl Description {
    /// Serializes the description.
    pub fn to_json(&self) -> String {
        let mut out = ObjectWriter::new();
        out.add("minca", HOST_FORMAT);
        out.add("did", self.did.to_string());
        out.add("name", &*self.name);
        out.add("free", self.is_free);
        out.add_optional("price", self.price.as_deref());
        out.add_optional("terms", self.terms.as_deref());
        out.add("peer", PEER_PATH);
        out.finish()
    }
}
