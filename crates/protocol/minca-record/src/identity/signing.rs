//! ECDSA signing with a P-256 key (01 §6). Used by members, by tests, and by the host for its own
//! key.

use std::fmt;

use p256::ecdsa::signature::Signer;
use p256::elliptic_curve::sec1::ToSec1Point;

use super::did::Did;
use super::signature::Signature;
use crate::crypto::scalar::scalar_from;

pub use crate::crypto::scalar::ScalarError;

/// A private signing key. Zeroized on drop.
#[derive(Clone)]
pub struct SigningKey {
    key: p256::ecdsa::SigningKey,
}

impl SigningKey {
    /// Creates a key from a big-endian private scalar.
    ///
    /// # Errors
    /// [`ScalarError`] if the scalar is zero, or not below the order of the curve.
    pub fn from_scalar(scalar: &[u8; 32]) -> Result<SigningKey, ScalarError> {
        let key = p256::ecdsa::SigningKey::from_slice(scalar).map_err(|_| ScalarError)?;
        Ok(SigningKey { key })
    }

    /// Derives a key from 48 uniformly random bytes (01 §3.1).
    pub fn from_uniform(okm: &[u8; 48]) -> SigningKey {
        SigningKey {
            key: scalar_from(okm).into(),
        }
    }

    /// The private scalar, big-endian.
    pub fn scalar(&self) -> [u8; 32] {
        self.key.to_bytes().into()
    }

    /// The DID of the corresponding public key.
    pub fn did(&self) -> Did {
        let point = self.key.verifying_key().as_affine().to_sec1_point(true);
        let mut compressed = [0; 33];
        compressed.copy_from_slice(point.as_bytes());
        Did::from_checked_point(compressed)
    }

    /// Signs deterministically (RFC 6979), without normalizing `s` (01 §6).
    pub fn sign(&self, message: &[u8]) -> Signature {
        let signature: p256::ecdsa::Signature = self.key.sign(message);
        signature.to_bytes().into()
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKey(..)")
    }
}
