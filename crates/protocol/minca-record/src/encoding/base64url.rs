//! Canonical, unpadded base64url (01 §1). Each byte string has exactly one accepted encoding.

use data_encoding::BASE64URL_NOPAD;
use thiserror::Error;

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
    BASE64URL_NOPAD.encode(bytes)
}

/// Like [`encode`], but appends to `out`.
pub fn append(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + BASE64URL_NOPAD.encode_len(bytes.len()), 0);
    BASE64URL_NOPAD.encode_mut(bytes, &mut out[start..]);
}

/// Decodes `text`, rejecting non-canonical encodings.
///
/// # Errors
/// [`Base64UrlError`] unless `text` is canonical base64url without padding.
pub fn decode(text: &str) -> Result<Vec<u8>, Base64UrlError> {
    BASE64URL_NOPAD
        .decode(text.as_bytes())
        .map_err(|_| Base64UrlError::Malformed)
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
    let found = BASE64URL_NOPAD
        .decode_len(text.len())
        .map_err(|_| Base64UrlError::Malformed)?;
    if found != LENGTH {
        return Err(Base64UrlError::Length {
            expected: LENGTH,
            found,
        });
    }
    let mut bytes = [0; LENGTH];
    match BASE64URL_NOPAD.decode_mut(text.as_bytes(), &mut bytes) {
        Ok(_) => Ok(bytes),
        Err(_) => Err(Base64UrlError::Malformed),
    }
}
