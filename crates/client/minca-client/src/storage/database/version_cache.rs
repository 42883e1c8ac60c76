//! Keeps the recently used versions of all spaces parsed.

use std::sync::Arc;

use hashlink::LruCache;
use minca_record::content_id::ContentId;
use minca_record::version::Version;

/// The limit on the versions' JSON. A parsed version takes several times as much memory.
const MAX_BYTES: usize = 2 << 20;

/// A space's row number, and a version's id.
type Key = (i64, ContentId);

#[derive(Debug)]
pub(super) struct VersionCache {
    versions: LruCache<Key, Arc<Version>>,
    bytes: usize,
}

impl VersionCache {
    pub(super) fn new() -> VersionCache {
        VersionCache {
            versions: LruCache::new_unbounded(),
            bytes: 0,
        }
    }

    pub(super) fn get(&mut self, space: i64, id: ContentId) -> Option<Arc<Version>> {
        self.versions.get(&(space, id)).cloned()
    }

    pub(super) fn insert(&mut self, space: i64, version: Arc<Version>) {
        self.bytes += size(&version);
        if let Some(replaced) = self.versions.insert((space, version.id()), version) {
            self.bytes -= size(&replaced);
        }
        while self.bytes > MAX_BYTES
            && let Some((_, evicted)) = self.versions.remove_lru()
        {
            self.bytes -= size(&evicted);
        }
    }
}

fn size(version: &Version) -> usize {
    version.signed_part().len() + version.body_json().map_or(0, <[u8]>::len)
}
