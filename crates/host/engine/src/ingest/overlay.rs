//! Rows that are placed but not yet committed.
//!
//! Judging runs ahead of the commit on the overlay. Serving, sums and acknowledgements see only
//! committed rows. Committed rows stay on the overlay while a read that started before their commit
//! may be in flight.

use std::collections::HashMap;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::version::Version;

use crate::validator::ValidatedVersion;
use rows::{RecordRow, RowSet, VersionMeta};

/// Recently placed rows, each with the number of the group that writes it.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    versions: HashMap<ContentId, (GroupNumber, VersionMeta)>,
    records: HashMap<String, (GroupNumber, RecordRow)>,
    /// Retained first versions, whose bodies may be needed to judge later ones.
    firsts: HashMap<ContentId, (GroupNumber, Arc<ValidatedVersion>)>,
}

/// Identifies a group. Increases in commit order.
pub(super) type GroupNumber = u64;

impl Overlay {
    pub(super) fn version(&self, id: &ContentId) -> Option<&VersionMeta> {
        self.versions.get(id).map(|(_, meta)| meta)
    }

    pub(super) fn record(&self, key: &str) -> Option<&RecordRow> {
        self.records.get(key).map(|(_, row)| row)
    }

    pub(super) fn first(&self, id: &ContentId) -> Option<&Version> {
        let first = self.firsts.get(id);
        first.map(|(_, validated)| &validated.checked.version)
    }

    pub(super) fn put_first(&mut self, group: GroupNumber, first: &Arc<ValidatedVersion>) {
        let version = &first.checked.version;
        if version.seq() == 0 && version.retain() {
            self.firsts.insert(version.id(), (group, Arc::clone(first)));
        }
    }

    pub(super) fn put_version(&mut self, group: GroupNumber, meta: VersionMeta) {
        self.versions.insert(meta.id, (group, meta));
    }

    pub(super) fn put_record(&mut self, group: GroupNumber, row: RecordRow) {
        self.records.insert(row.key.clone(), (group, row));
    }

    pub(super) fn clear(&mut self) {
        self.versions.clear();
        self.records.clear();
        self.firsts.clear();
    }

    /// Drops the rows of groups up to `committed`. No read may be in flight, because its query
    /// omitted them.
    pub(super) fn prune(&mut self, committed: GroupNumber) {
        self.versions.retain(|_, (group, _)| *group > committed);
        self.records.retain(|_, (group, _)| *group > committed);
        self.firsts.retain(|_, (group, _)| *group > committed);
    }
}

/// The rows of a read, with the newer overlay on top.
pub(super) struct View<'a> {
    overlay: &'a Overlay,
    rows: &'a RowSet,
}

impl<'a> View<'a> {
    pub(super) fn new(overlay: &'a Overlay, rows: &'a RowSet) -> View<'a> {
        View { overlay, rows }
    }

    /// A first version that is on the overlay, with its body.
    pub(super) fn placed_first(&self, id: &ContentId) -> Option<&Version> {
        self.overlay.first(id)
    }

    pub(super) fn version(&self, id: &ContentId) -> Option<&VersionMeta> {
        self.overlay
            .version(id)
            .or_else(|| self.rows.versions.get(id))
    }

    pub(super) fn record(&self, key: &str) -> Option<&RecordRow> {
        self.overlay
            .record(key)
            .or_else(|| self.rows.records.get(key))
    }
}
