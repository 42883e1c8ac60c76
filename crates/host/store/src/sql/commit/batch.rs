//! Validation and accounting of commit batches.

use std::collections::{BTreeMap, HashSet};

use minca_record::content_id::ContentId;
use minca_record::files::chunk_count;
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_sync::item::Item;
use minca_sync::shallow::Sums;
use rows::Batch;

use super::runs::ItemSums;
use crate::error::BatchError;

pub(super) const OTHER_SHARD: &str = "the space is not in a leased shard";
pub(super) const NO_STUB_TO_FILL: &str =
    "a body was supplied for a version that is not stored as a stub";
pub(super) const NO_BODY_TO_DROP: &str = "a body to drop is not stored";
pub(super) const HEAD_NOT_STORED: &str =
    "a head refers to a version that is not stored for its record";
const DUPLICATE_VERSION: &str = "a version is listed twice";
const FILES_WITHOUT_BODY: &str = "files are listed for a version that is not stored whole";
const DUPLICATE_FILE: &str = "a file is listed twice for one version";
const INVALID_FILE_SIZE: &str = "a file size is out of range";
const NUMBER_TOO_LARGE: &str = "a timestamp or seq exceeds 2^63 - 1";

/// A batch's changes to a space's counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CounterChanges {
    pub(super) bytes_added: u64,
    pub(super) bytes_removed: u64,
    pub(super) versions: u64,
}

/// The error for a batch that contradicts itself or the stored state.
pub(super) fn conflict(reason: &str) -> BatchError {
    BatchError::Conflict(reason.to_owned())
}

/// Whether a batch has data that did not come from the bucket: a new version, or a body for a stub.
/// The bucket lacks that data, so the batch needs a flush even while its space is being restored.
pub(super) fn needs_flush(batch: &Batch) -> bool {
    batch.inserts.len() > batch.in_bucket.len() || !batch.add_bodies.is_empty()
}

/// Whether a batch inserts a version into one of the collections that hold access changes.
pub(super) fn changes_access(batch: &Batch) -> bool {
    let mut collections = batch.inserts.iter().map(|row| row.collection.as_str());
    collections.any(|name| ACCESS_COLLECTIONS.contains(&name))
}

/// Rejects a batch that is invalid regardless of the stored state.
pub(super) fn validate(batch: &Batch) -> Result<(), BatchError> {
    let mut seen = HashSet::new();
    let inserted = batch.inserts.iter().map(|row| &row.id);
    let filled = batch.add_bodies.iter().map(|(id, _)| id);
    let released = batch.released.iter().map(|refs| &refs.version);
    let others = batch.drop_bodies.iter().chain(released);
    for id in inserted.chain(filled).chain(others) {
        if !seen.insert(id) {
            return Err(conflict(DUPLICATE_VERSION));
        }
    }
    let too_large = |number: u64| i64::try_from(number).is_err();
    if batch
        .inserts
        .iter()
        .any(|row| too_large(row.timestamp) || too_large(row.seq))
    {
        return Err(conflict(NUMBER_TOO_LARGE));
    }
    validate_files(batch)
}

fn validate_files(batch: &Batch) -> Result<(), BatchError> {
    if batch.files.is_empty() && batch.embargoed.is_empty() && batch.released.is_empty() {
        return Ok(());
    }
    let inserted = batch.inserts.iter().filter(|row| row.body.is_some());
    let filled = batch.add_bodies.iter().map(|(id, _)| id);
    let mut whole: HashSet<_> = inserted.map(|row| &row.id).chain(filled).collect();
    let with_files = batch.files.iter().map(|refs| &refs.version);
    if !with_files
        .chain(&batch.embargoed)
        .all(|version| whole.remove(version))
    {
        return Err(conflict(FILES_WITHOUT_BODY));
    }
    for refs in batch.files.iter().chain(&batch.released) {
        let mut ids = HashSet::new();
        if !refs.files.iter().all(|file| ids.insert(file.id)) {
            return Err(conflict(DUPLICATE_FILE));
        }
        if refs
            .files
            .iter()
            .any(|file| chunk_count(file.size).is_none())
        {
            return Err(conflict(INVALID_FILE_SIZE));
        }
    }
    Ok(())
}

/// Returns how a batch changes the sums of each collection, item by item. `locate` returns the
/// collection and item of a stored version whose body the batch adds or drops. It returns `None`
/// for a version that is in the shallow set with or without its body, because such a change affects
/// no sum.
pub(super) fn changes_by_collection<'a>(
    batch: &'a Batch,
    locate: impl Fn(&ContentId) -> Option<&'a (String, Item)>,
) -> BTreeMap<&'a str, ItemSums> {
    let inserted = batch
        .inserts
        .iter()
        .map(|row| (&row.collection, row.item(), row.sums()));
    let changed = batch.body_changes().filter_map(|(id, has_body)| {
        let (collection, item) = locate(id)?;
        Some((collection, *item, Sums::for_body_change(&item.id, has_body)))
    });
    let mut changes: BTreeMap<&str, ItemSums> = BTreeMap::new();
    for (collection, item, change) in inserted.chain(changed) {
        changes.entry(collection).or_default().insert(item, change);
    }
    changes
}
