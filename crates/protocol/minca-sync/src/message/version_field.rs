//! Reads and replaces the `v` of a sync message without parsing the message (05 §4).
//!
//! The supported versions have the same messages, so `v` is all that a host changes for an older
//! app.

use std::ops::Range;

use minca_record::protocol::Protocol;

/// The longest DID or id, in bytes, that counts as plain.
const MAX_PLAIN_STRING_BYTES: usize = 128;

/// The `v` of a data message that begins in exactly the form that clients and this crate write.
/// `None` means only that the message must be parsed. The check reads only the start.
pub fn stated_version(message: &[u8]) -> Option<u64> {
    find_version(message).map(|(number, _)| number)
}

/// A copy of a data message of this crate, with the `v` of an earlier `protocol`. The copy has the
/// same length, because flow control counts bytes. `None` if the message needs no change.
pub fn in_version(message: &[u8], protocol: Protocol) -> Option<Vec<u8>> {
    let (number, digits) = find_version(message)?;
    if number <= protocol.number {
        return None;
    }
    let padded = format!("{:>width$}", protocol.number, width = digits.len());
    let mut copy = message.to_vec();
    copy[digits].copy_from_slice(padded.as_bytes());
    Some(copy)
}

/// The `v` of [`stated_version`], and the position of its digits.
pub(super) fn find_version(message: &[u8]) -> Option<(u64, Range<usize>)> {
    let from = message.strip_prefix(br#"{"type":"sync","from":"#)?;
    let rest = skip_plain_string(from)?.strip_prefix(br#","payload":{"v":"#)?;
    let length = rest.iter().take(20).position(|byte| *byte == b',')?;
    // JSON allows neither a plus sign nor a leading zero.
    let digits = Some(&rest[..length]).filter(|digits| matches!(digits, [b'1'..=b'9', ..]))?;
    let start = message.len() - rest.len();
    Some((
        str::from_utf8(digits).ok()?.parse().ok()?,
        start..start + length,
    ))
}

/// Returns the text after a leading JSON string that has only ASCII letters, digits and colons.
pub(super) fn skip_plain_string(text: &[u8]) -> Option<&[u8]> {
    let contents = text.strip_prefix(b"\"")?;
    let length = contents
        .iter()
        .take(MAX_PLAIN_STRING_BYTES)
        .take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b':')
        .count();
    contents[length..].strip_prefix(b"\"")
}
