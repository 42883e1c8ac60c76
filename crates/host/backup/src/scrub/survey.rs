//! The survey that precedes a scrub: one listing of a space's objects. It can show that the space
//! is unchanged since the last scrub, and lets the scrub skip some listings of its own.

use std::collections::{BTreeSet, HashSet};

use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::hash::sha256;
use object_store::{ObjectMeta, ObjectStoreExt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use store::{KeptSpace, Store};

use crate::error::{BackupError, BucketError};
use crate::host_bucket::HostBucket;
use crate::keys;

/// The result of [`survey_space`].
#[derive(Clone, Copy, Debug)]
pub struct Survey {
    /// A hash of the space's state. It changes if the space is written to or loses rows, and if any
    /// of the space's objects is added, replaced or deleted.
    pub digest: i64,
    /// The checks that the scrub's first pass can skip.
    pub checked: CompletedChecks,
}

/// The checks that a space passed when `survey_space` listed its objects, and that the following
/// scrub can therefore skip. The default skips nothing.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct CompletedChecks {
    /// Whether `survey_space` found a writer marker for every store writer that has segments.
    pub(super) markers: bool,
    /// Whether every segment that `survey_space` listed has a database row.
    pub(super) segments: bool,
    /// Whether the scrub can skip listing the space's files. True if the space references no files,
    /// and `survey_space` either found none or did not look.
    pub(super) files: bool,
}

/// Computes a digest of a space's counters and of its objects' metadata. Different values of `salt`
/// give different digests.
///
/// The survey sends one listing request for the segments, and a HEAD request each for the metadata
/// backup and for the marker of every store writer that has segments. It also lists the files if
/// the space references any, or if `seeks_orphans` is set.
///
/// # Errors
/// The store or the bucket failed.
pub async fn survey_space(
    store: &Store,
    bucket: &HostBucket,
    space: &ContentId,
    row: &KeptSpace,
    salt: u64,
    seeks_orphans: bool,
) -> Result<Survey, BackupError> {
    let segments = store.segment_keys(space).await?;
    let lacks_rows = store.lacks_rows(space).await?;
    let KeptSpace {
        bytes,
        constitution,
        read_key,
        ..
    } = row;
    let mut digest = hash(&json!([salt, bytes, constitution, read_key, lacks_rows]));
    for segment in &segments {
        let fields = json!([segment.writer, segment.counter, segment.name]);
        digest = digest.wrapping_add(hash(&fields));
    }

    // Add up the objects' hashes, so that the digest does not depend on the order of the listing.
    let mut add = |object: ObjectMeta| {
        let ObjectMeta {
            location,
            size,
            e_tag,
            last_modified,
            ..
        } = object;
        let fields = json!([
            location.to_string(),
            size,
            e_tag,
            last_modified.to_rfc3339()
        ]);
        digest = digest.wrapping_add(hash(&fields));
    };

    let mut checked = CompletedChecks {
        markers: true,
        segments: true,
        files: row.file_refs == 0,
    };
    if !checked.files || seeks_orphans {
        let mut objects = bucket.objects().list(&keys::files(space));
        while let Some(object) = objects.try_next().await? {
            checked.files = false;
            add(object);
        }
    }

    let recorded = segments
        .iter()
        .map(|segment| keys::segment(space, &segment.writer, &segment.name));
    let recorded: HashSet<_> = recorded.map(|key| bucket.objects().path(&key)).collect();
    let mut objects = bucket.objects().list(&keys::space(space));
    while let Some(object) = objects.try_next().await? {
        checked.segments &= recorded.contains(&object.location);
        add(object);
    }

    let writers: BTreeSet<_> = segments.iter().map(|segment| segment.writer).collect();
    let markers = writers
        .iter()
        .map(|writer| keys::writer_marker(space, writer));
    let metadata = keys::space_metadata(space);
    for key in markers.chain([metadata.clone()]) {
        let path = bucket.objects().path(&key);
        let found = bucket.objects().store().head(&path).await;
        match found.map_err(|error| BucketError::from_request(error, &path)) {
            Err(BucketError::NotFound) => checked.markers &= key == metadata,
            found => add(found?),
        }
    }

    Ok(Survey { digest, checked })
}

/// Hashes the JSON text of `fields`. The digest is stored, so its input needs a stable format.
fn hash(fields: &Value) -> i64 {
    let [a, b, c, d, e, f, g, h, ..] = sha256(fields.to_string().as_bytes());
    i64::from_be_bytes([a, b, c, d, e, f, g, h])
}
