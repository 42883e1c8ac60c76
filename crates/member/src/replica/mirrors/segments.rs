//! Pulls, pushes and compacts the segments of one space in one mirror (05 §16.4).
//!
//! Nothing about the mirror's contents is persisted. The first pull reads every segment, including
//! this writer's own, so a lost or damaged segment is noticed and its versions are pushed again.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::segment::{SegmentName, SegmentWriter, segment_versions};
use minca_record::version::{Version, check_body};

use crate::replica::Replica;
use crate::storage::directory::Directory;
use crate::storage::local_store::LocalStore;
use crate::storage::{StorageError, Warnings};
use crate::sync::{Effect, Event};

/// Larger segments are skipped.
const MAX_SEGMENT_BYTES: u64 = 64 << 20;
/// A new segment is finished once it reaches this size.
const TARGET_SEGMENT_BYTES: usize = 1 << 20;
/// Segments below this size are merged once there are [`MAX_SMALL_SEGMENTS`] of them.
const SMALL_SEGMENT_BYTES: usize = 256 << 10;
const MAX_SMALL_SEGMENTS: usize = 8;
/// Bounds a pull while other writers keep changing the mirror.
const MAX_PULL_PASSES: usize = 4;

/// A store writer's id and a segment's file name.
type SegmentKey = (String, String);

/// A segment that was read or written.
#[derive(Default)]
struct Segment {
    /// Its valid versions, and whether each is a stub.
    versions: Vec<(ContentId, bool)>,
    bytes: usize,
    /// Whether any of its versions waits for a dependency, so that it must be read again.
    has_pending: bool,
}

/// The segments of one space in one mirror.
pub(super) struct SegmentMirror {
    writers: Directory,
    writer: String,
    /// The segments as of the last pull.
    segments: BTreeMap<SegmentKey, Segment>,
    /// The highest counter among this writer's segments.
    counter: u64,
    warnings: Warnings,
}

impl SegmentMirror {
    pub(super) fn new(writers: Directory, writer: String, warnings: Warnings) -> SegmentMirror {
        SegmentMirror {
            writers,
            writer,
            segments: BTreeMap::new(),
            counter: 0,
            warnings,
        }
    }

    /// Passes the unread segments through the gatekeeper, and appends the new versions to `pulled`.
    pub(super) fn pull(
        &mut self,
        replica: &mut Replica,
        pulled: &mut Vec<ContentId>,
    ) -> Result<(), StorageError> {
        for _ in 0..MAX_PULL_PASSES {
            let listed = self.list()?;
            self.segments.retain(|key, _| listed.contains(key));
            let (pulled_before, mut any_vanished) = (pulled.len(), false);
            for key in listed {
                if self
                    .segments
                    .get(&key)
                    .is_some_and(|read| !read.has_pending)
                {
                    continue;
                }
                let directory = self.writers.join(&key.0);
                match directory.read(&key.1, MAX_SEGMENT_BYTES) {
                    Ok(Some(bytes)) => self.ingest(key, &bytes, replica, pulled)?,
                    // Its writer compacted it into a segment that the listing may have missed.
                    Ok(None) => any_vanished = true,
                    Err(error) => self.warnings.report("a segment was skipped", &error),
                }
            }
            let any_pending = self.segments.values().any(|segment| segment.has_pending);
            let any_unblocked = any_pending && pulled.len() > pulled_before;
            if !any_vanished && !any_unblocked {
                break;
            }
        }
        Ok(())
    }

    fn list(&self) -> Result<BTreeSet<SegmentKey>, StorageError> {
        let mut listed = BTreeSet::new();
        for writer in self.writers.subdirectories()? {
            match self.writers.join(&writer).files() {
                Ok(mut names) => {
                    names.retain(|name| SegmentName::parse(name).is_some());
                    listed.extend(names.into_iter().map(|name| (writer.clone(), name)));
                }
                Err(error) => self.warnings.report("a store writer was skipped", &error),
            }
        }
        Ok(listed)
    }

    fn ingest(
        &mut self,
        key: SegmentKey,
        bytes: &[u8],
        replica: &mut Replica,
        pulled: &mut Vec<ContentId>,
    ) -> Result<(), StorageError> {
        let name = SegmentName::parse(&key.1);
        let is_own = key.0 == self.writer;
        if let Some(name) = name.as_ref().filter(|_| is_own) {
            self.counter = self.counter.max(name.counter);
        }
        if !name.is_some_and(|name| name.matches(bytes)) {
            let path = self.writers.join(&key.0).path(&key.1);
            let context = "an incomplete or damaged segment was skipped";
            self.warnings.report(context, &path.display());
            // An own segment is recorded as empty, so that the next push replaces it.
            if is_own {
                self.segments.insert(key, Segment::default());
            }
            return Ok(());
        }
        let copies = segment_versions(bytes).into_iter();
        let copies: Vec<Version> = copies
            .filter_map(|copy| Version::from_json(copy).ok())
            .collect();
        let new = copies.iter().filter(|copy| replica.store.lacks(copy));
        let new: Vec<Value> = new.map(|copy| copy.object().clone().into()).collect();
        if !new.is_empty() {
            let effects = replica.sync.ingest_mirrored(new, &mut replica.store)?;
            replica.after_ingest(&effects);
            for effect in effects {
                if let Effect::Event(Event::Ingested { ids, .. }) = effect {
                    pulled.extend(ids);
                }
            }
        }
        let valid = copies
            .iter()
            .filter(|copy| is_valid_copy(copy, &replica.store));
        let segment = Segment {
            versions: valid.map(|copy| (copy.id(), copy.is_stub())).collect(),
            bytes: bytes.len(),
            has_pending: copies
                .iter()
                .any(|copy| replica.sync.is_pending(&copy.id())),
        };
        self.segments.insert(key, segment);
        Ok(())
    }

    /// Writes the versions that the mirror lacks, together with those of the own segments that are
    /// due for compaction, and then deletes those segments. Must follow a successful pull.
    pub(super) fn push(&mut self, store: &LocalStore) -> Result<(), StorageError> {
        let mirrored = self.segments.values().flat_map(|segment| &segment.versions);
        let mirrored: HashSet<(ContentId, bool)> = mirrored.copied().collect();
        let is_mirrored = |version: &Version| {
            mirrored.contains(&(version.id(), false))
                || (version.is_stub() && mirrored.contains(&(version.id(), true)))
        };
        let mut obsolete = self.due_for_compaction(store);
        // Versions that other writers have are rewritten too, since those may be compacting as well.
        let rewritten = obsolete.iter().filter_map(|key| self.segments.get(key));
        let rewritten = rewritten.flat_map(|segment| &segment.versions);
        let rewritten: HashSet<ContentId> = rewritten.map(|(id, _)| *id).collect();
        let versions = store.versions().map(|version| &**version);
        let mut versions: Vec<&Version> = versions
            .filter(|version| !is_mirrored(version) || rewritten.contains(&version.id()))
            .collect();
        versions.sort_by_cached_key(|version| version.item());

        let own = self.writers.join(&self.writer);
        own.remove_temp_files()?;
        let mut versions = versions.into_iter().peekable();
        while versions.peek().is_some() {
            let (mut writer, mut segment) = (SegmentWriter::new(), Segment::default());
            while let Some(version) = versions.next_if(|_| writer.len() < TARGET_SEGMENT_BYTES) {
                writer.push(&version.canonical());
                segment.versions.push((version.id(), version.is_stub()));
            }
            segment.bytes = writer.len();
            let bytes = writer.finish();
            self.counter = self.counter.saturating_add(1);
            let key = (
                self.writer.clone(),
                SegmentName::new(self.counter, &bytes).to_string(),
            );
            own.write(&key.1, &bytes)?;
            // A planted segment can saturate the counter, so that a name repeats.
            obsolete.remove(&key);
            self.segments.insert(key, segment);
        }
        for key in obsolete {
            own.remove(&key.1)?;
            self.segments.remove(&key);
        }
        Ok(())
    }

    /// Returns the own segments that are empty, have a superseded body (02 §4.9), or are among too
    /// many small ones.
    fn due_for_compaction(&self, store: &LocalStore) -> BTreeSet<SegmentKey> {
        let own = self.segments.iter();
        let own = own.filter(|(key, segment)| key.0 == self.writer && !segment.has_pending);
        let is_small = |segment: &Segment| segment.bytes < SMALL_SEGMENT_BYTES;
        let small_count = own.clone().filter(|(_, segment)| is_small(segment)).count();
        let is_superseded = |(id, is_stub): &(ContentId, bool)| {
            !is_stub && store.get(id).is_some_and(|stored| stored.is_stub())
        };
        let due = own.filter(|(_, segment)| {
            segment.versions.is_empty()
                || segment.versions.iter().any(is_superseded)
                || (is_small(segment) && small_count >= MAX_SMALL_SEGMENTS)
        });
        due.map(|(key, _)| key.clone()).collect()
    }
}

/// Returns whether `copy` is an unaltered copy of a stored version, with or without its body. This
/// avoids verifying the signature again.
fn is_valid_copy(copy: &Version, store: &LocalStore) -> bool {
    store.get(&copy.id()).is_some_and(|stored| {
        stored.signed_part() == copy.signed_part()
            && stored.member("signature") == copy.member("signature")
            && check_body(copy).is_ok()
    })
}
