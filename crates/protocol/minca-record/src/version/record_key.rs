//! The syntax of record keys, including owned and shared keys (02 §4.1).

use super::protocol::Protocol;

/// Maximum length of a record key, in characters (02 §10).
pub(crate) const MAX_RECORD_KEY: usize = 128;

/// Length of the hashes in keys, such as the owner part, in characters.
const TAG_LEN: usize = 26;

/// Whether `key` is a record key: `^[a-z0-9:._-]{1,128}$` (02 §4.1).
pub fn is_record_key(key: &str) -> bool {
    (1..=MAX_RECORD_KEY).contains(&key.len()) && key.bytes().all(is_key_byte)
}

/// The owner part of an owned key, `^[a-z2-7]{26}\.[a-z0-9:._-]{1,101}$`; `None` for any other
/// key (02 §4.1).
pub fn owner_part(key: &str) -> Option<&str> {
    let (owner, name) = key.split_once('.')?;
    (is_tag(owner) && !name.is_empty() && is_record_key(key)).then_some(owner)
}

/// Whether `key` has the form of a shared key, in any supported version (02 §4.1).
pub fn is_shared_key(key: &str) -> bool {
    Protocol::ALL
        .iter()
        .any(|protocol| protocol.has_shared_form(key))
}

/// Whether `key` has the form of a line's key, in any supported version (09 §7).
pub fn is_line_key(key: &str) -> bool {
    Protocol::ALL
        .iter()
        .any(|protocol| protocol.has_line_form(key))
}

/// Builds the key `<owner>.<name>` for a new record of the account `root` in `collection`
/// (02 §4.1).
pub fn owned_key(root: &str, collection: &str, name: &str) -> String {
    Protocol::LATEST.owned_key(root, collection, name)
}

pub(super) fn is_tag(text: &str) -> bool {
    let is_base32 = |byte| matches!(byte, b'a'..=b'z' | b'2'..=b'7');
    text.len() == TAG_LEN && text.bytes().all(is_base32)
}

fn is_key_byte(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b':' | b'.' | b'_' | b'-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_length_is_limited_to_128() {
        assert!(is_record_key(&"a".repeat(128)));
        assert!(!is_record_key(&"a".repeat(129)));
        assert!(!is_record_key(""));
    }

    #[test]
    fn multibyte_key_does_not_panic() {
        let key = format!("{}é.x", "a".repeat(25));
        assert_eq!(owner_part(&key), None);
    }
}
