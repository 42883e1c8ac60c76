//! The versions of a record other than the visible one: retained versions, and this device's lost edits.

use clock::UnixTime;
use minca_record::content_id::ContentId;

use super::rescue::repetition;
use super::{Record, Replica, WriteError};
use crate::storage::local_store::DatabaseError;

impl Replica {
    /// Returns a record's superseded versions that stand and still have a body, latest first.
    pub(crate) fn earlier_versions(&self, collection: &str, key: &str) -> Vec<Record> {
        let visible = self.record(key).map(|record| record.id);
        self.store
            .whole_versions_at(key)
            .filter(|version| !version.deleted())
            .filter(|version| version.collection() == collection && Some(version.id()) != visible)
            .filter(|version| self.stands(version))
            .filter_map(|version| self.to_record(&version))
            .collect()
    }

    /// Writes a lost edit again as the record's next version, which also dismisses it.
    pub(crate) fn restore_lost_edit(
        &mut self,
        key: &str,
        id: ContentId,
        now: UnixTime,
    ) -> Result<(), WriteError> {
        let edits = self.store.lost_edits().at(key);
        let lost = edits
            .iter()
            .find(|version| version.id() == id)
            .ok_or(WriteError::NoRecord)?;
        let write = repetition(self.space(), lost).ok_or(WriteError::ContentUnavailable)?;
        self.write(write, now)?;
        Ok(())
    }

    /// Erases a lost edit, and the files that nothing else references.
    pub(crate) fn dismiss_lost_edit(&mut self, id: ContentId) -> Result<(), DatabaseError> {
        self.store.erase_lost_edit(&id);
        self.store.commit()?;
        self.sync.remove_freed_files(&mut self.store);
        Ok(())
    }
}
