//! Parsing of `stored`, with which a peer acknowledges versions (05 §4).

use minca_record::{
    content_id::ContentId,
    json::{Object, Value},
};

use super::MessageError;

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
