//! Accumulates the writes of the open group into a [`Batch`].

use std::collections::{BTreeSet, HashMap};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileRef;

use rows::{Batch, RecordRow, UnbilledBytes, VersionFiles, VersionRow, WaitingWrites};

/// Builds a batch in which each version appears once, however often it changed.
#[derive(Debug, Default)]
pub(super) struct BatchBuilder {
    inserts: Vec<VersionRow>,
    insert_index: HashMap<ContentId, usize>,
    in_bucket: BTreeSet<ContentId>,
    add_bodies: HashMap<ContentId, Vec<u8>>,
    drop_bodies: Vec<ContentId>,
    records: HashMap<String, RecordRow>,
    waiting: WaitingWrites,
    files: HashMap<ContentId, Vec<FileRef>>,
    embargoed: BTreeSet<ContentId>,
    released: HashMap<ContentId, Vec<FileRef>>,
    read_key: Option<Did>,
    listed_read_keys: Vec<Did>,
    unbilled: Option<UnbilledBytes>,
}

impl BatchBuilder {
    pub(super) fn is_empty(&self) -> bool {
        self.inserts.is_empty()
            && self.add_bodies.is_empty()
            && self.waiting.is_empty()
            && self.drop_bodies.is_empty()
            && self.records.is_empty()
            && self.files.is_empty()
            && self.embargoed.is_empty()
            && self.released.is_empty()
            && self.read_key.is_none()
    }

    pub(super) fn set_read_key(&mut self, read_key: Did) {
        self.read_key = Some(read_key);
    }

    pub(super) fn list_read_keys(&mut self, read_keys: Vec<Did>) {
        self.listed_read_keys = read_keys;
    }

    pub(super) fn set_unbilled(&mut self, unbilled: UnbilledBytes) {
        self.unbilled = Some(unbilled);
    }

    pub(super) fn insert(&mut self, row: VersionRow) {
        self.insert_index.insert(row.id, self.inserts.len());
        self.inserts.push(row);
    }

    /// Marks an inserted version as already backed up.
    pub(super) fn mark_in_bucket(&mut self, id: ContentId) {
        self.in_bucket.insert(id);
    }

    /// Adds the body to a stub. The bucket may lack that body.
    pub(super) fn add_body(&mut self, id: ContentId, body: Vec<u8>) {
        self.in_bucket.remove(&id);
        match self.insert_index.get(&id) {
            Some(index) => self.inserts[*index].body = Some(body),
            None => {
                self.add_bodies.insert(id, body);
            }
        }
    }

    /// Schedules the files of a version that this batch stores whole.
    pub(super) fn add_files(&mut self, id: ContentId, files: Vec<FileRef>) {
        self.files.insert(id, files);
    }

    /// Marks a version whose files are not fetched because it does not stand.
    pub(super) fn embargo(&mut self, id: ContentId) {
        self.embargoed.insert(id);
    }

    /// Schedules the files of a previously embargoed version.
    pub(super) fn release(&mut self, id: ContentId, files: Vec<FileRef>) {
        self.released.insert(id, files);
    }

    /// Demotes a version to a stub, which also drops its file references.
    pub(super) fn drop_body(&mut self, id: ContentId) {
        self.files.remove(&id);
        self.embargoed.remove(&id);
        self.released.remove(&id);
        match self.insert_index.get(&id) {
            Some(index) => self.inserts[*index].body = None,
            None if self.add_bodies.remove(&id).is_some() => {}
            None => self.drop_bodies.push(id),
        }
    }

    pub(super) fn set_waiting(&mut self, writes: WaitingWrites) {
        self.waiting = writes;
    }

    pub(super) fn put_record(&mut self, row: RecordRow) {
        self.records.insert(row.key.clone(), row);
    }

    /// Returns the batch and resets the builder.
    pub(super) fn take(&mut self) -> Batch {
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
            embargoed: builder.embargoed.into_iter().collect(),
            released: by_version(builder.released),
            read_key: builder.read_key,
            listed_read_keys: builder.listed_read_keys,
            unbilled: builder.unbilled,
        }
    }
}

fn by_version(files: HashMap<ContentId, Vec<FileRef>>) -> Vec<VersionFiles> {
    let files = files.into_iter();
    let mut files: Vec<VersionFiles> = files
        .map(|(version, files)| VersionFiles { version, files })
        .collect();
    files.sort_by_key(|entry| entry.version);
    files
}
