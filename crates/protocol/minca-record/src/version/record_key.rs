//! The syntax of record keys, including owned and shared keys (02 §4.1).

use data_encoding::BASE32_NOPAD;

use crate::crypto::hash::sha256_of_parts;
use crate::encoding::hex::is_hex;

/// Maximum length of a record key, in characters (02 §10).
pub(crate) const MAX_RECORD_KEY: usize = 128;

/// Length of the owner part of an owned key, in characters.
const OWNER_LEN: usize = 26;

const OWNER_LABEL: &[u8] = b"minca/record-owner/v1|";

/// Whether `key` is a record key: `^[a-z0-9:._-]{1,128}$` (02 §4.1).
pub fn is_record_key(key: &str) -> bool {
    (1..=MAX_RECORD_KEY).contains(&key.len()) && key.bytes().all(is_key_byte)
}

/// The owner part of an owned key, `^[a-z2-7]{26}\.[a-z0-9:._-]{1,101}$`; `None` for any other
/// key (02 §4.1).
pub fn owner_part(key: &str) -> Option<&str> {
    let (owner, name) = key.split_once('.')?;
    let is_owner = owner.len() == OWNER_LEN
        && owner
            .bytes()
            .all(|b| matches!(b, b'a'..=b'z' | b'2'..=b'7'));
    (is_owner && !name.is_empty() && is_record_key(key)).then_some(owner)
}

/// Whether `key` is a shared key: `^one:[0-9a-f]{40}$` (02 §4.1).
pub fn is_shared_key(key: &str) -> bool {
    key.strip_prefix("one:").is_some_and(|hex| is_hex(hex, 40))
}

/// Derives the prefix that marks a record key as owned by the account `root` (02 §4.1).
pub fn derive_owner_part(root: &str) -> String {
    let digest = sha256_of_parts(&[OWNER_LABEL, root.as_bytes()]);
    BASE32_NOPAD.encode(&digest[..16]).to_ascii_lowercase()
}

/// Builds the key `<owner>.<name>` for the account with DID `root` (02 §4.1).
pub fn owned_key(root: &str, name: &str) -> String {
    format!("{}.{name}", derive_owner_part(root))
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

    #[test]
    fn owned_key_starts_with_the_owner_part() {
        let key = owned_key(
            "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd",
            "x",
        );
        assert_eq!(owner_part(&key), Some("qovqsjh67br54lk2vzutwcypue"));
    }
}
