//! Host-side parsing of the client's hello (04 §5.3 step 4, §6.1).

use minca_record::did::Did;
use minca_record::json::{Object, Value};

use super::{MAX_EARLIER_READ_KEYS, Nonce, parse_object};
use crate::{close::Close, frame::Frame};

/// Maximum size of a handshake message in either direction (04 §7.1).
pub const MAX_HANDSHAKE_BYTES: usize = 65_536;

/// Maximum length of a `did` after the `did:key:z` prefix.
const MAX_DID_CHARACTERS: usize = 250;

/// A well-formed hello whose signatures have not been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The client's session DID as sent. It may not be a valid DID.
    pub did: Box<str>,
    /// The client's nonce, which the welcome signs.
    pub nonce: Nonce,
    pub(super) sig: Option<Box<str>>,
    pub(super) read: Option<Box<str>>,
    pub(super) read_key: ReadKey,
    /// `(readKey, read)` pairs from the first four entries of `earlier`. Entries without a string
    /// `readKey` are skipped.
    pub(super) earlier: Vec<(Box<str>, Option<Box<str>>)>,
}

impl Hello {
    /// The read keys that the hello claims to prove, at most five. Empty if its `read` names no
    /// key, which implies the host's current one.
    pub fn read_keys(&self) -> Vec<Did> {
        let ReadKey::Named(newest) = &self.read_key else {
            return Vec::new();
        };
        let keys = std::iter::once(newest).chain(self.earlier.iter().map(|(key, _)| key));
        keys.filter_map(|key| Did::parse(key).ok()).collect()
    }
}

/// The read key a hello claims to prove.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ReadKey {
    /// No key is named, which implies the host's current read key.
    Current,
    /// An explicitly named key.
    Named(Box<str>),
    /// A string with lone surrogates, which matches no key.
    Invalid,
}

/// Parses the client's first message.
///
/// # Errors
/// Returns [`Close::TooBig`] above [`MAX_HANDSHAKE_BYTES`], or [`Close::ExpectedHello`] if the
/// message is not a well-formed hello.
pub fn parse_hello(message: Frame<'_>) -> Result<Hello, Close> {
    let (Frame::Text(bytes) | Frame::Binary(bytes)) = message;
    if bytes.len() > MAX_HANDSHAKE_BYTES {
        return Err(Close::TooBig);
    }
    let object = parse_object(message, "hello").ok_or(Close::ExpectedHello)?;
    hello_from_json(&object).ok_or(Close::ExpectedHello)
}

fn hello_from_json(object: &Object) -> Option<Hello> {
    let did = object.str_member("did")?;
    let nonce = Nonce::parse(object.str_member("nonce")?)?;
    if !looks_like_a_did(did) {
        return None;
    }
    let earlier = object.get("earlier").and_then(Value::as_array);
    Some(Hello {
        did: did.into(),
        nonce,
        sig: string_field(object, "sig"),
        read: string_field(object, "read"),
        read_key: match object.get("readKey").and_then(Value::as_text) {
            None => ReadKey::Current,
            Some(text) => text
                .as_str()
                .map_or(ReadKey::Invalid, |text| ReadKey::Named(text.into())),
        },
        earlier: earlier
            .unwrap_or_default()
            .iter()
            .take(MAX_EARLIER_READ_KEYS)
            .filter_map(|entry| {
                let entry = entry.as_object()?;
                Some((string_field(entry, "readKey")?, string_field(entry, "read")))
            })
            .collect(),
    })
}

/// `^did:key:z[1-9A-HJ-NP-Za-km-z]{1,250}$`
fn looks_like_a_did(text: &str) -> bool {
    let Some(rest) = text.strip_prefix("did:key:z") else {
        return false;
    };
    (1..=MAX_DID_CHARACTERS).contains(&rest.len())
        && rest
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() && !matches!(byte, b'0' | b'I' | b'O' | b'l'))
}

fn string_field(object: &Object, name: &str) -> Option<Box<str>> {
    object.str_member(name).map(Box::from)
}
