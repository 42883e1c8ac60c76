//! Imports the deleted and overwritten records of an earlier copy of a space as lost edits.
//!
//! The import stores no version, so the space stays as it is. It reads the segments twice, so that
//! only one segment's bodies are in memory: first to find each record's latest standing version,
//! and then to keep the versions that this device has replaced.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use minca_access::history::Verdict;
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, file_refs};
use minca_record::segment::{SegmentName, segment_versions};
use minca_record::version::{self, Version, supersedes};
use minca_sync::message::is_system;

use super::RestoreProblem;
use super::segments::{self, has_known_format, is_valid_copy};
use crate::model::space::OpenedBody;
use crate::replica::Replica;
use crate::replica::protocol::lost_edits::{RecordVersions, outranks};
use crate::storage::StorageError;
use crate::storage::directory::Directory;
use crate::storage::files::{FileMirror, FileStore, chunk_indexes};
use crate::storage::local_store::mirror_index::SegmentKey;

/// hub's records refer to version ids, so a restored one would corrupt the folder's history.
const HUB_PREFIX: &str = "hub.";

/// The result of [`Client::import_lost_edits`](crate::Client::import_lost_edits).
#[derive(Debug, Default)]
#[non_exhaustive]
#[must_use = "an import can be incomplete"]
pub struct ImportReport {
    /// The number of new lost edits.
    pub imported: usize,
    /// The number of versions that were lost edits already.
    pub already_kept: usize,
    /// The number of records whose latest version in the copy has not reached this device. They
    /// were skipped.
    pub unknown: usize,
    /// Whether the copy has records of hub, which were skipped.
    pub has_hub_records: bool,
    /// What is damaged or missing in the copy. Empty if the import is complete.
    pub problems: Vec<RestoreProblem>,
}

/// A record's latest standing version in the copy.
struct Latest {
    seq: u64,
    id: ContentId,
    /// The index of a segment that has the whole version.
    segment: Option<usize>,
}

/// One space in a directory that is only read.
pub(crate) struct EarlierCopy {
    space: ContentId,
    writers: Directory,
    files: FileMirror,
    files_path: PathBuf,
    segments: Vec<SegmentKey>,
    /// Whether each file that was copied so far is complete.
    copied_files: HashMap<FileId, bool>,
    report: ImportReport,
}

impl EarlierCopy {
    /// Lists the copy's segments. If no intact segment has a version of `space`, this fails with
    /// the problems that may explain it.
    pub(crate) fn open(
        root: &Directory,
        space: ContentId,
    ) -> Result<EarlierCopy, Vec<RestoreProblem>> {
        let mut copy = EarlierCopy {
            space,
            writers: root.join(space),
            files: FileMirror::new(root, space),
            files_path: FileMirror::space_path(root, space),
            segments: Vec::new(),
            copied_files: HashMap::new(),
            report: ImportReport::default(),
        };

        match segments::list(&copy.writers.clone(), |error| copy.note_unreadable(error)) {
            Ok(listed) => copy.segments = listed.into_keys().collect(),
            Err(error) => copy.note_unreadable(&error),
        }

        for index in 0..copy.segments.len() {
            if copy.read(index).iter().any(|entry| copy.is_signed(entry)) {
                return Ok(copy);
            }
        }
        Err(copy.report.problems)
    }

    /// Adds the lost edits to `replica`. An error is a failure of this device, never of the copy.
    pub(crate) fn import(mut self, replica: &mut Replica) -> Result<ImportReport, StorageError> {
        let mut wanted: BTreeMap<usize, HashSet<ContentId>> = BTreeMap::new();
        let mut stubs = 0;
        for latest in self.find_latest(replica) {
            let Some(stored) = replica.store.get(&latest.id) else {
                self.report.unknown += 1;
                continue;
            };
            if stored.deleted() || !is_replaced(replica, &stored) {
                continue;
            }
            match latest.segment {
                Some(index) => _ = wanted.entry(index).or_default().insert(latest.id),
                None => stubs += 1,
            }
        }

        let mut unreadable = 0;
        for (index, mut ids) in wanted {
            for entry in self.read(index) {
                // The copy may have changed since the first reading.
                let is_wanted =
                    ids.contains(&entry.id()) && !entry.is_stub() && self.is_valid(&entry, replica);
                if !is_wanted {
                    continue;
                }
                ids.remove(&entry.id());
                if replica.space().open(&entry) == OpenedBody::Unreadable {
                    unreadable += 1;
                } else {
                    self.keep(&entry, replica)?;
                }
            }
            stubs += ids.len();
            replica.store.commit()?;
        }

        if stubs > 0 {
            self.note(RestoreProblem::MissingBodies(stubs));
        }
        if unreadable > 0 {
            self.note(RestoreProblem::MissingKey {
                records: unreadable,
            });
        }

        // This moves the files to the data folder.
        replica.sync_mirrors()?;
        Ok(self.report)
    }

    /// Judges the versions by this device's access history, which knows the later reductions too.
    fn find_latest(&mut self, replica: &Replica) -> Vec<Latest> {
        let mut records: HashMap<(String, String), Latest> = HashMap::new();
        for index in 0..self.segments.len() {
            for entry in self.read(index) {
                let collection = entry.collection();
                self.report.has_hub_records |= collection.starts_with(HUB_PREFIX);
                if is_system(collection)
                    || collection.starts_with(HUB_PREFIX)
                    || replica.is_rescued_by_app(collection)
                {
                    continue;
                }

                // An altered entry still shows that the copy had its version, so no earlier version
                // may take its place.
                let is_valid = self.is_valid(&entry, replica);
                let stored = if is_valid {
                    None
                } else {
                    self.note_damaged(index);
                    replica.store.get(&entry.id())
                };
                let Some(version) = stored.as_deref().or(is_valid.then_some(&entry)) else {
                    continue;
                };

                let found = Latest {
                    seq: version.seq(),
                    id: version.id(),
                    segment: (is_valid && !version.is_stub()).then_some(index),
                };
                let record = (version.collection().to_owned(), version.key().to_owned());
                let is_better = records.get(&record).is_none_or(|known| {
                    supersedes(found.seq, found.id, known.seq, known.id)
                        || (found.id == known.id && known.segment.is_none())
                });
                // A stub, or a version that this device lacks, may have no verdict.
                if is_better
                    && matches!(
                        replica.gatekeeper().verdict(version, &replica.store),
                        Verdict::Stands | Verdict::NotYet
                    )
                {
                    records.insert(record, found);
                }
            }
        }
        records.into_values().collect()
    }

    /// Stages a replaced version as a lost edit, unless readers see the same content.
    fn keep(&mut self, edit: &Version, replica: &mut Replica) -> Result<(), StorageError> {
        let record = RecordVersions::of(edit, replica.gatekeeper(), &replica.store);
        let is_shown = |visible: Arc<Version>| record.has_same_content(&visible, edit);
        if !replica.stands(edit) || record.visible().is_some_and(is_shown) {
            return Ok(());
        }

        // The files come first, so that a crash leaves no edit without its files.
        let mut kept = replica.store.lost_edits().all_at(edit.key()).into_iter();
        let is_kept = kept.any(|other| other.id() == edit.id() && replica.is_offered(&other));
        for file in file_refs(edit) {
            let files = replica.sync.files_mut();
            if !((is_kept && files.is_complete(&file.id)) || self.copy_file(&file.id, files)?) {
                self.report.problems.push(RestoreProblem::MissingFile {
                    file: file.id,
                    record: edit.key().to_owned(),
                });
            }
        }

        if is_kept {
            self.report.already_kept += 1;
        } else {
            replica.store.lost_edits().keep_imported(edit);
            self.report.imported += 1;
        }
        Ok(())
    }

    /// Returns whether this device now has the whole file.
    fn copy_file(&mut self, id: &FileId, files: &mut dyn FileStore) -> Result<bool, StorageError> {
        if let Some(is_complete) = self.copied_files.get(id) {
            return Ok(*is_complete);
        }
        let is_complete = cache_file(&self.files, files, id).map_err(|error| {
            let cause = format!("cannot copy {id} to this device: {error}");
            StorageError::at(&self.files_path)(io::Error::new(error.kind(), cause))
        })?;
        self.copied_files.insert(*id, is_complete);
        Ok(is_complete)
    }

    /// Returns a segment's well-formed entries, which are unchecked. Notes a damaged segment.
    fn read(&mut self, index: usize) -> Vec<Version> {
        let key = &self.segments[index];
        let bytes = match segments::read_existing(&self.writers, key) {
            Ok(bytes) => bytes,
            Err(error) => {
                self.note_unreadable(&error);
                return Vec::new();
            }
        };
        if !SegmentName::parse(&key.1).is_some_and(|name| name.matches(&bytes))
            || !has_known_format(&bytes)
        {
            self.note_damaged(index);
            return Vec::new();
        }

        let entries = segment_versions(&bytes);
        let count = entries.len();
        let versions: Vec<Version> = entries.into_iter().flat_map(Version::from_json).collect();
        if versions.len() < count {
            self.note_damaged(index);
        }
        versions
    }

    fn is_valid(&self, entry: &Version, replica: &Replica) -> bool {
        is_valid_copy(entry, &replica.store) || self.is_signed(entry)
    }

    fn is_signed(&self, entry: &Version) -> bool {
        version::check(entry.object().clone().into(), self.space).is_ok()
    }

    fn note_damaged(&mut self, index: usize) {
        let path = segments::path(&self.writers, &self.segments[index]);
        self.note(RestoreProblem::DamagedSegment(path));
    }

    fn note_unreadable(&mut self, error: &StorageError) {
        self.note(RestoreProblem::Unreadable(error.to_string()));
    }

    fn note(&mut self, problem: RestoreProblem) {
        if !self.report.problems.contains(&problem) {
            self.report.problems.push(problem);
        }
    }
}

/// Returns whether readers see a later version of the record.
fn is_replaced(replica: &Replica, version: &Version) -> bool {
    let record = RecordVersions::of(version, replica.gatekeeper(), &replica.store);
    record
        .visible()
        .is_some_and(|visible| outranks(&visible, version))
}

/// Copies a file's intact chunks to the cache, and returns whether all were intact. A copy in the
/// data folder is not enough, because it may belong to another writer, who will delete it.
fn cache_file(source: &FileMirror, files: &mut dyn FileStore, id: &FileId) -> io::Result<bool> {
    let Some(list) = source.chunk_list(id).or(files.chunk_list(id)?) else {
        return Ok(false);
    };
    files.begin(&list)?;

    let mut is_complete = true;
    for index in chunk_indexes(&list) {
        let chunk = match source.chunk(&list, index) {
            None => files.chunk(id, index)?,
            chunk => chunk,
        };
        match chunk {
            Some(chunk) => files.put_chunk(id, index, &chunk)?,
            None => is_complete = false,
        }
    }
    Ok(is_complete)
}
