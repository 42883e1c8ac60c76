//! ECDSA signature verification with P-256 and SHA-256 (01 §6).

use std::fmt;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, ParsedPublicKey};

use super::did::{Did, DidError};
use crate::encoding::base64url::{self, Base64UrlError};

/// A signature: `r ‖ s`, 32 bytes each (IEEE P1363).
pub type Signature = [u8; 64];

/// Parses the JSON encoding of a signature: 86 base64url characters.
///
/// # Errors
/// [`Base64UrlError`] if the encoding or the length is wrong.
pub fn parse_signature(text: &str) -> Result<Signature, Base64UrlError> {
    base64url::decode_exact(text)
}

/// The equivalent signature with `s ≤ n/2`, the only form a note may have (01 §7.1). A signature
/// whose `r` or `s` is out of range is returned unchanged.
pub(crate) fn normalize_s(signature: Signature) -> Signature {
    p256::ecdsa::Signature::from_slice(&signature)
        .map_or(signature, |parsed| parsed.normalize_s().to_bytes().into())
}

/// A verification key. It is cheap to clone and worth caching: constructing one takes a modular
/// square root, about a third of the cost of a verification.
#[derive(Clone)]
pub struct PublicKey {
    did: Did,
    /// `None` if the library rejected the point, which never happens for a point on the curve. All
    /// verifications then fail.
    parsed: Option<ParsedPublicKey>,
}

impl PublicKey {
    /// Parses a DID in canonical form (01 §4).
    ///
    /// # Errors
    /// [`DidError`] unless the text is the canonical `did:key` of a P-256 key.
    pub fn parse(did: &str) -> Result<PublicKey, DidError> {
        let key = PublicKey::from_did(Did::parse_unchecked(did)?);
        match key.parsed {
            Some(_) => Ok(key),
            None => Err(DidError::Point),
        }
    }

    /// Parses a version's `author`, which may also hold an uncompressed point (01 §4).
    ///
    /// # Errors
    /// Returns [`DidError`] unless the input is a valid DID, compressed or uncompressed.
    pub fn parse_author(did: &str) -> Result<PublicKey, DidError> {
        match Did::parse_uncompressed(did) {
            Some(did) => Ok(PublicKey::from_did(did)),
            None => PublicKey::parse(did),
        }
    }

    pub(crate) fn from_did(did: Did) -> PublicKey {
        let parsed = ParsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, did.point()).ok();
        PublicKey { did, parsed }
    }

    /// The key's DID.
    pub fn did(&self) -> Did {
        self.did
    }

    /// Whether `signature` is a valid ECDSA signature of `message`, with `1 ≤ r, s ≤ n − 1`. Both
    /// low and high `s` are accepted.
    pub fn verify(&self, message: &[u8], signature: &Signature) -> bool {
        self.parsed
            .as_ref()
            .is_some_and(|key| key.verify_sig(message, signature).is_ok())
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PublicKey").field(&self.did).finish()
    }
}
