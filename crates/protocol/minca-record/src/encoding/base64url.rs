//! Canonical, unpadded base64url (01 §1). Each byte string has exactly one accepted encoding.

use base64::Engine as _;
use base64::engine::general_purpose::NO_PAD;
use std::sync::LazyLock;
use thiserror::Error;

/// Uses AVX2 or NEON if the CPU has it. [`NO_PAD`] rejects padding and non-zero trailing bits.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
static ENGINE: LazyLock<base64::engine::Simd> =
    LazyLock::new(|| base64::engine::Simd::url_safe(NO_PAD));

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
static ENGINE: LazyLock<base64::engine::GeneralPurpose> =
    LazyLock::new(|| base64::engine::GeneralPurpose::new(&base64::alphabet::URL_SAFE, NO_PAD));

/// Why a string is not valid base64url.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Base64UrlError {
    /// An invalid character, an invalid length, or non-zero trailing bits.
    #[error("expected canonical unpadded base64url")]
    Malformed,
    /// The decoded length is wrong.
    #[error("expected {expected} bytes in base64url, found {found}")]
    Length {
        /// The required length in bytes.
        expected: usize,
        /// The actual length in bytes.
        found: usize,
    },
}

/// Encodes `bytes` without padding.
pub fn encode(bytes: &[u8]) -> String {
    ENGINE.encode(bytes)
}

/// Like [`encode`], but appends to `out`.
pub fn append(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + (4 * bytes.len()).div_ceil(3), 0);
    let written = ENGINE.encode_slice(bytes, &mut out[start..]);
    debug_assert_eq!(written, Ok(out.len() - start));
}

/// Decodes `text`, rejecting non-canonical encodings.
///
/// # Errors
/// [`Base64UrlError`] unless `text` is canonical base64url without padding.
pub fn decode(text: &str) -> Result<Vec<u8>, Base64UrlError> {
    ENGINE.decode(text).map_err(|_| Base64UrlError::Malformed)
}

/// Whether `text` consists of exactly `characters` base64url characters. It may still fail to
/// decode: some protocol rules check only length and alphabet.
pub fn is_base64url(text: &str, characters: usize) -> bool {
    text.len() == characters
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

/// Like [`decode`], but requires exactly `LENGTH` decoded bytes.
///
/// # Errors
/// [`Base64UrlError`] if the encoding or the length is wrong.
pub fn decode_exact<const LENGTH: usize>(text: &str) -> Result<[u8; LENGTH], Base64UrlError> {
    // One character has only six bits, so it cannot encode a last byte.
    if text.len() % 4 == 1 {
        return Err(Base64UrlError::Malformed);
    }
    let found = text.len() - text.len().div_ceil(4);
    if found != LENGTH {
        return Err(Base64UrlError::Length {
            expected: LENGTH,
            found,
        });
    }
    let mut bytes = [0; LENGTH];
    match ENGINE.decode_slice(text, &mut bytes) {
        Ok(_) => Ok(bytes),
        Err(_) => Err(Base64UrlError::Malformed),
    }
}
