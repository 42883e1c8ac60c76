//! Envelopes: AES-256-GCM ciphertexts whose additional data binds them to a label and a context
//! object, `bound` (01 §9.1).

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use thiserror::Error;

use crate::json::Object;

/// Label for record bodies in a private space (03 §8.3).
pub const RECORD_BODY: &str = "minca/record-body/v1";
/// Label for the `earlier` member of a key change (03 §9.3).
pub const EARLIER_KEYS: &str = "minca/earlier-keys/v1";
/// Label for a registry entry at rest (05 §15).
pub const AT_REST: &str = "minca/at-rest/v1";

/// The first byte of every envelope and of its additional data.
pub(crate) const VERSION: u8 = 0x01;

const NONCE_LENGTH: usize = 12;

/// Decryption failed: the envelope is too short, has an unknown version, or was sealed with a
/// different key, label or context. The error does not distinguish these cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the envelope cannot be decrypted")]
pub struct OpenError;

/// The plaintext exceeds the AES-GCM limit of about 64 GiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the data is too large to encrypt")]
pub struct SealError;

/// Encrypts `plaintext`. `nonce` must be random and never reused with the same key.
///
/// # Errors
/// [`SealError`] if the cipher rejects the input.
pub fn seal(
    key: &[u8; 32],
    label: &str,
    bound: &Object,
    plaintext: &[u8],
    nonce: [u8; NONCE_LENGTH],
) -> Result<Vec<u8>, SealError> {
    let sealed = seal_gcm(key, nonce, &additional_data(label, bound), plaintext)?;
    Ok([&[VERSION][..], &nonce, &sealed].concat())
}

/// Decrypts an envelope that was sealed with the same `key`, `label` and `bound`.
///
/// # Errors
/// [`OpenError`] if the input is malformed or altered, or was sealed with other arguments.
pub fn open(
    key: &[u8; 32],
    label: &str,
    bound: &Object,
    envelope: &[u8],
) -> Result<Vec<u8>, OpenError> {
    let rest = envelope.strip_prefix(&[VERSION]).ok_or(OpenError)?;
    let (nonce, sealed) = rest.split_first_chunk::<NONCE_LENGTH>().ok_or(OpenError)?;
    open_gcm(key, *nonce, &additional_data(label, bound), sealed)
}

/// Encrypts to `nonce ‖ AES-256-GCM`, without a version byte or additional data, as for a sealed
/// invite (03 §7.7). `key` must have no other use, and `nonce` must be random.
///
/// # Errors
/// [`SealError`] if the cipher rejects the input.
pub fn seal_bare(
    key: &[u8; 32],
    plaintext: &[u8],
    nonce: [u8; NONCE_LENGTH],
) -> Result<Vec<u8>, SealError> {
    Ok([&nonce[..], &seal_gcm(key, nonce, &[], plaintext)?].concat())
}

/// Decrypts the output of [`seal_bare`].
///
/// # Errors
/// [`OpenError`] if the input is malformed or altered, or was sealed with other arguments.
pub fn open_bare(key: &[u8; 32], sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
    let (nonce, sealed) = sealed
        .split_first_chunk::<NONCE_LENGTH>()
        .ok_or(OpenError)?;
    open_gcm(key, *nonce, &[], sealed)
}

/// An envelope's additional data: `0x01 ‖ context` (01 §9.1).
pub fn additional_data(label: &str, bound: &Object) -> Vec<u8> {
    [&[VERSION], context(label, bound).as_slice()].concat()
}

/// `label ‖ 0x00 ‖ canonical(bound)` (01 §9), which is also HPKE's `info`.
pub fn context(label: &str, bound: &Object) -> Vec<u8> {
    let mut data = label.as_bytes().to_vec();
    data.push(0x00);
    bound.write_canonical(&mut data);
    data
}

/// Returns the AES-256-GCM ciphertext followed by its tag.
pub(crate) fn seal_gcm(
    key: &[u8; 32],
    nonce: [u8; NONCE_LENGTH],
    additional: &[u8],
    plaintext: &[u8],
) -> Result<Vec<u8>, SealError> {
    let key = UnboundKey::new(&AES_256_GCM, key).map_err(|_| SealError)?;
    let mut sealed = plaintext.to_vec();
    LessSafeKey::new(key)
        .seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(additional),
            &mut sealed,
        )
        .map_err(|_| SealError)?;
    Ok(sealed)
}

pub(crate) fn open_gcm(
    key: &[u8; 32],
    nonce: [u8; NONCE_LENGTH],
    additional: &[u8],
    sealed: &[u8],
) -> Result<Vec<u8>, OpenError> {
    let key = UnboundKey::new(&AES_256_GCM, key).map_err(|_| OpenError)?;
    let mut plaintext = sealed.to_vec();
    let length = LessSafeKey::new(key)
        .open_in_place(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(additional),
            &mut plaintext,
        )
        .map_err(|_| OpenError)?
        .len();
    plaintext.truncate(length);
    Ok(plaintext)
}
