//! Lowercase hex encoding.

use data_encoding::HEXLOWER;

/// Encodes `bytes` as lowercase hex.
pub fn encode(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

/// Decodes `text`. Returns `None` unless it is an even number of `0–9 a–f`.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    HEXLOWER.decode(text.as_bytes()).ok()
}

/// Like [`decode`], but requires exactly `LENGTH` decoded bytes.
pub fn decode_exact<const LENGTH: usize>(text: &str) -> Option<[u8; LENGTH]> {
    if text.len() != 2 * LENGTH {
        return None;
    }
    let mut bytes = [0; LENGTH];
    HEXLOWER.decode_mut(text.as_bytes(), &mut bytes).ok()?;
    Some(bytes)
}

/// Whether `text` consists of exactly `characters` lowercase hex digits.
pub fn is_hex(text: &str, characters: usize) -> bool {
    text.len() == characters
        && text
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}
