//! P-256 key agreement (ECDH) keys (01 §10). They are never used for signing.

use std::fmt;

use p256::NonZeroScalar;
use p256::elliptic_curve::ecdh::diffie_hellman;
use p256::elliptic_curve::sec1::ToSec1Point;
use thiserror::Error;

use super::scalar::{ScalarError, scalar_from};
use crate::encoding::base64url;

/// The input is not a valid key agreement public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("expected a compressed P-256 point as 44 base64url characters")]
pub struct AgreementPublicKeyError;

/// The public key of a contact key or member key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgreementPublicKey {
    key: p256::PublicKey,
}

impl AgreementPublicKey {
    /// Parses the JSON encoding: the compressed point as 44 base64url characters.
    ///
    /// # Errors
    /// [`AgreementPublicKeyError`] if the encoding is invalid, or the point is not on the curve.
    pub fn parse(text: &str) -> Result<AgreementPublicKey, AgreementPublicKeyError> {
        let point: [u8; 33] = base64url::decode_exact(text).map_err(|_| AgreementPublicKeyError)?;
        // SEC 1's compact form has the same length, but the protocol does not allow it.
        if !matches!(point, [0x02 | 0x03, ..]) {
            return Err(AgreementPublicKeyError);
        }
        AgreementPublicKey::from_sec1(&point)
    }

    /// Parses a compressed or uncompressed SEC 1 point.
    pub(crate) fn from_sec1(point: &[u8]) -> Result<AgreementPublicKey, AgreementPublicKeyError> {
        let key = p256::PublicKey::from_sec1_bytes(point).map_err(|_| AgreementPublicKeyError)?;
        Ok(AgreementPublicKey { key })
    }

    /// The uncompressed point, 65 bytes.
    pub(crate) fn uncompressed(&self) -> Vec<u8> {
        self.key.to_sec1_point(false).as_bytes().to_vec()
    }
}

impl fmt::Display for AgreementPublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&base64url::encode(self.key.to_sec1_point(true).as_bytes()))
    }
}

/// A key agreement private key.
#[derive(Clone)]
pub struct AgreementKey {
    scalar: NonZeroScalar,
}

impl AgreementKey {
    /// Creates a key from a big-endian private scalar.
    ///
    /// # Errors
    /// [`ScalarError`] if the scalar is zero, or not below the order of the curve.
    pub fn from_scalar(scalar: &[u8; 32]) -> Result<AgreementKey, ScalarError> {
        let key = p256::SecretKey::from_slice(scalar).map_err(|_| ScalarError)?;
        Ok(AgreementKey {
            scalar: key.to_nonzero_scalar(),
        })
    }

    /// Derives a key from 48 uniformly random bytes (01 §3.1).
    pub fn from_uniform(okm: &[u8; 48]) -> AgreementKey {
        AgreementKey {
            scalar: scalar_from(okm),
        }
    }

    /// The private scalar, big-endian.
    pub fn scalar(&self) -> [u8; 32] {
        p256::SecretKey::from(self.scalar).to_bytes().into()
    }

    /// The corresponding public key.
    pub fn public(&self) -> AgreementPublicKey {
        AgreementPublicKey {
            key: p256::SecretKey::from(self.scalar).public_key(),
        }
    }

    /// The ECDH shared secret: the x coordinate of the shared point.
    pub(crate) fn agree(&self, peer: &AgreementPublicKey) -> [u8; 32] {
        let secret = diffie_hellman(self.scalar, peer.key.as_affine());
        (*secret.raw_secret_bytes()).into()
    }
}

impl fmt::Debug for AgreementKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AgreementKey(..)")
    }
}
