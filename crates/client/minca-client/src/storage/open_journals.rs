//! Keeps one process from opening a space's journal twice, which would fork the device's lines.

use std::collections::HashSet;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use parking_lot::Mutex;

/// The spaces of one state directory whose journals are open.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpenJournals {
    spaces: Arc<Mutex<HashSet<ContentId>>>,
}

impl OpenJournals {
    /// Returns `None` if the space's journal is open.
    pub(crate) fn lock(&self, space: ContentId) -> Option<JournalLock> {
        let is_free = self.spaces.lock().insert(space);
        is_free.then(|| JournalLock {
            journals: self.clone(),
            space,
        })
    }
}

/// Marks a space's journal as open until it is dropped.
pub(crate) struct JournalLock {
    journals: OpenJournals,
    space: ContentId,
}

impl Drop for JournalLock {
    fn drop(&mut self) {
        self.journals.spaces.lock().remove(&self.space);
    }
}
