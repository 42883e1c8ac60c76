//! Reads what an unvalidated version claims about itself. The claims only decide how a version is
//! queued and filtered; validation checks them later.

use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};
use minca_record::requirement::is_access_collection;

/// The claimed id, if it is well-formed.
pub(crate) fn id(version: &Object) -> Option<ContentId> {
    ContentId::parse(version.get("id")?.as_str()?).ok()
}

pub(crate) fn collection(version: &Object) -> &str {
    let collection = version.get("collection").and_then(Value::as_str);
    collection.unwrap_or_default()
}

/// Whether the version claims to be an access change or a delete.
pub(crate) fn is_change(version: &Object) -> bool {
    let collection = version.get("collection").and_then(Value::as_text);
    collection.is_some_and(is_access_collection) || is_delete(version)
}

pub(crate) fn are_all_changes(versions: &[Value]) -> bool {
    let mut versions = versions.iter();
    versions.all(|version| version.as_object().is_some_and(is_change))
}

fn is_delete(version: &Object) -> bool {
    version.get("deleted").and_then(Value::as_bool) == Some(true)
}
