//! What every store asks of a batch, and says of one that it cuts out.

use std::collections::{BTreeMap, HashSet};

use engine::rows::Batch;
use minca_record::content_id::ContentId;
use minca_record::files::chunk_count;
use minca_sync::item::Item;
use minca_sync::shallow::Sums;

use crate::BatchError;
use crate::runs::ItemSums;

pub(crate) const OTHER_SHARD: &str = "the space is not in the lease's shard";
pub(crate) const HELD_ALREADY: &str = "an inserted version already exists";
pub(crate) const NO_STUB_TO_FILL: &str =
    "a body was supplied for a version that is not stored as a stub";
pub(crate) const NO_BODY_TO_DROP: &str = "a body to drop is not stored";
pub(crate) const HEAD_NOT_HELD: &str =
    "a head refers to a version that is not stored for its record";
const NAMED_TWICE: &str = "a version is listed twice";
const FILES_OF_NONE: &str = "files are listed for a version that is not stored whole";
const FILE_NAMED_TWICE: &str = "a file is listed twice for one version";
const NO_FILE_SIZE: &str = "a file size is out of range";
const NUMBER_TOO_LARGE: &str = "a timestamp or seq exceeds 2^63 - 1";

/// What a batch adds to a space's counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counted {
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    pub(crate) versions: u64,
}

/// The batch contradicts what is stored, or itself.
pub(crate) fn does_not_fit(what: &str) -> BatchError {
    BatchError::DoesNotFit(what.to_owned())
}

/// Whether a batch has anything that waits for a segment, be its space read back or not.
pub(crate) fn lacks_segment(batch: &Batch) -> bool {
    batch.keep.len() > batch.in_bucket.len() || !batch.fill.is_empty()
}

/// Refuses a batch that no store could write, whatever it holds.
///
/// # Errors
/// [`BatchError::DoesNotFit`].
pub(crate) fn refuse_malformed(batch: &Batch) -> Result<(), BatchError> {
    let mut named = HashSet::new();
    let kept = batch.keep.iter().map(|row| &row.id);
    let filled = batch.fill.iter().map(|(id, _)| id);
    let released = batch.released.iter().map(|named| &named.version);
    let others = batch.drop_bodies.iter().chain(released);
    for id in kept.chain(filled).chain(others) {
        if !named.insert(id) {
            return Err(does_not_fit(NAMED_TWICE));
        }
    }
    let too_large = |number: u64| i64::try_from(number).is_err();
    if batch
        .keep
        .iter()
        .any(|row| too_large(row.timestamp) || too_large(row.seq))
    {
        return Err(does_not_fit(NUMBER_TOO_LARGE));
    }
    refuse_malformed_files(batch)
}

fn refuse_malformed_files(batch: &Batch) -> Result<(), BatchError> {
    if batch.files.is_empty() && batch.withheld.is_empty() && batch.released.is_empty() {
        return Ok(());
    }
    let kept = batch.keep.iter().filter(|row| row.body.is_some());
    let filled = batch.fill.iter().map(|(id, _)| id);
    let mut whole: HashSet<_> = kept.map(|row| &row.id).chain(filled).collect();
    let of_whole = batch.files.iter().map(|named| &named.version);
    if !of_whole
        .chain(&batch.withheld)
        .all(|version| whole.remove(version))
    {
        return Err(does_not_fit(FILES_OF_NONE));
    }
    for named in batch.files.iter().chain(&batch.released) {
        let mut ids = HashSet::new();
        if !named.files.iter().all(|file| ids.insert(file.id)) {
            return Err(does_not_fit(FILE_NAMED_TWICE));
        }
        if named
            .files
            .iter()
            .any(|file| chunk_count(file.size).is_none())
        {
            return Err(does_not_fit(NO_FILE_SIZE));
        }
    }
    Ok(())
}

/// A batch's changes to the sums, by collection. `locate` gives the collection and item of a stored
/// version, unless that version is always shallow.
pub(crate) fn changes_by_collection<'a>(
    batch: &'a Batch,
    locate: impl Fn(&ContentId) -> Option<&'a (String, Item)>,
) -> BTreeMap<&'a str, ItemSums> {
    let kept = batch
        .keep
        .iter()
        .map(|row| (&row.collection, row.item(), row.sums()));
    let changed = batch.body_changes().filter_map(|(id, has_body)| {
        let (collection, item) = locate(id)?;
        Some((collection, *item, Sums::of_body_change(&item.id, has_body)))
    });
    let mut changes: BTreeMap<&str, ItemSums> = BTreeMap::new();
    for (collection, item, change) in kept.chain(changed) {
        changes.entry(collection).or_default().insert(item, change);
    }
    changes
}
