//! Parses and formats `did:key` identifiers of P-256 keys (01 §4).

use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;

use p256::elliptic_curve::sec1::ToSec1Point;
use thiserror::Error;

use super::signature::PublicKey;

/// Length of a P-256 DID with a compressed point, in characters.
pub const DID_LENGTH: usize = 57;

const PREFIX: &str = "did:key:z";
const BASE58_LENGTH: usize = DID_LENGTH - PREFIX.len();
const UNCOMPRESSED_BASE58_LENGTH: usize = 92;
/// The varint of multicodec `p256-pub`, 0x1200.
const P256_PUB: [u8; 2] = [0x80, 0x24];

/// Why a string is not a P-256 DID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DidError {
    /// The string is not 57 characters starting with `did:key:z`.
    #[error("expected 57 characters starting with did:key:z")]
    Form,
    /// The remainder is not 35 bytes in base58btc.
    #[error("expected 35 bytes in base58btc")]
    Base58,
    /// The bytes do not start with `80 24`.
    #[error("expected the multicodec p256-pub")]
    Codec,
    /// The point is not compressed, or its x is out of range or not on the curve.
    #[error("expected a compressed P-256 point")]
    Point,
}

/// The DID of a P-256 key whose point is known to be on the curve.
///
/// Only a version's `author` may encode an uncompressed point. Peers compare DIDs as strings, so
/// that form is a different identity from the compressed one. Compressed DIDs sort as their strings
/// do.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Did {
    // The base58btc alphabet is in ASCII order and all compressed DIDs have the same length, so
    // byte order equals string order.
    point: [u8; 33],
    is_compressed: bool,
}

impl Did {
    /// Parses a DID in canonical (compressed) form.
    ///
    /// Validating the point costs a modular square root. To also verify signatures, use
    /// [`PublicKey::parse`], which does that work only once.
    ///
    /// # Errors
    /// [`DidError`] unless the text is the canonical `did:key` of a P-256 key.
    pub fn parse(text: &str) -> Result<Did, DidError> {
        Ok(PublicKey::parse(text)?.did())
    }

    /// Parses a version's author or root, which may encode an uncompressed point (01 §4).
    ///
    /// # Errors
    /// Returns [`DidError`] unless the input is a valid DID, compressed or uncompressed.
    pub fn parse_author(text: &str) -> Result<Did, DidError> {
        Ok(PublicKey::parse_author(text)?.did())
    }

    /// Parses a version's author or root that was validated before it was stored. The caller must
    /// have verified that `text` is intact, for example with a checksum. This skips the modular
    /// square root with which [`Did::parse_author`] checks that a compressed point is on the curve.
    ///
    /// # Errors
    /// Returns [`DidError`] unless the input has the form of a DID, compressed or uncompressed.
    pub fn parse_trusted(text: &str) -> Result<Did, DidError> {
        match Did::parse_uncompressed(text) {
            Some(did) => Ok(did),
            None => Did::parse_unchecked(text),
        }
    }

    /// Whether the DID's string holds the compressed point. Only author DIDs can be uncompressed.
    pub fn is_compressed(&self) -> bool {
        self.is_compressed
    }

    /// The key's compressed point (SEC 1, 33 bytes).
    pub fn point(&self) -> &[u8; 33] {
        &self.point
    }

    /// Builds the verification key. This costs a modular square root, so cache the result for
    /// reuse.
    pub fn public_key(&self) -> PublicKey {
        PublicKey::from_did(*self)
    }

    /// Decodes the point of a canonical DID without checking that it is on the curve. This is much
    /// cheaper than [`Did::parse`] and is meant for lookups.
    pub fn decode_point(text: &str) -> Option<[u8; 33]> {
        Some(Did::parse_unchecked(text).ok()?.point)
    }

    /// Parses a DID without checking that the point is on the curve. The caller must check that.
    pub(crate) fn parse_unchecked(text: &str) -> Result<Did, DidError> {
        let base58 = text.strip_prefix(PREFIX).ok_or(DidError::Form)?;
        if base58.len() != BASE58_LENGTH {
            return Err(DidError::Form);
        }
        let mut bytes = [0; 35];
        match bs58::decode(base58).onto(&mut bytes) {
            Ok(35) => {}
            _ => return Err(DidError::Base58),
        }
        let [first, second, point @ ..] = bytes;
        if [first, second] != P256_PUB {
            return Err(DidError::Codec);
        }
        if !matches!(point, [0x02 | 0x03, ..]) {
            return Err(DidError::Point);
        }
        Ok(Did {
            point,
            is_compressed: true,
        })
    }

    /// Parses the uncompressed form and checks that the point is on the curve.
    pub(crate) fn parse_uncompressed(text: &str) -> Option<Did> {
        let base58 = text.strip_prefix(PREFIX)?;
        if base58.len() != UNCOMPRESSED_BASE58_LENGTH {
            return None;
        }
        let bytes = bs58::decode(base58).into_vec().ok()?;
        let key = p256::PublicKey::from_sec1_bytes(bytes.strip_prefix(&P256_PUB)?).ok()?;
        Some(Did {
            point: key.to_sec1_point(true).as_bytes().try_into().ok()?,
            is_compressed: false,
        })
    }

    /// Wraps a point that the caller knows to be on the curve.
    pub(crate) fn from_checked_point(point: [u8; 33]) -> Did {
        Did {
            point,
            is_compressed: true,
        }
    }
}

/// A cache of parsed DIDs, so that each DID in a batch is validated only once.
#[derive(Clone, Debug, Default)]
pub struct DidCache(HashMap<Box<str>, Did>);

impl DidCache {
    /// Parses a version's author or root.
    ///
    /// # Errors
    /// As [`Did::parse_author`].
    pub fn parse(&mut self, text: &str) -> Result<Did, DidError> {
        if let Some(known) = self.0.get(text) {
            return Ok(*known);
        }
        let did = Did::parse_author(text)?;
        self.0.insert(text.into(), did);
        Ok(did)
    }
}

impl fmt::Display for Did {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_compressed {
            let key = p256::PublicKey::from_sec1_bytes(&self.point).map_err(|_| fmt::Error)?;
            let bytes = [&P256_PUB, key.to_sec1_point(false).as_bytes()].concat();
            return write!(f, "{PREFIX}{}", bs58::encode(bytes).into_string());
        }
        let mut bytes = [0; 35];
        bytes[..2].copy_from_slice(&P256_PUB);
        bytes[2..].copy_from_slice(&self.point);
        let mut characters = [0; BASE58_LENGTH];
        let length = bs58::encode(bytes)
            .onto(characters.as_mut_slice())
            .map_err(|_| fmt::Error)?;
        f.write_str(PREFIX)?;
        f.write_str(std::str::from_utf8(&characters[..length]).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for Did {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Did {
    type Err = DidError;

    fn from_str(text: &str) -> Result<Did, DidError> {
        Did::parse(text)
    }
}
