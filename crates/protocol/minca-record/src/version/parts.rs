//! Splits a version into envelope, note and body for storage, so that a body can be dropped and a
//! note deduplicated. Each part is canonical JSON, except that a body keeps the order of its
//! members.

use super::Version;
use crate::json::Value;

/// A version split for storage. [`join`] reassembles it.
#[derive(Clone, PartialEq, Eq)]
pub struct VersionParts {
    /// The canonical form without `body` and `proof`.
    pub envelope: Vec<u8>,
    /// The canonical form of the note, if any.
    pub proof: Option<Vec<u8>>,
    /// The [body's JSON](Version::body_json), if present. This includes the `null` body of a
    /// delete.
    pub body: Option<Vec<u8>>,
}

impl VersionParts {
    /// Splits `version` into its parts.
    pub fn split(version: &Version) -> VersionParts {
        let mut envelope = Vec::with_capacity(version.signed_part.len());
        version
            .object
            .write_canonical_without(&["body", "proof"], &mut envelope);
        VersionParts {
            envelope,
            proof: version.proof().map(Value::canonical),
            body: version.body_json().map(<[u8]>::to_vec),
        }
    }

    /// Reassembles the wire JSON. See [`join`].
    pub fn join(&self) -> Vec<u8> {
        join(&self.envelope, self.proof.as_deref(), self.body.as_deref())
    }
}

/// Prints only lengths, to keep the version's contents out of logs.
impl std::fmt::Debug for VersionParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VersionParts")
            .field("envelope", &self.envelope.len())
            .field("proof", &self.proof.as_ref().map(Vec::len))
            .field("body", &self.body.as_ref().map(Vec::len))
            .finish()
    }
}

/// Reassembles a version's wire JSON from its parts. Omitting `body` produces the stub.
///
/// The parts are spliced without parsing. The result has exactly the version's members, but not in
/// canonical order.
pub fn join(envelope: &[u8], proof: Option<&[u8]>, body: Option<&[u8]>) -> Vec<u8> {
    let parts_size = proof.map_or(0, <[u8]>::len) + body.map_or(0, <[u8]>::len);
    let mut out = Vec::with_capacity(envelope.len() + parts_size + b"\"body\":,\"proof\":,".len());
    write_joined(&mut out, envelope, proof, body);
    out
}

/// Like [`join`], but appends the result to `out`.
pub fn write_joined(out: &mut Vec<u8>, envelope: &[u8], proof: Option<&[u8]>, body: Option<&[u8]>) {
    let members = envelope.strip_prefix(b"{").unwrap_or(envelope);
    out.push(b'{');
    for (name, value) in [(&b"\"body\":"[..], body), (&b"\"proof\":"[..], proof)] {
        let Some(value) = value else {
            continue;
        };
        out.extend_from_slice(name);
        out.extend_from_slice(value);
        // An envelope always has members, so the comma is never trailing.
        out.push(b',');
    }
    out.extend_from_slice(members);
}
