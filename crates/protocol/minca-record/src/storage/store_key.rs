//! Entry keys of the protocol's store layout (05 §10), in the format that other peers use.

use crate::crypto::content_id::ContentId;
use crate::encoding::file_name::encode_uri_component;

/// The key of the entry for a record's current version.
pub fn current(record_key: &str) -> String {
    format!("r/{record_key}")
}

/// The key of the entry for an edited record's first version.
pub fn first(record_key: &str) -> String {
    format!("g/{record_key}")
}

/// The key of the entry for a superseded, retained version.
pub fn history(record_key: &str, seq: u64, id: ContentId) -> String {
    format!("h/{record_key}/{seq:015}/{id}")
}

/// The key of the sync item for a stored version. `timestamp` is in Unix seconds.
pub fn item(collection: &str, timestamp: u64, id: ContentId) -> String {
    format!("i/{}/{timestamp}/{id}", encode_uri_component(collection))
}
