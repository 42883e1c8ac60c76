//! Identifies the entries of a segment, without validating the versions.

use minca_record::content_id::ContentId;
use minca_record::json::Value;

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
