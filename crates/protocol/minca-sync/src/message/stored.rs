//! Parsing of `stored`, with which a peer acknowledges versions (05 §4).

use minca_record::{
    content_id::ContentId,
    json::{Object, Value},
    protocol::Protocol,
};

use super::MessageError;
use super::version_field::{find_version, skip_plain_string};

/// Maximum number of entries processed in a `stored` (05 §4).
pub const MAX_STORED_IDS: usize = 2000;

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
    let (number, digits) = find_version(message)?;
    Protocol::from_number(number)?;
    message[digits.end..]
        .strip_prefix(br#","type":"stored","ids":["#)?
        .strip_suffix(b"]}}")
}
