//! Rows that are placed but not yet committed, and the batch that will write them.
//!
//! Judging runs ahead of the commit on the overlay. Serving, sums and acknowledgements see only
//! committed rows. Committed rows stay on the overlay while a read that started before their commit
//! may be in flight.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileRef;
use minca_record::version::Version;

use crate::rows::{Batch, RecordRow, RowSet, VersionFiles, VersionMeta, VersionRow, WaitingWrites};
use crate::validator::ValidatedVersion;

/// Recently placed rows, each with the number of the group that writes it.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    versions: HashMap<ContentId, (GroupNumber, VersionMeta)>,
    records: HashMap<String, (GroupNumber, RecordRow)>,
    /// Retained first versions, whose bodies may be needed to judge later ones.
    firsts: HashMap<ContentId, (GroupNumber, Arc<ValidatedVersion>)>,
}

/// Identifies a group. Increases in commit order.
pub(crate) type GroupNumber = u64;

impl Overlay {
    pub(crate) fn version(&self, id: &ContentId) -> Option<&VersionMeta> {
        self.versions.get(id).map(|(_, meta)| meta)
    }

    pub(crate) fn record(&self, key: &str) -> Option<&RecordRow> {
        self.records.get(key).map(|(_, row)| row)
    }

    pub(crate) fn first(&self, id: &ContentId) -> Option<&Version> {
        let first = self.firsts.get(id);
        first.map(|(_, validated)| &validated.checked.version)
    }

    pub(crate) fn put_first(&mut self, group: GroupNumber, first: &Arc<ValidatedVersion>) {
        let version = &first.checked.version;
        if version.seq() == 0 && version.retain() {
            self.firsts.insert(version.id(), (group, Arc::clone(first)));
        }
    }

    pub(crate) fn put_version(&mut self, group: GroupNumber, meta: VersionMeta) {
        self.versions.insert(meta.id, (group, meta));
    }

    pub(crate) fn put_record(&mut self, group: GroupNumber, row: RecordRow) {
        self.records.insert(row.key.clone(), (group, row));
    }

    pub(crate) fn clear(&mut self) {
        self.versions.clear();
        self.records.clear();
        self.firsts.clear();
    }

    /// Drops the rows of groups up to `committed`. No read may be in flight, because its query
    /// omitted them.
    pub(crate) fn prune(&mut self, committed: GroupNumber) {
        self.versions.retain(|_, (group, _)| *group > committed);
        self.records.retain(|_, (group, _)| *group > committed);
        self.firsts.retain(|_, (group, _)| *group > committed);
    }
}

/// The rows of a read, with the newer overlay on top.
pub(crate) struct View<'a> {
    pub(crate) overlay: &'a Overlay,
    pub(crate) rows: &'a RowSet,
}

impl View<'_> {
    pub(crate) fn version(&self, id: &ContentId) -> Option<&VersionMeta> {
        self.overlay
            .version(id)
            .or_else(|| self.rows.versions.get(id))
    }

    pub(crate) fn record(&self, key: &str) -> Option<&RecordRow> {
        self.overlay
            .record(key)
            .or_else(|| self.rows.records.get(key))
    }
}

/// Builds a batch in which each version appears once, however often it changed.
#[derive(Debug, Default)]
pub(crate) struct BatchBuilder {
    inserts: Vec<VersionRow>,
    insert_index: HashMap<ContentId, usize>,
    in_bucket: BTreeSet<ContentId>,
    add_bodies: HashMap<ContentId, Vec<u8>>,
    drop_bodies: Vec<ContentId>,
    records: HashMap<String, RecordRow>,
    waiting: WaitingWrites,
    files: HashMap<ContentId, Vec<FileRef>>,
    withheld: BTreeSet<ContentId>,
    released: HashMap<ContentId, Vec<FileRef>>,
    read_key: Option<Did>,
}

impl BatchBuilder {
    pub(crate) fn is_empty(&self) -> bool {
        self.inserts.is_empty()
            && self.add_bodies.is_empty()
            && self.waiting.is_empty()
            && self.drop_bodies.is_empty()
            && self.records.is_empty()
            && self.files.is_empty()
            && self.withheld.is_empty()
            && self.released.is_empty()
            && self.read_key.is_none()
    }

    pub(crate) fn set_read_key(&mut self, set_read_key: Did) {
        self.read_key = Some(set_read_key);
    }

    pub(crate) fn insert(&mut self, row: VersionRow) {
        self.insert_index.insert(row.id, self.inserts.len());
        self.inserts.push(row);
    }

    /// Marks an inserted version as already backed up.
    pub(crate) fn mark_in_bucket(&mut self, id: ContentId) {
        self.in_bucket.insert(id);
    }

    /// Adds the body to a stub. The bucket may lack that body.
    pub(crate) fn add_body(&mut self, id: ContentId, body: Vec<u8>) {
        self.in_bucket.remove(&id);
        match self.insert_index.get(&id) {
            Some(index) => self.inserts[*index].body = Some(body),
            None => {
                self.add_bodies.insert(id, body);
            }
        }
    }

    /// Schedules the files of a version that this batch stores whole.
    pub(crate) fn add_files(&mut self, id: ContentId, add_files: Vec<FileRef>) {
        if !add_files.is_empty() {
            self.files.insert(id, add_files);
        }
    }

    /// Marks a version whose files are not fetched because it does not stand.
    pub(crate) fn withhold(&mut self, id: ContentId) {
        self.withheld.insert(id);
    }

    /// Schedules the files of a previously withheld version.
    pub(crate) fn release(&mut self, id: ContentId, files: Vec<FileRef>) {
        self.released.insert(id, files);
    }

    /// Demotes a version to a stub, which also drops its file references.
    pub(crate) fn drop_body(&mut self, id: ContentId) {
        self.files.remove(&id);
        self.withheld.remove(&id);
        self.released.remove(&id);
        match self.insert_index.get(&id) {
            Some(index) => self.inserts[*index].body = None,
            None if self.add_bodies.remove(&id).is_some() => {}
            None => self.drop_bodies.push(id),
        }
    }

    pub(crate) fn set_waiting(&mut self, writes: WaitingWrites) {
        self.waiting = writes;
    }

    pub(crate) fn put_record(&mut self, row: RecordRow) {
        self.records.insert(row.key.clone(), row);
    }

    /// Returns the batch and resets the builder.
    pub(crate) fn take(&mut self) -> Batch {
        let builder = std::mem::take(self);
        let mut records: Vec<RecordRow> = builder.records.into_values().collect();
        records.sort_by(|a, b| a.key.cmp(&b.key));
        let mut fill: Vec<(ContentId, Vec<u8>)> = builder.add_bodies.into_iter().collect();
        fill.sort_by_key(|(id, _)| *id);
        Batch {
            inserts: builder.inserts,
            in_bucket: builder.in_bucket,
            add_bodies: fill,
            drop_bodies: builder.drop_bodies,
            records,
            waiting: builder.waiting,
            files: by_version(builder.files),
            withheld: builder.withheld.into_iter().collect(),
            released: by_version(builder.released),
            read_key: builder.read_key,
        }
    }
}

fn by_version(files: HashMap<ContentId, Vec<FileRef>>) -> Vec<VersionFiles> {
    let files = files.into_iter();
    let mut files: Vec<VersionFiles> = files
        .map(|(version, files)| VersionFiles { version, files })
        .collect();
    files.sort_by_key(|named| named.version);
    files
}
