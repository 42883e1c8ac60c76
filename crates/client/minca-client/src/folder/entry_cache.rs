//! [`EntryCache`], which loads a space's entry again only if its files have changed.

use std::fmt;
use std::sync::Arc;

use limits::Cache;
use minca_record::content_id::ContentId;
use parking_lot::Mutex;

use super::entry::SpaceEntry;
use super::spaces;
use crate::storage::StorageError;
use crate::storage::registry::{Fingerprint, Registry};

const MAX_ENTRIES: usize = 4096;

/// The loaded entries. Each fingerprint is taken before its load, so a write during the load makes
/// the result outdated.
pub(super) struct EntryCache {
    entries: Mutex<Cache<ContentId, Arc<(Fingerprint, SpaceEntry)>>>,
    list: Mutex<Option<(Fingerprint, Vec<SpaceEntry>)>>,
}

impl EntryCache {
    pub(super) fn new() -> EntryCache {
        EntryCache {
            entries: Mutex::new(Cache::new(MAX_ENTRIES)),
            list: Mutex::default(),
        }
    }

    pub(super) fn load(
        &self,
        registry: &Registry,
        id: ContentId,
    ) -> Result<Option<SpaceEntry>, StorageError> {
        let fingerprint = registry.fingerprint_of(&spaces::LOADED, id)?;
        let cached = self.entries.lock().get(&id);
        if let Some(cached) = cached
            && cached.0 == fingerprint
        {
            return Ok(Some(cached.1.clone()));
        }

        let entry = spaces::load(registry, id)?;
        if let Some(entry) = &entry {
            let loaded = Arc::new((fingerprint, entry.clone()));
            self.entries.lock().insert(id, loaded, 1);
        }
        Ok(entry)
    }

    /// Returns the spaces that are not retired, sorted by id. Calls `on_skipped` for each one that
    /// cannot be loaded.
    pub(super) fn list(
        &self,
        registry: &Registry,
        mut on_skipped: impl FnMut(StorageError),
    ) -> Result<Vec<SpaceEntry>, StorageError> {
        let fingerprint = registry.fingerprint()?;
        if let Some((known, list)) = &*self.list.lock()
            && *known == fingerprint
        {
            return Ok(list.clone());
        }

        let mut ids = spaces::ids(registry)?;
        for retired in registry.list(spaces::RETIRED)? {
            ids.remove(&retired);
        }
        let mut list = Vec::new();
        let mut is_complete = true;
        for id in ids {
            match self.load(registry, id) {
                Ok(entry) => list.extend(entry),
                Err(error) => {
                    is_complete = false;
                    on_skipped(error);
                }
            }
        }
        *self.list.lock() = is_complete.then(|| (fingerprint, list.clone()));
        Ok(list)
    }
}

impl fmt::Debug for EntryCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EntryCache(..)")
    }
}
