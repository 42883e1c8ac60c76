//! Encodes lists as JSON parameters for `json_each`, because SQLite has no arrays.

use minca_record::content_id::ContentId;
use minca_record::hex;
use minca_sync::run::Span;

use crate::codec::span_bounds;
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

/// A JSON array with the timestamp and hex id of each span's lower and upper bound.
pub(super) fn spans_json(spans: &[Span]) -> String {
    let spans = spans.iter().map(|span| {
        let (from, to) = span_bounds(span);
        serde_json::json!([from.0, hex::encode(&from.1), to.0, hex::encode(&to.1)])
    });
    serde_json::Value::Array(spans.collect()).to_string()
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
