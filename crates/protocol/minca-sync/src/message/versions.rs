//! Parsing of `versions` and `push-update`, and ordering of inbound batches (05 §4, §8).

use minca_record::json::{Object, Value};

use super::{Holds, MAX_IDS, MessageError, RequestId, parse_request_id};

/// A batch of versions from a peer.
#[derive(Debug, Clone, PartialEq)]
pub struct Versions {
    /// The id of the `want` being answered. The caller must ignore the message unless that request
    /// is in flight, and ignore versions that it did not request. `None` if the peer sent the
    /// versions because it found that we lack them.
    pub id: Option<RequestId>,
    /// Unvalidated entries. If there is no `id`, they are truncated to [`MAX_IDS`].
    pub versions: Vec<Value>,
}

/// A version a peer just wrote.
#[derive(Debug, Clone, PartialEq)]
pub struct PushUpdate {
    /// The version, validated only as an object with a string `collection`.
    pub version: Object,
}

impl Versions {
    pub(super) fn from_json(object: &mut Object) -> Result<Self, MessageError> {
        let id = if object.contains("id") {
            Some(parse_request_id(object)?)
        } else {
            None
        };
        let Some(Value::Array(mut versions)) = object.remove("versions") else {
            return Err(MessageError::InvalidVersions);
        };
        if id.is_none() {
            versions.truncate(MAX_IDS);
        }
        Ok(Self { id, versions })
    }
}

impl PushUpdate {
    pub(super) fn from_json(object: &mut Object) -> Result<Self, MessageError> {
        let version = object.remove("version").and_then(Value::into_object);
        let version = version.ok_or(MessageError::InvalidVersions)?;
        match collection(&version) {
            Some(_) => Ok(Self { version }),
            None => Err(MessageError::InvalidVersions),
        }
    }
}

/// Filters and orders an inbound batch for ingest (05 §8, steps 1 to 3).
///
/// Keeps objects whose `collection` is a string included in `holds`. Sorts `sys.collection`
/// versions first, then by `seq`. A missing or non-numeric `seq` sorts last.
pub fn prepare_batch(versions: Vec<Value>, holds: &Holds) -> Vec<Object> {
    let mut batch: Vec<Object> = versions
        .into_iter()
        .filter_map(Value::into_object)
        .filter(|version| collection(version).is_some_and(|name| holds.includes(name)))
        .collect();
    batch.sort_by(|a, b| {
        let rank = |version| collection(version) != Some("sys.collection");
        rank(a)
            .cmp(&rank(b))
            .then_with(|| seq(a).total_cmp(&seq(b)))
    });
    batch
}

fn collection(version: &Object) -> Option<&str> {
    version.str_member("collection")
}

fn seq(version: &Object) -> f64 {
    let seq = version.get("seq").and_then(Value::as_f64);
    seq.map_or(f64::INFINITY, |seq| seq + 0.0)
}
