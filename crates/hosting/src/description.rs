//! How a host describes itself (08 §3).

use minca_record::did::Did;
use thiserror::Error;

use crate::names::HOST_FORMAT;
use crate::ordered::Ordered;

/// The longest name a host gives itself, in characters.
pub const MAX_HOST_NAME: usize = 80;

/// Where our hosts take peers.
const PEER_PATH: &str = "/peer";

/// What a host says of itself, the same from every process of it.
#[derive(Clone, Debug, PartialEq)]
pub struct Description {
    /// The host key.
    pub did: Did,
    /// Its name, for people: at most [`MAX_HOST_NAME`] characters.
    pub name: String,
    /// Whether every subscription counts as paid.
    pub is_free: bool,
    /// What it costs, for people.
    pub price: Option<String>,
    /// An address with its terms, for people.
    pub terms: Option<String>,
}

/// A host's name is too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("expected a name of at most {MAX_HOST_NAME} characters, got {0}")]
pub struct LongName(pub usize);

/// Whether a host may be called so.
///
/// # Errors
/// [`LongName`].
pub fn check_name(name: &str) -> Result<(), LongName> {
    let characters = name.encode_utf16().count();
    if characters > MAX_HOST_NAME {
        return Err(LongName(characters));
    }
    Ok(())
}

impl Description {
    /// The description as it is served.
    pub fn to_json(&self) -> String {
        let mut out = Ordered::new();
        out.add("minca", HOST_FORMAT);
        out.add("did", self.did.to_string());
        out.add("name", &*self.name);
        out.add("free", self.is_free);
        out.add_some("price", self.price.as_deref());
        out.add_some("terms", self.terms.as_deref());
        out.add("peer", PEER_PATH);
        out.finish()
    }
}
