//! Parses segments into entries, without validating the versions.

use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};
use minca_record::segment::SEGMENT_FORMAT;

/// The identifying fields of an unvalidated version in a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentEntry {
    /// The claimed version id.
    pub id: ContentId,
    /// The record key.
    pub key: String,
    /// Whether the entry includes the body.
    pub is_whole: bool,
}

impl SegmentEntry {
    /// Extracts the fields. Returns `None` if the value is not shaped like a version.
    pub fn from_json(version: &Value) -> Option<SegmentEntry> {
        let version = version.as_object()?;
        let text = |name| version.get(name).and_then(Value::as_str);
        Some(SegmentEntry {
            id: ContentId::parse(text("id")?).ok()?,
            key: text("key")?.to_owned(),
            is_whole: version.get("body").is_some(),
        })
    }
}

/// Parses a segment into its versions, as JSON. Returns `None` if the segment is malformed or has
/// an unknown format.
///
/// The protocol's parser treats a malformed or unknown segment as empty. The host must distinguish
/// such a segment from an empty one, because only an empty segment is safe to delete.
pub fn parse_segment(bytes: &[u8]) -> Option<Vec<Value>> {
    let mut segment = json::from_slice(bytes, json::MAX_PARSE_DEPTH)
        .ok()?
        .into_object()?;
    match (segment.get("v")?.as_u64()?, segment.remove("versions")?) {
        (SEGMENT_FORMAT, Value::Array(entries)) => Some(entries),
        _ => None,
    }
}
