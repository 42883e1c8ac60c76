//! Converts the store's errors and rows for the engine.

use engine::StoreFailure;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{self, Value};
use store::StoreError;

/// Translates a store error for the engine.
pub(crate) fn to_store_failure(error: StoreError) -> StoreFailure {
    match error {
        StoreError::Fenced | StoreError::NotHosted | StoreError::Deleting => StoreFailure::NotOwner,
        StoreError::Unavailable(_)
        | StoreError::Aborted(_)
        | StoreError::Corrupt(_)
        | StoreError::UnknownSchema { .. } => StoreFailure::Unavailable,
    }
}

/// Parses a stored constitution. The stored form omits the `id` field, which is always the id of
/// `space`.
pub(crate) fn parse_constitution(space: ContentId, canonical: &[u8]) -> Option<Constitution> {
    let Ok(Value::Object(mut object)) = json::from_slice(canonical, json::MAX_MESSAGE_DEPTH) else {
        return None;
    };
    object.insert("id", space.to_string());
    Constitution::check(Value::Object(object)).ok()
}
