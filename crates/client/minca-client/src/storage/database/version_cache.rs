//! Keeps the recently used versions of all spaces parsed.

use std::sync::Arc;

use limits::Cache;
use minca_record::content_id::ContentId;
use minca_record::version::Version;

/// The limit on the versions' JSON. A parsed version takes several times as much memory.
const MAX_BYTES: usize = 2 << 20;

/// The key is a space's row number, and a version's id.
#[derive(Debug)]
pub(super) struct VersionCache(Cache<(i64, ContentId), Arc<Version>>);

impl VersionCache {
    pub(super) fn new() -> VersionCache {
        VersionCache(Cache::new(MAX_BYTES))
    }

    pub(super) fn get(&mut self, space: i64, id: ContentId) -> Option<Arc<Version>> {
        self.0.get(&(space, id))
    }

    pub(super) fn insert(&mut self, space: i64, version: Arc<Version>) {
        let bytes = version.signed_part().len() + version.body_json().map_or(0, <[u8]>::len);
        self.0.insert((space, version.id()), version, bytes);
    }
}
