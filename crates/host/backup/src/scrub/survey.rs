//! The survey that precedes a scrub: one listing of a space's objects. It shows which objects were
//! added or replaced since the last scrub, and lets the scrub skip some listings of its own.

use std::collections::{BTreeSet, HashSet};

use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use object_store::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use store::{KeptSpace, SpaceListing, Store};

use crate::error::BackupError;
use crate::fingerprints::{Hashes, fingerprint, hash};
use crate::host_bucket::HostBucket;
use crate::keys;

/// The most objects of one space whose fingerprints are kept, at 16 bytes each. A file has two
/// objects. Any further objects count as changed.
const MAX_FINGERPRINTS: usize = 1_000_000;

/// The result of [`survey_space`].
#[derive(Clone, Debug)]
pub struct Survey {
    digest: u64,
    checked: CompletedChecks,
    /// The hash of each segment's and each file's key, with the object's fingerprint.
    objects: Vec<(u64, u64)>,
}

/// The checks that a space has passed before a pass of its scrub, and that the pass can therefore
/// skip. The default skips nothing.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct CompletedChecks {
    /// Whether `survey_space` found a writer marker for every store writer that has segments.
    pub(super) markers: bool,
    /// Whether every segment that `survey_space` listed has a database row.
    pub(super) segments: bool,
    /// Whether the scrub can skip listing the space's files. True if the space references no files,
    /// and `survey_space` either found none or did not look.
    pub(super) files: bool,
    /// Whether the pass is incremental: it relies on earlier scrubs for the space's versions and
    /// for its unchanged objects.
    #[serde(default)]
    pub(super) unchanged_data: bool,
}

impl Survey {
    /// Returns a hash of the space's state. It changes if the space is written to or loses rows,
    /// and if any of the space's objects is added, replaced or deleted.
    pub fn digest(&self) -> i64 {
        self.digest.cast_signed()
    }

    /// Returns the checks that the scrub's first pass can skip.
    pub fn checked(&self) -> CompletedChecks {
        self.checked
    }

    /// Returns the listing to store for the scrub that follows. `previous` is the last scrub's.
    pub fn listing(&self, previous: &SpaceListing) -> SpaceListing {
        let previous = Hashes::decode(&previous.fingerprints);
        let fingerprints: Hashes = self.objects.iter().map(|(_, object)| *object).collect();
        let unchanged: Hashes = self
            .objects
            .iter()
            .filter(|(_, object)| previous.contains(*object))
            .map(|(key, _)| *key)
            .collect();
        SpaceListing {
            fingerprints: fingerprints.encode(),
            unchanged: unchanged.encode(),
        }
    }

    /// Adds a hash to the digest. A sum does not depend on the order of the listing.
    fn add_to_digest(&mut self, hash: u64) {
        self.digest = self.digest.wrapping_add(hash);
    }

    fn add_fields(&mut self, fields: &Value) {
        self.add_to_digest(hash(fields.to_string().as_bytes()));
    }

    fn add_object(&mut self, object: &ObjectMeta) {
        let fingerprint = fingerprint(object);
        self.add_to_digest(fingerprint);
        if self.objects.len() < MAX_FINGERPRINTS {
            let key = hash(object.location.as_ref().as_bytes());
            self.objects.push((key, fingerprint));
        }
    }
}

/// The segments and files of a space that were neither added, replaced nor deleted between its
/// last two surveys.
pub(super) struct UnchangedObjects(Hashes);

impl UnchangedObjects {
    pub(super) fn new(listing: &SpaceListing) -> UnchangedObjects {
        UnchangedObjects(Hashes::decode(&listing.unchanged))
    }

    pub(super) fn contains(&self, bucket: &HostBucket, key: &str) -> bool {
        let path = bucket.objects().path(key);
        self.0.contains(hash(path.as_ref().as_bytes()))
    }
}

/// Lists a space's objects, for a scrub that reads everything if `is_full` is set.
///
/// The survey sends one listing request for the segments, and a HEAD request each for the metadata
/// backup and for the marker of every store writer that has segments. It also lists the files if
/// the space references any, or if `is_full` is set.
///
/// # Errors
/// The store or the bucket failed.
pub async fn survey_space(
    store: &Store,
    bucket: &HostBucket,
    space: &ContentId,
    row: &KeptSpace,
    is_full: bool,
) -> Result<Survey, BackupError> {
    let mut survey = Survey {
        digest: 0,
        checked: CompletedChecks {
            markers: true,
            segments: true,
            files: row.file_refs == 0,
            unchanged_data: !is_full,
        },
        objects: Vec::new(),
    };

    let segments = store.segment_keys(space).await?;
    let lacks_rows = store.lacks_counted_rows(space).await?;
    let KeptSpace {
        bytes,
        constitution,
        read_key,
        ..
    } = row;
    survey.add_fields(&json!([bytes, constitution, read_key, lacks_rows]));
    for segment in &segments {
        survey.add_fields(&json!([segment.writer, segment.counter, segment.name]));
    }

    let recorded = segments
        .iter()
        .map(|segment| keys::segment(space, &segment.writer, &segment.name));
    let recorded: HashSet<_> = recorded.map(|key| bucket.objects().path(&key)).collect();
    let mut objects = bucket.objects().list(&keys::space(space));
    while let Some(object) = objects.try_next().await? {
        survey.checked.segments &= recorded.contains(&object.location);
        survey.add_object(&object);
    }

    if row.file_refs > 0 || is_full {
        let mut objects = bucket.objects().list(&keys::files(space));
        while let Some(object) = objects.try_next().await? {
            survey.checked.files = false;
            survey.add_object(&object);
        }
    }

    let writers: BTreeSet<_> = segments.iter().map(|segment| segment.writer).collect();
    let markers = writers
        .iter()
        .map(|writer| keys::writer_marker(space, writer));
    let metadata = keys::space_metadata(space);
    for key in markers.chain([metadata.clone()]) {
        match bucket.objects().head(&key).await? {
            None => survey.checked.markers &= key == metadata,
            Some(found) => survey.add_to_digest(fingerprint(&found)),
        }
    }

    Ok(survey)
}
