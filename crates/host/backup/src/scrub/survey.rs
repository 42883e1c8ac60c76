//! A digest of a space's counters and object metadata, which shows that it is unchanged without reading
//! its versions or objects.

use std::collections::BTreeSet;

use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::hash::sha256;
use object_store::{ObjectMeta, ObjectStoreExt};
use store::{KeptSpace, Store};

use crate::error::{BackupError, BucketError};
use crate::host_bucket::HostBucket;
use crate::keys;

/// Changes with any write to the space, if it loses rows, and if any of its objects is added, replaced
/// or deleted. Different values of `salt` give different digests.
///
/// It takes one listing, two if the space has files, and a HEAD for the metadata backup and for each
/// store writer that has segments.
pub async fn space_digest(
    store: &Store,
    bucket: &HostBucket,
    space: &ContentId,
    row: &KeptSpace,
    salt: u64,
) -> Result<i64, BackupError> {
    let segments = store.segment_keys(space).await?;
    let lacks_rows = store.lacks_rows(space).await?;
    let KeptSpace {
        bytes,
        constitution,
        read_key,
        ..
    } = row;
    let mut digest = hash(&format!(
        "{salt} {bytes} {constitution:?} {read_key:?} {lacks_rows} {segments:?}"
    ));
    // A sum does not depend on the order of a listing.
    let mut add = |object: ObjectMeta| {
        let ObjectMeta {
            location,
            size,
            e_tag,
            last_modified,
            ..
        } = object;
        digest = digest.wrapping_add(hash(&format!(
            "{location} {size} {e_tag:?} {last_modified}"
        )));
    };
    let files = (row.file_refs > 0).then(|| keys::files(space));
    for folder in files.into_iter().chain([keys::space(space)]) {
        let mut objects = bucket.objects().list(&folder);
        while let Some(object) = objects.try_next().await? {
            add(object);
        }
    }
    let writers: BTreeSet<_> = segments.iter().map(|segment| segment.writer).collect();
    let markers = writers
        .iter()
        .map(|writer| keys::writer_marker(space, writer));
    for key in markers.chain([keys::space_metadata(space)]) {
        let path = bucket.objects().path(&key);
        let found = bucket.objects().store().head(&path).await;
        match found.map_err(|error| BucketError::from_request(error, &path)) {
            Err(BucketError::NotFound) => {}
            found => add(found?),
        }
    }
    Ok(digest)
}

fn hash(text: &str) -> i64 {
    let [a, b, c, d, e, f, g, h, ..] = sha256(text.as_bytes());
    i64::from_be_bytes([a, b, c, d, e, f, g, h])
}
