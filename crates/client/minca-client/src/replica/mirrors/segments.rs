//! Pulls, pushes and compacts the segments of one space in one mirror (05 §16.4).
//!
//! A segment is read again when its stamp changes, even this writer's own, so a lost or damaged
//! segment is noticed and its versions are pushed again.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::path::PathBuf;

use minca_record::content_id::ContentId;
use minca_record::json::{Value, count_values};
use minca_record::segment::{SegmentName, SegmentWriter, segment_versions};
use minca_record::version::{Version, check_body};

use crate::replica::Replica;
use crate::replica::protocol::{Effect, Event};
use crate::storage::directory::{Directory, Stamp};
use crate::storage::local_store::mirror_index::{MirrorIndex, Segment, SegmentKey, Status};
use crate::storage::local_store::{Checked, LocalStore};
use crate::storage::writer::WriterState;
use crate::storage::{StorageError, Warnings};

/// Larger segments are skipped.
const MAX_SEGMENT_BYTES: u64 = 64 << 20;
/// Segments with more JSON values are skipped, because each value takes memory when it is parsed.
/// One message of the largest size can have this many, and so can a segment that this client
/// writes.
const MAX_SEGMENT_VALUES: usize = 1 << 23;
/// A new segment is finished once it reaches this size.
const TARGET_SEGMENT_BYTES: usize = 1 << 20;
/// Segments below this size are merged once there are [`MAX_SMALL_SEGMENTS`] of them.
const SMALL_SEGMENT_BYTES: usize = 256 << 10;
const MAX_SMALL_SEGMENTS: usize = 8;
/// Bounds a pull while other writers keep changing the mirror.
const MAX_PULL_PASSES: usize = 4;

/// Returns whether reading a segment again may store more of it.
fn may_be_unblocked(segment: &Segment, replica: &Replica) -> bool {
    match segment.status {
        Status::Pending(revision) => revision != replica.store.revision(),
        Status::PartlyRefused(length) => length != replica.gatekeeper().history().len(),
        Status::Stored | Status::Damaged => false,
    }
}

/// Lists the segments of all store writers. `skip` receives the error of each writer that cannot be
/// listed.
pub(super) fn list(
    writers: &Directory,
    mut skip: impl FnMut(&StorageError),
) -> Result<BTreeMap<SegmentKey, Stamp>, StorageError> {
    let mut listed = BTreeMap::new();
    for writer in writers.subdirectories()? {
        let directory = writers.join(&writer);
        let stamps = directory.files().and_then(|mut names| {
            names.retain(|name| SegmentName::parse(name).is_some());
            directory.stamps(names)
        });
        let with_writer = |(name, stamp)| ((writer.clone(), name), stamp);
        match stamps {
            Ok(stamps) => listed.extend(stamps.into_iter().map(with_writer)),
            Err(error) => skip(&error),
        }
    }
    Ok(listed)
}

pub(super) fn path(writers: &Directory, (writer, name): &SegmentKey) -> PathBuf {
    writers.join(writer).path(name)
}

fn counter_of((_, name): &SegmentKey) -> u64 {
    SegmentName::parse(name).map_or(0, |parsed| parsed.counter)
}

/// Returns whether a segment that matches its hash has a format that this release reads.
pub(super) fn has_known_format(segment: &[u8]) -> bool {
    !segment_versions(segment).is_empty()
        || segment == SegmentWriter::in_format_of(segment).finish()
}

/// Returns `None` if the segment has vanished.
fn read(writers: &Directory, key: &SegmentKey) -> Result<Option<Vec<u8>>, StorageError> {
    match writers.join(&key.0).read(&key.1, MAX_SEGMENT_BYTES)? {
        Some(bytes) if count_values(&bytes) > MAX_SEGMENT_VALUES => {
            let cause = format!("the file has more than {MAX_SEGMENT_VALUES} values");
            let error = io::Error::new(io::ErrorKind::FileTooLarge, cause);
            Err(StorageError::at(&path(writers, key))(error))
        }
        bytes => Ok(bytes),
    }
}

/// Like [`read`], but fails if the segment has vanished.
pub(super) fn read_existing(
    writers: &Directory,
    key: &SegmentKey,
) -> Result<Vec<u8>, StorageError> {
    let vanished = || StorageError::at(&path(writers, key))(io::ErrorKind::NotFound.into());
    read(writers, key)?.ok_or_else(vanished)
}

/// Returns whether a readable segment has an entry that satisfies `predicate`. The entries are
/// unchecked.
pub(super) fn any_entry(writers: &Directory, mut predicate: impl FnMut(Value) -> bool) -> bool {
    let listed = list(writers, |_| {}).unwrap_or_default();
    listed.keys().any(|key| {
        let bytes = read_existing(writers, key).unwrap_or_default();
        segment_versions(&bytes).into_iter().any(&mut predicate)
    })
}

/// The result of [`read_versions`].
#[derive(Default)]
pub(crate) struct MirroredVersions {
    /// The versions with a valid copy. A value is true if such a copy is whole.
    pub(crate) versions: BTreeMap<ContentId, bool>,
    /// The segments that do not match their hash, or have an unknown format.
    pub(crate) damaged: BTreeSet<PathBuf>,
}

/// Reads every segment. `is_valid` judges each copy of a version. Fails if a segment cannot be
/// read, or is compacted meanwhile.
pub(crate) fn read_versions(
    writers: &Directory,
    is_valid: impl Fn(&Version) -> bool,
) -> Result<MirroredVersions, StorageError> {
    let mut found = MirroredVersions::default();
    for writer in writers.subdirectories()? {
        for name in writers.join(&writer).files()? {
            let Some(parsed) = SegmentName::parse(&name) else {
                continue;
            };
            let key = (writer.clone(), name);
            let bytes = read_existing(writers, &key)?;
            if !parsed.matches(&bytes) || !has_known_format(&bytes) {
                found.damaged.insert(path(writers, &key));
                continue;
            }
            let copies = segment_versions(&bytes)
                .into_iter()
                .flat_map(Version::from_json);
            for copy in copies.filter(&is_valid) {
                *found.versions.entry(copy.id()).or_default() |= !copy.is_stub();
            }
        }
    }
    Ok(found)
}

/// The segments of one space in one mirror.
pub(super) struct SegmentMirror {
    writers: Directory,
    index: MirrorIndex,
    /// The segments as of the last pull.
    segments: BTreeMap<SegmentKey, Segment>,
    /// Why the last pull could not read a segment or a writer's directory.
    read_error: Option<String>,
    /// The versions whose last copy in the mirror has vanished or changed.
    lost: HashSet<ContentId>,
    warnings: Warnings,
}

impl SegmentMirror {
    pub(super) fn new(writers: Directory, index: MirrorIndex, warnings: Warnings) -> SegmentMirror {
        SegmentMirror {
            writers,
            index,
            segments: BTreeMap::new(),
            read_error: None,
            lost: HashSet::new(),
            warnings,
        }
    }

    pub(super) fn index(&self) -> &MirrorIndex {
        &self.index
    }

    pub(super) fn directory_of(&self, writer: &str) -> Directory {
        self.writers.join(writer)
    }

    pub(super) fn take_lost(&mut self) -> HashSet<ContentId> {
        std::mem::take(&mut self.lost)
    }

    /// Makes the next pull read every segment.
    pub(super) fn forget_all(&mut self) {
        for (_, segment) in self.index.segments() {
            self.index.remove(segment);
        }
    }

    /// Passes the unread segments through the gatekeeper, and appends the new versions to `pulled`.
    /// Returns whether any segment was read or has vanished.
    pub(super) fn pull(
        &mut self,
        replica: &mut Replica,
        writer: &mut WriterState,
        pulled: &mut Vec<ContentId>,
    ) -> Result<bool, StorageError> {
        let mut has_changed = false;
        let mut displaced = Vec::new();

        for _ in 0..MAX_PULL_PASSES {
            self.read_error = None;
            let listed = list(&self.writers.clone(), |error| {
                self.skip("a store writer was skipped", error)
            })?;
            let mut outdated = self.load_index(&listed);

            let mut any_vanished = false;
            for (key, stamp) in listed {
                let known = self.segments.get(&key);
                if known.is_some_and(|segment| !may_be_unblocked(segment, replica)) {
                    continue;
                }
                match read(&self.writers, &key) {
                    Ok(Some(bytes)) => {
                        let (versions, status) = ingest(&key, &bytes, replica, pulled)?;
                        if status == Status::Damaged {
                            let context = "an incomplete or damaged segment was skipped";
                            self.warnings
                                .report(context, &path(&self.writers, &key).display());
                        }
                        // The segment that proves a key's reuse must be read again until that is
                        // recorded.
                        if let Some(reused) = replica.key_to_retire {
                            writer.retire(reused)?;
                        }

                        let is_small = bytes.len() < SMALL_SEGMENT_BYTES;
                        let segment = self.index.add(&key, stamp, is_small, status, &versions);
                        outdated.extend(self.segments.insert(key, segment));
                        has_changed = true;
                    }
                    // Its writer compacted it into a segment that the listing may have missed.
                    Ok(None) => any_vanished = true,
                    Err(error) => self.skip("a segment was skipped", &error),
                }
            }

            for segment in outdated {
                displaced.extend(self.index.versions_of(&segment));
                self.index.remove(segment);
                has_changed = true;
            }

            let mut segments = self.segments.values();
            if !any_vanished && !segments.any(|segment| may_be_unblocked(segment, replica)) {
                break;
            }
        }

        if !displaced.is_empty() && self.read_error.is_none() {
            let missing = self.index.missing_versions();
            self.lost.extend(
                displaced
                    .iter()
                    .filter_map(|(revision, _)| missing.get(revision)),
            );
        }
        Ok(has_changed)
    }

    /// Loads the index's segments that are still in the mirror, and returns the others.
    fn load_index(&mut self, listed: &BTreeMap<SegmentKey, Stamp>) -> Vec<Segment> {
        self.segments.clear();
        let mut outdated = Vec::new();
        for (key, segment) in self.index.segments() {
            if listed.get(&key) == Some(&segment.stamp) {
                outdated.extend(self.segments.insert(key, segment));
            } else {
                outdated.push(segment);
            }
        }
        outdated
    }

    fn skip(&mut self, context: &str, error: &StorageError) {
        self.warnings.report(context, error);
        self.read_error = Some(error.to_string());
    }

    /// Returns why the mirror may have versions that the last pull did not store, or `None` if it
    /// has none.
    pub(super) fn describe_unread(&self) -> Option<String> {
        let describe = |(key, segment): (&SegmentKey, &Segment)| {
            let state = match segment.status {
                Status::Pending(_) => "depends on versions that have not arrived",
                // A writer that finds its segment damaged writes those versions to a later segment.
                Status::Damaged if !self.has_later_segment(key) => "is incomplete or damaged",
                _ => return None,
            };
            let path = path(&self.writers, key);
            Some(format!(
                "{} {state}: sync the other devices with the mirror, or else delete that file",
                path.display()
            ))
        };
        let read_error = self.read_error.clone();
        read_error.or_else(|| self.segments.iter().find_map(describe))
    }

    fn has_later_segment(&self, key: &SegmentKey) -> bool {
        let mut keys = self.segments.keys();
        keys.any(|other| other.0 == key.0 && counter_of(other) > counter_of(key))
    }

    /// Returns whether a writer has a segment whose content is not yet known.
    pub(super) fn has_unsettled(&self, writer: &str) -> bool {
        let mut segments = self.segments.iter();
        segments.any(|(key, segment)| {
            key.0 == writer && matches!(segment.status, Status::Pending(_) | Status::Damaged)
        })
    }

    /// Writes the versions that the mirror lacks, together with those of the own segments that are
    /// due for compaction, and then deletes those segments. Must follow a successful pull.
    ///
    /// An own segment that is damaged is deleted too, if this database has had all of its versions.
    /// A database from a backup may lack them.
    pub(super) fn push(&mut self, writer: &str, store: &LocalStore) -> Result<(), StorageError> {
        // In the order of their revisions, versions follow their dependencies.
        let mut versions = self.index.missing_versions();
        let mut obsolete = self.due_for_compaction(writer, !versions.is_empty());
        // A damaged segment is no copy, so `versions` has what only it had.
        let stored_through = self.index.own_segments_stored(writer);
        let damaged = self.segments.iter().filter(|(key, segment)| {
            key.0 == writer
                && segment.status == Status::Damaged
                && counter_of(key) <= stored_through.get()
        });
        obsolete.extend(damaged.map(|(key, _)| key.clone()));
        // Versions that other writers have are rewritten too, since those may be compacting as
        // well.
        let rewritten = obsolete.iter().filter_map(|key| self.segments.get(key));
        versions.extend(rewritten.flat_map(|segment| self.index.versions_of(segment)));

        let own = self.directory_of(writer);
        own.remove_temp_files()?;
        let own_keys = self.segments.keys().filter(|key| key.0 == writer);
        let mut counter = own_keys.map(counter_of).max().unwrap_or(0);
        let mut remaining = versions
            .into_values()
            .filter_map(|id| Some((id, store.get_encoded(&id)?)))
            .peekable();
        while remaining.peek().is_some() {
            let mut content = SegmentWriter::new();
            let mut versions = Vec::new();
            while let Some((id, (json, is_stub))) =
                remaining.next_if(|_| content.len() < TARGET_SEGMENT_BYTES)
            {
                content.push(&json);
                versions.push((id, is_stub));
            }
            let bytes = content.finish();
            counter = counter.saturating_add(1);
            let name = SegmentName::new(counter, &bytes).to_string();
            own.write(&name, &bytes)?;
            let stamp = own
                .stamps([name.clone()])?
                .remove(&name)
                .unwrap_or_default();
            let key = (writer.to_owned(), name);
            let is_small = bytes.len() < SMALL_SEGMENT_BYTES;
            let segment = self
                .index
                .add(&key, stamp, is_small, Status::Stored, &versions);
            // A planted segment can saturate the counter, so that a name repeats.
            obsolete.remove(&key);
            if let Some(replaced) = self.segments.insert(key, segment) {
                self.index.remove(replaced);
            }
        }
        let obsolete = store.checked(obsolete)?;
        self.index.mark_complete(store.revision());
        self.delete(&own, obsolete)?;
        if !self.has_unsettled(writer) {
            // SQLite has no larger integers, and only a planted segment has such a counter.
            stored_through.set(counter.min(i64::MAX.cast_unsigned()));
        }
        Ok(())
    }

    /// Deletes segments from the directory `own`. After a failed query, their replacements could
    /// lack versions.
    fn delete(
        &mut self,
        own: &Directory,
        obsolete: Checked<BTreeSet<SegmentKey>>,
    ) -> Result<(), StorageError> {
        let obsolete = obsolete.into_inner();
        own.remove(obsolete.iter().map(|key| key.1.clone()))?;
        for segment in obsolete.iter().filter_map(|key| self.segments.remove(key)) {
            self.index.remove(segment);
        }
        Ok(())
    }

    /// Returns the own segments that are fully stored, and that have a superseded body (02 §4.9) or
    /// are among too many small ones, counting the one that `is_adding` announces.
    fn due_for_compaction(&self, writer: &str, is_adding: bool) -> BTreeSet<SegmentKey> {
        let own = self.segments.iter();
        let own = own.filter(|(key, segment)| key.0 == writer && segment.status == Status::Stored);
        let small_count = own.clone().filter(|(_, segment)| segment.is_small).count();
        let small_count = small_count + usize::from(is_adding);
        let superseded = self.index.segments_with_superseded_body();
        let due = own.filter(|(key, segment)| {
            superseded.contains(key) || (segment.is_small && small_count >= MAX_SMALL_SEGMENTS)
        });
        due.map(|(key, _)| key.clone()).collect()
    }
}

/// Stores a segment's new versions. Returns those that the store has, with whether each is a stub
/// in the segment, and the segment's status.
pub(super) fn ingest(
    key: &SegmentKey,
    bytes: &[u8],
    replica: &mut Replica,
    pulled: &mut Vec<ContentId>,
) -> Result<(Vec<(ContentId, bool)>, Status), StorageError> {
    if !SegmentName::parse(&key.1).is_some_and(|name| name.matches(bytes)) {
        return Ok((Vec::new(), Status::Damaged));
    }

    let entries = segment_versions(bytes);
    let entry_count = entries.len();
    let copies: Vec<Version> = entries.into_iter().flat_map(Version::from_json).collect();
    let new = copies.iter().filter(|copy| replica.store.lacks(copy));
    let new: Vec<Value> = new.map(|copy| copy.object().clone().into()).collect();

    let mut refused = HashSet::new();
    let history_len = replica.gatekeeper().history().len();
    if !new.is_empty() {
        let effects = replica.sync.ingest_mirrored(new, &mut replica.store)?;
        replica.after_ingest(&effects);
        for effect in effects {
            match effect {
                Effect::Event(Event::Ingested { ids, .. }) => pulled.extend(ids),
                Effect::Event(Event::Refused { id, .. }) => refused.extend(id),
                _ => {}
            }
        }
    }

    let store = &replica.store;
    let (lacking, others): (Vec<_>, Vec<_>) = copies.iter().partition(|copy| store.lacks(copy));
    let valid = others.into_iter().filter(|copy| is_valid_copy(copy, store));
    let versions: Vec<_> = valid.map(|copy| (copy.id(), copy.is_stub())).collect();

    // A version that is neither stored nor refused may have been evicted while pending.
    let is_pending = |id| replica.sync.is_pending(&id) || !refused.contains(&id);
    let status = if lacking.iter().any(|copy| is_pending(copy.id())) {
        Status::Pending(store.revision())
    } else if entry_count > 0 && versions.len() == entry_count {
        Status::Stored
    } else {
        Status::PartlyRefused(history_len)
    };
    Ok((versions, status))
}

/// Returns whether `copy` is an unaltered copy of a stored version, with or without its body. This
/// avoids verifying the signature again.
pub(crate) fn is_valid_copy(copy: &Version, store: &LocalStore) -> bool {
    store.get(&copy.id()).is_some_and(|stored| {
        stored.signed_part() == copy.signed_part()
            && stored.member("signature") == copy.member("signature")
            && check_body(copy).is_ok()
    })
}
