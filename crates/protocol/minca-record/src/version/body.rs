//! Serializes a version's body for storage and for peers (02 §3.1).

use crate::definition::is_sealed_body;
use crate::json::Value;

/// A serialized body. Apps lay out their screens by the order of a body's members, so a public body
/// keeps the order in which it was parsed.
#[derive(Clone)]
pub(super) struct EncodedBody {
    pub(super) json: Vec<u8>,
    /// Whether `json` is also the canonical form, which `bodyHash` covers.
    pub(super) is_canonical: bool,
}

impl EncodedBody {
    pub(super) fn new(body: &Value) -> EncodedBody {
        let is_canonical = is_only_ciphertext(body) || body.has_canonical_order();
        let json = if is_canonical {
            body.canonical()
        } else {
            body.ordered()
        };
        EncodedBody { json, is_canonical }
    }
}

/// Whether the body has only `sealed` and `keyId`. The order that apps see is inside the
/// ciphertext, so keeping the order of these two members would only cost a second serialization.
fn is_only_ciphertext(body: &Value) -> bool {
    is_sealed_body(body) && body.as_object().is_some_and(|object| object.len() == 2)
}
