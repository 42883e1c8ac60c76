//! Encodes lists as JSON parameters for `json_each`, because SQLite has no arrays.

use minca_record::content_id::ContentId;
use minca_record::hex;
use minca_sync::run::Span;

use crate::codec::span_bounds;
use crate::sql::collection_name::escape;
use crate::sql::param::Value;

/// A JSON array of hex ids, to be read with `unhex(value)`.
pub(super) fn ids_json<'a>(ids: impl IntoIterator<Item = &'a ContentId>) -> String {
    blobs_json(ids.into_iter().map(|id| id.digest().as_slice()))
}

/// A JSON array of hex strings.
pub(super) fn blobs_json<B: AsRef<[u8]>>(blobs: impl IntoIterator<Item = B>) -> String {
    let mut json = String::from("[");
    for blob in blobs {
        if json.len() > 1 {
            json.push(',');
        }
        json.push('"');
        json.push_str(&hex::encode(blob.as_ref()));
        json.push('"');
    }
    json.push(']');
    json
}

/// A JSON array of strings.
pub(super) fn texts_json<T: AsRef<str>>(texts: impl IntoIterator<Item = T>) -> String {
    let values = texts
        .into_iter()
        .map(|text| serde_json::Value::from(text.as_ref()));
    serde_json::Value::Array(values.collect()).to_string()
}

/// A JSON array of the elements of an array parameter, with byte strings in hex.
pub(super) fn values_json(values: &[Value<'_>]) -> String {
    let values = values.iter().map(|value| match value {
        Value::Null => serde_json::Value::Null,
        Value::Bool(value) => (*value).into(),
        Value::Integer(value) => (*value).into(),
        Value::Text(text) => text.as_ref().into(),
        Value::Bytes(bytes) => hex::encode(bytes).into(),
    });
    serde_json::Value::Array(values.collect()).to_string()
}

/// A JSON object with the spans of each collection. A span is an array of its position among all
/// spans, and the timestamp and hex id of its start and of its end.
pub(super) fn spans_json(collections: &[(String, Vec<Span>)]) -> String {
    let mut positions = 0_usize..;
    let members = collections.iter().map(|(name, spans)| {
        let spans = spans.iter().zip(&mut positions).map(|(span, position)| {
            let (from, to) = span_bounds(span);
            let [from_id, to_id] = [&from.1, &to.1].map(|id| hex::encode(id));
            serde_json::json!([position, from.0, from_id, to.0, to_id])
        });
        (escape(name).to_string(), spans.collect())
    });
    serde_json::Value::Object(members.collect()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_escaped_as_json() {
        assert_eq!(texts_json(["a\"b", "ü\\"]), r#"["a\"b","ü\\"]"#);
        assert_eq!(texts_json([""; 0]), "[]");
    }
}
