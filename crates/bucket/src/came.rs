//! What of a version in a segment is looked at before it is judged, or without that.

use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};
use minca_record::segment::SEGMENT_FORMAT;

/// A version as a segment has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Came {
    /// The id it claims.
    pub id: ContentId,
    /// The key of its record.
    pub key: String,
    /// Whether its body came with it.
    pub is_whole: bool,
}

impl Came {
    /// Reads it; `None` for what is no version.
    pub fn read(version: &Value) -> Option<Came> {
        let version = version.as_object()?;
        let text = |name| version.get(name).and_then(Value::as_str);
        Some(Came {
            id: ContentId::parse(text("id")?).ok()?,
            key: text("key")?.to_owned(),
            is_whole: version.get("body").is_some(),
        })
    }
}

/// Every entry of a segment; `None` if it is malformed or has an unknown format.
///
/// The protocol's reader treats such a segment as empty, which must not be mistaken for "safe to delete".
pub fn parse_segment(bytes: &[u8]) -> Option<Vec<Value>> {
    let mut segment = json::read(bytes, json::GREATEST_DEPTH)
        .ok()?
        .into_object()?;
    match (
        segment.get("v")?.whole_number()?,
        segment.remove("versions")?,
    ) {
        (SEGMENT_FORMAT, Value::Array(entries)) => Some(entries),
        _ => None,
    }
}
