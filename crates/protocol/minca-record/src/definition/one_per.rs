//! Derives record keys for the `onePer` rule (02 §7.3).

use aws_lc_rs::hmac;

use super::KeyPart;
use crate::crypto::content_id::ContentId;
use crate::identity::derive::{SpaceKey, hkdf};
use crate::json::Value;
use crate::version::links::Link;
use crate::version::protocol::Protocol;

const PUBLIC_ONE_PER: &str = "minca/public-one-per/v1|";
const ONE_PER: &str = "minca/one-per/v1";

/// The number of digest bytes in a record key.
const DIGEST_BYTES: usize = 20;

/// The HMAC key from which a space's `onePer` record keys are derived.
#[derive(Clone)]
pub struct OnePerKey([u8; 32]);

// The key must not reach a log.
impl std::fmt::Debug for OnePerKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OnePerKey").finish_non_exhaustive()
    }
}

impl OnePerKey {
    /// Derives the key of a public space from its id.
    pub fn for_public_space(space: ContentId) -> OnePerKey {
        OnePerKey(hkdf(format!("{PUBLIC_ONE_PER}{space}").as_bytes(), ONE_PER))
    }

    /// Derives the key of a private space from its first space key.
    pub fn from_first_space_key(first_space_key: &SpaceKey) -> OnePerKey {
        OnePerKey(hkdf(first_space_key.bytes(), ONE_PER))
    }

    fn digest(&self, text: &[u8]) -> String {
        let mac = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), text);
        crate::encoding::hex::encode(mac.as_ref().get(..DIGEST_BYTES).unwrap_or_default())
    }
}

/// The record key for a new record under `onePer`. Returns `None` if the version lacks a value for
/// one of `parts`, in which case no key is valid.
///
/// `root` is the DID of the writing account.
pub fn derived_key(
    key: &OnePerKey,
    collection: &str,
    parts: &[KeyPart],
    root: &str,
    body: &Value,
    links: &[Link<'_>],
) -> Option<String> {
    let [.., latest] = derived_keys(key, collection, parts, root, body, links)?;
    Some(latest)
}

/// Like [`derived_key`], for each of [`Protocol::ALL`]. A first version may have any of these keys.
pub fn derived_keys(
    key: &OnePerKey,
    collection: &str,
    parts: &[KeyPart],
    root: &str,
    body: &Value,
    links: &[Link<'_>],
) -> Option<[String; Protocol::ALL.len()]> {
    let text = mac_input(collection, parts, root, body, links)?;
    let digest = key.digest(text.as_bytes());
    Some(Protocol::ALL.map(|protocol| {
        if parts.contains(&KeyPart::Author) {
            protocol.owned_key(root, collection, &format!("one:{digest}"))
        } else {
            protocol.shared_key(collection, &digest)
        }
    }))
}

/// The HMAC input: the collection name, then one line per part.
fn mac_input(
    collection: &str,
    parts: &[KeyPart],
    root: &str,
    body: &Value,
    links: &[Link<'_>],
) -> Option<String> {
    let mut text = String::from(collection);
    for part in parts {
        text.push('\n');
        match part {
            KeyPart::Author => text.extend(["@author=", root]),
            KeyPart::Link(rel) => {
                let link = links.iter().find(|link| *rel == *link.rel)?;
                text.extend(["link:", link.rel, "=", link.to]);
            }
            KeyPart::Field(field) => {
                let value = body.as_object()?.get_text(field)?;
                text.push_str(&field.to_string_lossy());
                text.push('=');
                // A canonical form is always UTF-8 (02 §1).
                text.push_str(&String::from_utf8_lossy(&value.canonical()));
            }
        }
    }
    Some(text)
}
