//! Keeps one process from opening a space's store twice, which would fork the device's lines.

use std::collections::HashSet;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use parking_lot::Mutex;

/// The spaces of one state directory whose stores are open.
#[derive(Clone, Debug, Default)]
pub(crate) struct SpaceLocks {
    spaces: Arc<Mutex<HashSet<ContentId>>>,
}

impl SpaceLocks {
    /// Returns `None` if the space's store is open.
    pub(crate) fn lock(&self, space: ContentId) -> Option<SpaceLock> {
        let is_free = self.spaces.lock().insert(space);
        is_free.then(|| SpaceLock {
            locks: self.clone(),
            space,
        })
    }
}

/// Marks a space's store as open until it is dropped.
pub(crate) struct SpaceLock {
    locks: SpaceLocks,
    space: ContentId,
}

impl Drop for SpaceLock {
    fn drop(&mut self) {
        self.locks.spaces.lock().remove(&self.space);
    }
}
