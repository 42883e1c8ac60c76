//! Content ids: `b` followed by the lowercase base32 of a SHA-256 digest (02 §2).

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use data_encoding::BASE32_NOPAD;
use thiserror::Error;

use super::hash::sha256;
use crate::json::Value;

/// Length of a content id, in characters.
pub(crate) const CONTENT_ID_LENGTH: usize = 53;

const BASE32_LENGTH: usize = CONTENT_ID_LENGTH - 1;

/// The input is not a canonical content id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("expected a content id: `b`, 51 characters of a-z and 2-7, then `a` or `q`")]
pub struct ContentIdError;

/// A content id. Ids sort like their strings, which differs from digest order because `2–7` sort
/// before `a–z`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ContentId([u8; 32]);

impl ContentId {
    /// Hashes `bytes`, which are usually canonical JSON.
    pub fn of(bytes: &[u8]) -> ContentId {
        ContentId(sha256(bytes))
    }

    /// Parses an id in canonical form.
    ///
    /// # Errors
    /// [`ContentIdError`] for any other text.
    pub fn parse(text: &str) -> Result<ContentId, ContentIdError> {
        let base32 = text.strip_prefix('b').ok_or(ContentIdError)?;
        let mut characters: [u8; BASE32_LENGTH] =
            base32.as_bytes().try_into().map_err(|_| ContentIdError)?;
        if characters.iter().any(u8::is_ascii_uppercase) {
            return Err(ContentIdError);
        }
        characters.make_ascii_uppercase();
        let mut digest = [0; 32];
        BASE32_NOPAD
            .decode_mut(&characters, &mut digest)
            .map_err(|_| ContentIdError)?;
        Ok(ContentId(digest))
    }

    /// Like [`ContentId::parse`], for a JSON string.
    pub fn from_json(value: &Value) -> Option<ContentId> {
        ContentId::parse(value.as_str()?).ok()
    }

    /// Wraps a SHA-256 digest, such as a sync item id (05 §2).
    pub const fn from_digest(digest: [u8; 32]) -> ContentId {
        ContentId(digest)
    }

    /// The SHA-256 digest.
    pub const fn digest(&self) -> &[u8; 32] {
        &self.0
    }

    /// The ASCII sort rank of the base32 character at `position`.
    fn rank_of_character(&self, position: usize) -> u8 {
        let bit = position * 5;
        let byte = |index: usize| u16::from(self.0.get(index).copied().unwrap_or(0));
        let two_bytes = byte(bit / 8) << 8 | byte(bit / 8 + 1);
        let value = (two_bytes >> (11 - bit % 8)) as u8 & 0x1F;
        // Values 26 to 31 are encoded as `2` to `7`, which sort first.
        (value + 6) % 32
    }
}

impl Ord for ContentId {
    fn cmp(&self, other: &ContentId) -> Ordering {
        let Some(byte) = self.0.iter().zip(&other.0).position(|(a, b)| a != b) else {
            return Ordering::Equal;
        };
        let bit = byte * 8 + (self.0[byte] ^ other.0[byte]).leading_zeros() as usize;
        let position = bit / 5;
        self.rank_of_character(position)
            .cmp(&other.rank_of_character(position))
    }
}

impl PartialOrd for ContentId {
    fn partial_cmp(&self, other: &ContentId) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for ContentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut characters = [0; BASE32_LENGTH];
        BASE32_NOPAD.encode_mut(&self.0, &mut characters);
        characters.make_ascii_lowercase();
        f.write_str("b")?;
        f.write_str(std::str::from_utf8(&characters).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for ContentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<ContentId> for Value {
    fn from(id: ContentId) -> Value {
        id.to_string().into()
    }
}

impl FromStr for ContentId {
    type Err = ContentIdError;

    fn from_str(text: &str) -> Result<ContentId, ContentIdError> {
        ContentId::parse(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn digests() -> impl Strategy<Value = [u8; 32]> {
        prop_oneof![
            any::<[u8; 32]>(),
            (0usize..32, any::<u8>()).prop_map(|(index, byte)| {
                let mut digest = [0xA5; 32];
                digest[index] = byte;
                digest
            }),
        ]
    }

    proptest! {
        #[test]
        fn id_round_trips_through_its_string(digest in digests()) {
            let id = ContentId::from_digest(digest);
            let text = id.to_string();
            prop_assert_eq!(text.len(), CONTENT_ID_LENGTH);
            prop_assert_eq!(ContentId::parse(&text), Ok(id));
        }

        #[test]
        fn ids_sort_like_their_strings(a in digests(), b in digests()) {
            let a = ContentId::from_digest(a);
            let b = ContentId::from_digest(b);
            prop_assert_eq!(a.cmp(&b), a.to_string().cmp(&b.to_string()));
        }

        #[test]
        fn only_canonical_ids_parse(text in "b[a-z2-7]{51}[a-z2-7]|b?[A-Za-z2-8=]{50,54}") {
            if let Ok(id) = ContentId::parse(&text) {
                prop_assert_eq!(id.to_string(), text);
            }
        }
    }
}
