//! Computes the rows that a batch writes, without I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use minca_hosting::constants::PASSES;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::shallow::Sums;
use rows::{Batch, RecordRow, UnbilledBytes, VersionRow, WaitingRow};

use super::batch::{
    CounterChanges, HEAD_NOT_STORED, NO_BODY_TO_DROP, NO_STUB_TO_FILL, changes_access,
    changes_by_collection, conflict, needs_flush,
};
use super::file_refs::FileWrites;
use super::files::ChangedFiles;
use super::lookup::{NoteHash, StoredState};
use super::runs::{CollectionNumber, RunWrites};
use crate::error::BatchError;
use crate::model::SpaceBatch;
use crate::sql::backend::LockedSpace;
use crate::version_codec::EncodedBatch;

/// The rows to write for one wave, which is a group of batches for distinct spaces. In the fields,
/// each tuple starts with the number of a space's row. An `(i64, i64)` pair identifies a version:
/// it has the space's number and the version's number.
#[derive(Default)]
pub(super) struct Writes<'a> {
    /// The last version number allocated. All spaces share this counter, because SQLite numbers
    /// versions across spaces.
    pub(super) last_version: i64,
    pub(super) new_collections: Vec<CollectionWrite<'a>>,
    pub(super) changed_collections: Vec<CollectionWrite<'a>>,
    pub(super) accounts: Vec<(i64, i32, Did)>,
    pub(super) notes: Vec<(i64, i32, NoteHash, &'a [u8])>,
    /// Notes whose stored copy is damaged, and that a new version carries too. Each entry has the
    /// space's number, the note's hash, and the correct contents from the new version.
    pub(super) repaired_notes: Vec<(i64, NoteHash, &'a [u8])>,
    pub(super) versions: Vec<VersionWrite<'a>>,
    pub(super) runs: RunWrites,
    /// The new body of each version whose body changes: `Some` for a stub in `fills`, which gains a
    /// body, and `None` for a version in `drops`, which loses its body.
    pub(super) bodies: Vec<(i64, i64, Option<Body<'a>>)>,
    pub(super) fills: Vec<(i64, i64)>,
    pub(super) drops: Vec<(i64, i64)>,
    pub(super) heads: Vec<HeadWrite<'a>>,
    pub(super) embargoed: Vec<(i64, i64)>,
    pub(super) released: Vec<(i64, i64)>,
    pub(super) read_keys: Vec<(i64, Did)>,
    pub(super) files: FileWrites,
    pub(super) put_waiting: Vec<(i64, &'a WaitingRow, Option<&'a [u8]>)>,
    pub(super) deleted_waiting: Vec<(i64, ContentId)>,
    /// The records of carry spaces that may be changed passes, by space number and record key. A
    /// record is listed if the batch sets its current version or adds a body to one of its
    /// versions.
    pub(super) changed_passes: Vec<(i64, &'a str)>,
    /// The carry spaces whose batch has an access change. All of their passes must be processed
    /// again, because an access change can make any pass valid or invalid.
    pub(super) changed_carry_spaces: Vec<ContentId>,
    pub(super) spaces: Vec<SpaceWrite>,
}

/// A version's body, and its stored form.
type Body<'a> = (&'a [u8], &'a [u8]);

pub(super) struct CollectionWrite<'a> {
    pub(super) number: CollectionNumber,
    pub(super) name: &'a str,
    pub(super) sums: Sums,
}

pub(super) struct VersionWrite<'a> {
    pub(super) space: i64,
    pub(super) no: i64,
    pub(super) collection: i32,
    pub(super) account: i32,
    pub(super) note: Option<i32>,
    pub(super) row: &'a VersionRow,
    /// The envelope in its stored form: packed, and with a checksum. `body` is in its stored form
    /// too.
    pub(super) envelope: &'a [u8],
    pub(super) body: Option<&'a [u8]>,
    pub(super) checksum: i32,
    pub(super) in_bucket: bool,
}

pub(super) struct HeadWrite<'a> {
    pub(super) space: i64,
    pub(super) key: &'a str,
    pub(super) current: i64,
    pub(super) first: Option<i64>,
}

pub(super) struct SpaceWrite {
    /// The space's row, with the counters after the batch.
    pub(super) space: LockedSpace,
    pub(super) changes: CounterChanges,
    pub(super) needs_flush: bool,
    /// Whether the batch inserts versions that a restore read from the bucket. These versions are
    /// not flushed while the restore is in progress. If the restore has ended, they make the space
    /// due for a flush.
    pub(super) in_bucket: bool,
    /// Whether the batch drops a body.
    pub(super) drops: bool,
    pub(super) read_key: Option<Did>,
    pub(super) unbilled: Option<UnbilledBytes>,
}

/// Adds a batch's rows to `writes` and advances the space's counters. Changes nothing on a
/// conflict. `writes` must not contain another batch of the same space.
///
/// # Errors
/// [`BatchError::Conflict`].
pub(super) fn add<'a>(
    writes: &mut Writes<'a>,
    space: &mut LockedSpace,
    SpaceBatch { batch, encoded, .. }: &'a SpaceBatch,
    stored: &'a StoredState,
) -> Result<(), BatchError> {
    let number = space.space;
    let mut changes = CounterChanges::default();
    let inserted: InsertedVersions = (writes.last_version + 1..)
        .zip(&batch.inserts)
        .map(|(no, row)| (row.id, (no, row)))
        .collect();
    let fills = stubs_to_fill(number, batch, encoded, stored, &mut changes)?;
    let drops = bodies_to_drop(number, batch, stored, &mut changes)?;
    let heads = new_heads(number, batch, stored, &inserted)?;
    if batch.is_empty() {
        return Ok(());
    }

    insert_versions(writes, space, batch, encoded, stored);
    for row in &batch.inserts {
        changes.bytes_added += row.stored_bytes();
        changes.versions += 1;
    }
    add_embargoed_changes(writes, number, batch, stored, &inserted);
    add_file_changes(writes, space, batch, stored, &inserted, &drops);
    add_waiting_changes(writes, number, batch);
    if space.is_carry_space {
        add_changed_passes(writes, space, batch, stored);
    }
    for (no, body) in fills {
        writes.fills.push((number, no));
        writes.bodies.push((number, no, Some(body)));
    }
    writes
        .bodies
        .extend(drops.iter().map(|(_, no)| (number, *no, None)));
    writes.drops.extend(drops);
    writes.heads.extend(heads);
    writes
        .read_keys
        .extend(batch.listed_read_keys.iter().map(|key| (number, *key)));
    writes.spaces.push(SpaceWrite {
        space: space.clone(),
        changes,
        needs_flush: needs_flush(batch),
        in_bucket: !batch.in_bucket.is_empty(),
        drops: !batch.drop_bodies.is_empty(),
        read_key: batch.read_key,
        unbilled: batch.unbilled,
    });
    Ok(())
}

/// The versions to insert, with their allocated numbers.
type InsertedVersions<'a> = HashMap<ContentId, (i64, &'a VersionRow)>;

/// Returns the row number and the new body of each stub to which `batch` adds a body, and counts
/// the added bytes in `changes`. Fails if one of these versions is not a stored stub, or is a
/// delete.
fn stubs_to_fill<'a>(
    space: i64,
    batch: &'a Batch,
    encoded: &'a EncodedBatch,
    stored: &StoredState,
    changes: &mut CounterChanges,
) -> Result<Vec<(i64, Body<'a>)>, BatchError> {
    let mut fills = Vec::with_capacity(batch.add_bodies.len());
    for ((id, body), encoded) in batch.add_bodies.iter().zip(&encoded.bodies) {
        match stored.versions.get(&(space, *id)) {
            Some(stub) if stub.body.is_none() && !stub.deleted => {
                changes.bytes_added += body.len() as u64;
                fills.push((stub.no, (body.as_slice(), encoded.as_slice())));
            }
            _ => return Err(conflict(NO_STUB_TO_FILL)),
        }
    }
    Ok(fills)
}

fn bodies_to_drop(
    space: i64,
    batch: &Batch,
    stored: &StoredState,
    changes: &mut CounterChanges,
) -> Result<Vec<(i64, i64)>, BatchError> {
    let mut drops = Vec::with_capacity(batch.drop_bodies.len());
    for id in &batch.drop_bodies {
        let version = stored.versions.get(&(space, *id));
        let Some((no, bytes)) = version.and_then(|version| Some((version.no, version.body?)))
        else {
            return Err(conflict(NO_BODY_TO_DROP));
        };
        changes.bytes_removed += bytes;
        drops.push((space, no));
    }
    Ok(drops)
}

/// Returns the rows to write to `records`, which point to each record's current and first version.
/// Fails unless each of those versions has its record's key, and is either stored or in this batch.
/// If the batch lists a record twice, the later entry wins.
fn new_heads<'a>(
    space: i64,
    batch: &'a Batch,
    stored: &StoredState,
    inserted: &InsertedVersions<'_>,
) -> Result<Vec<HeadWrite<'a>>, BatchError> {
    let number = |record: &RecordRow, id: ContentId| {
        let (no, key) = match inserted.get(&id) {
            Some((no, row)) => (*no, row.key.as_str()),
            None => {
                let version = stored.versions.get(&(space, id))?;
                (version.no, version.key.as_str())
            }
        };
        (key == record.key).then_some(no)
    };
    let mut heads: BTreeMap<&str, HeadWrite<'a>> = BTreeMap::new();
    for record in &batch.records {
        let not_stored = || conflict(HEAD_NOT_STORED);
        let current = number(record, record.current).ok_or_else(not_stored)?;
        let first = match record.first {
            Some(first) => Some(number(record, first).ok_or_else(not_stored)?),
            None => None,
        };
        heads.insert(
            &record.key,
            HeadWrite {
                space,
                key: &record.key,
                current,
                first,
            },
        );
    }
    Ok(heads.into_values().collect())
}

/// Returns the row number of the version `id`, which the batch inserts or the commit's lookup has
/// found. Returns `None` for any other version.
fn version_number(
    space: i64,
    id: ContentId,
    stored: &StoredState,
    inserted: &InsertedVersions<'_>,
) -> Option<i64> {
    let existing = || Some(stored.versions.get(&(space, id))?.no);
    inserted.get(&id).map(|(no, _)| *no).or_else(existing)
}

/// Adds the batch's changes to `withheld_versions`, the table of versions whose files are not
/// fetched. A version enters the table if the batch embargoes its files. It leaves the table if the
/// batch releases its files for fetching or drops its body.
fn add_embargoed_changes(
    writes: &mut Writes<'_>,
    space: i64,
    batch: &Batch,
    stored: &StoredState,
    inserted: &InsertedVersions<'_>,
) {
    let embargoed = batch.embargoed.iter();
    let embargoed = embargoed.filter_map(|id| version_number(space, *id, stored, inserted));
    writes.embargoed.extend(embargoed.map(|no| (space, no)));
    let released = batch.released.iter().map(|refs| &refs.version);
    let released = released.chain(&batch.drop_bodies);
    let released = released.filter_map(|id| stored.embargoed(space, *id));
    writes.released.extend(released.map(|no| (space, no)));
}

/// Adds the batch's file changes, if it has any.
fn add_file_changes(
    writes: &mut Writes<'_>,
    space: &mut LockedSpace,
    batch: &Batch,
    stored: &StoredState,
    inserted: &InsertedVersions<'_>,
    drops: &[(i64, i64)],
) {
    let Some(touched) = stored.files.get(&space.space) else {
        return;
    };
    let changed = ChangedFiles::compute(touched);
    let refs = stored
        .new_file_references(space.space, batch)
        .flat_map(|refs| {
            let no = version_number(space.space, refs.version, stored, inserted);
            refs.files.iter().filter_map(move |file| Some((no?, *file)))
        });
    writes.files.add(space.space, &changed, refs, drops);
    space.file_refs += changed.refs;
}

/// Appends to `writes` the waiting versions that `batch` stores or deletes. If the batch both
/// stores and deletes a waiting version, the deletion wins.
fn add_waiting_changes<'a>(writes: &mut Writes<'a>, space: i64, batch: &'a Batch) {
    let deleted: HashSet<_> = batch.waiting.delete.iter().collect();
    let put = batch.waiting.put.iter();
    let put = put.filter(|(row, _)| !deleted.contains(&row.id));
    writes
        .put_waiting
        .extend(put.map(|(row, version)| (space, row, version.as_deref())));
    writes
        .deleted_waiting
        .extend(deleted.iter().map(|id| (space, **id)));
}

/// Adds the records of a carry space that the batch changes, because each may be a pass that must
/// be processed again. If the batch has an access change, which can affect every pass, adds the
/// whole carry space instead.
fn add_changed_passes<'a>(
    writes: &mut Writes<'a>,
    space: &LockedSpace,
    batch: &'a Batch,
    stored: &'a StoredState,
) {
    if changes_access(batch) {
        return writes.changed_carry_spaces.push(space.id);
    }
    let filled = batch.add_bodies.iter();
    let filled = filled.filter_map(|(id, _)| Some(&stored.versions.get(&(space.space, *id))?.key));
    let keys = batch.records.iter().map(|record| &record.key);
    // A version that is not current decides what a pass means if the account did not write the
    // current one.
    let passes = batch.inserts.iter().filter(|row| row.collection == PASSES);
    let passes = passes.map(|row| &row.key);
    let keys: BTreeSet<_> = keys.chain(filled).chain(passes).collect();
    writes
        .changed_passes
        .extend(keys.into_iter().map(|key| (space.space, key.as_str())));
}

/// Adds the versions to insert, and allocates numbers for new collections, accounts and notes.
fn insert_versions<'a>(
    writes: &mut Writes<'a>,
    space: &mut LockedSpace,
    batch: &'a Batch,
    encoded: &'a EncodedBatch,
    stored: &'a StoredState,
) {
    let mut collections: HashMap<&str, i32> = HashMap::new();
    let number = space.space;
    let locate = |id: &ContentId| stored.versions.get(&(number, *id))?.location.as_ref();
    for (name, items) in changes_by_collection(batch, locate) {
        let existing = stored.collections.get(&(space.space, name.to_owned()));
        let (number, mut sums) = match existing {
            Some(existing) => *existing,
            None => (allocate_number(&mut space.last_collection), Sums::default()),
        };
        items.values().for_each(|change| sums.merge(change));
        collections.insert(name, number);

        let number = (space.space, number);
        let write = CollectionWrite { number, name, sums };
        if existing.is_some() {
            writes.changed_collections.push(write);
            writes
                .runs
                .add_items(number, stored.last_runs.get(&number), items);
        } else {
            writes.new_collections.push(write);
            writes.runs.add_collection(number, &items);
        }
    }

    let mut accounts: HashMap<Did, i32> = HashMap::new();
    let mut notes: HashMap<usize, i32> = HashMap::new();
    for (row, columns) in batch.inserts.iter().zip(&encoded.inserts) {
        let account = *accounts.entry(row.root).or_insert_with(|| {
            match stored.accounts.get(&(space.space, row.root)) {
                Some(number) => *number,
                None => {
                    let number = allocate_number(&mut space.last_account);
                    writes.accounts.push((space.space, number, row.root));
                    number
                }
            }
        });

        let note = row.proof.as_deref().zip(columns.note).map(|(note, index)| {
            *notes.entry(index).or_insert_with(|| {
                let encoded_note = &encoded.notes[index];
                let hash = encoded_note.hash;
                match stored.notes.get(&(space.space, hash)) {
                    Some((number, stored_note)) => {
                        if stored_note != note {
                            let packed = encoded_note.packed(note);
                            writes.repaired_notes.push((space.space, hash, packed));
                        }
                        *number
                    }
                    None => {
                        let number = allocate_number(&mut space.last_note);
                        let packed = encoded_note.packed(note);
                        writes.notes.push((space.space, number, hash, packed));
                        number
                    }
                }
            })
        });

        writes.last_version += 1;
        space.last_version = writes.last_version;
        writes.versions.push(VersionWrite {
            space: space.space,
            no: writes.last_version,
            collection: collections
                .get(row.collection.as_str())
                .copied()
                .unwrap_or_default(),
            account,
            note,
            row,
            envelope: &columns.envelope,
            body: columns.body.as_deref(),
            checksum: columns.checksum,
            in_bucket: batch.in_bucket.contains(&row.id),
        });
    }
}

/// Increments the counter `last` and returns its new value. The counter stops at 2^31 − 1. That
/// number is then allocated twice, and the database rejects the second row as a duplicate.
fn allocate_number(last: &mut i32) -> i32 {
    *last = last.saturating_add(1);
    *last
}
