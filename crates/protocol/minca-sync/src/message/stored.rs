//! Parsing of `stored`, with which a peer acknowledges versions (05 §4).

use minca_record::{
    content_id::ContentId,
    json::{Object, Value},
};

use super::MessageError;

/// Maximum number of entries processed in a `stored` (05 §4).
pub const MAX_STORED_IDS: usize = 2000;

/// The longest DID or id, in bytes, that [`is_plain_stored`] accepts.
const MAX_PLAIN_STRING_BYTES: usize = 128;

/// An acknowledgement that the peer has stored these versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// The version ids among the first [`MAX_STORED_IDS`] strings.
    pub ids: Vec<ContentId>,
}

impl Stored {
    pub(super) fn from_json(object: &Object) -> Result<Self, MessageError> {
        let entries = object.get("ids").and_then(Value::as_array);
        Ok(Self {
            ids: entries
                .ok_or(MessageError::InvalidIds)?
                .iter()
                .filter_map(Value::as_text)
                .take(MAX_STORED_IDS)
                .filter_map(|text| ContentId::parse(text.as_str()?).ok())
                .collect(),
        })
    }
}

/// Whether a data message, including its envelope, is a `stored` in exactly the form that clients
/// write (04 §9, 05 §4). The check allocates nothing.
///
/// Every accepted message parses as a `stored` with at most [`MAX_STORED_IDS`] entries. A `stored`
/// with whitespace, escapes, other members or another member order is not accepted, so `false`
/// means only that the message must be parsed.
pub fn is_plain_stored(message: &[u8]) -> bool {
    let Some(mut ids) = plain_id_list(message) else {
        return false;
    };
    for _ in 0..MAX_STORED_IDS {
        match skip_plain_string(ids) {
            Some([]) => return true,
            Some([b',', rest @ ..]) => ids = rest,
            _ => return false,
        }
    }
    false
}

/// Returns the text between the brackets of `ids`, if all the text around it has the plain form.
fn plain_id_list(message: &[u8]) -> Option<&[u8]> {
    let from = message.strip_prefix(br#"{"type":"sync","from":"#)?;
    skip_plain_string(from)?
        .strip_prefix(br#","payload":{"v":8,"type":"stored","ids":["#)?
        .strip_suffix(b"]}}")
}

/// Returns the text after a leading JSON string that has only ASCII letters, digits and colons.
fn skip_plain_string(text: &[u8]) -> Option<&[u8]> {
    let contents = text.strip_prefix(b"\"")?;
    let length = contents
        .iter()
        .take(MAX_PLAIN_STRING_BYTES)
        .take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b':')
        .count();
    contents[length..].strip_prefix(b"\"")
}
