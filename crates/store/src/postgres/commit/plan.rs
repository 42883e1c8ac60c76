//! Computes the rows that a batch writes, without I/O.

use std::collections::{BTreeMap, HashMap};

use engine::rows::{Batch, RecordRow, VersionRow};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_sync::shallow::Sums;

use super::files;
use super::lookup::{NoteHash, StoredState};
use super::runs::CollectionNumber;
use crate::error::BatchError;
use crate::postgres::fence::LockedSpace;
use crate::sql::commit::batch::{
    CounterChanges, HEAD_NOT_STORED, NO_BODY_TO_DROP, NO_STUB_TO_FILL, changes_by_collection,
    conflict, needs_flush,
};
use crate::sql::commit::files::ChangedFiles;
use crate::sql::commit::runs::ItemSums;

/// The rows to write for one wave.
#[derive(Default)]
pub(super) struct Writes<'a> {
    pub(super) collections: Vec<CollectionWrite>,
    pub(super) accounts: Vec<(i64, i32, Did)>,
    pub(super) notes: Vec<(i64, i32, NoteHash, &'a [u8])>,
    pub(super) versions: Vec<VersionWrite<'a>>,
    /// The changes to the sums, by collection.
    pub(super) items: BTreeMap<CollectionNumber, ItemSums>,
    pub(super) fills: Vec<FillWrite<'a>>,
    pub(super) drops: Vec<(i64, i64)>,
    pub(super) heads: Vec<HeadWrite<'a>>,
    pub(super) files: files::FileWrites,
    pub(super) spaces: Vec<SpaceWrite>,
}

pub(super) struct CollectionWrite {
    pub(super) number: CollectionNumber,
    pub(super) name: String,
    pub(super) sums: Sums,
}

pub(super) struct VersionWrite<'a> {
    pub(super) space: i64,
    pub(super) no: i64,
    pub(super) collection: i32,
    pub(super) account: i32,
    pub(super) note: Option<i32>,
    pub(super) row: &'a VersionRow,
    pub(super) in_bucket: bool,
}

pub(super) struct FillWrite<'a> {
    pub(super) space: i64,
    pub(super) no: i64,
    pub(super) body: &'a [u8],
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
    /// Whether the batch inserts versions that need a flush only if no restore is in progress.
    pub(super) in_bucket: bool,
    /// Whether the batch drops a body.
    pub(super) drops: bool,
    /// The change in `file_bytes`, or `None` if no file reference changes.
    pub(super) file_bytes: Option<i64>,
    pub(super) read_key: Option<Did>,
}

/// Adds a batch's rows to `writes` and advances the space's counters. Changes nothing on a
/// conflict. `writes` must not contain another batch of the same space.
///
/// # Errors
/// [`BatchError::Conflict`].
pub(super) fn add<'a>(
    writes: &mut Writes<'a>,
    space: &mut LockedSpace,
    batch: &'a Batch,
    stored: &StoredState,
) -> Result<(), BatchError> {
    let mut changes = CounterChanges::default();
    let inserted = allocate_numbers(space, batch);
    let fills = fills(space.space, batch, stored, &mut changes)?;
    let drops = drops(space.space, batch, stored, &mut changes)?;
    let heads = heads(space.space, batch, stored, &inserted)?;
    if batch.is_empty() {
        return Ok(());
    }

    insert_versions(writes, space, batch, stored, &inserted);
    for row in &batch.inserts {
        changes.bytes_added += row.stored_bytes();
        changes.versions += 1;
    }
    withhold(writes, space.space, batch, stored, &inserted);
    let file_bytes = files(writes, space, batch, stored, &inserted, &drops);
    writes.fills.extend(fills);
    writes.drops.extend(drops);
    writes.heads.extend(heads);
    writes.spaces.push(SpaceWrite {
        space: space.clone(),
        changes,
        needs_flush: needs_flush(batch),
        in_bucket: !batch.in_bucket.is_empty(),
        drops: !batch.drop_bodies.is_empty(),
        file_bytes,
        read_key: batch.read_key,
    });
    Ok(())
}

/// The versions to insert, with their allocated numbers.
type Inserted<'a> = HashMap<ContentId, (i64, &'a VersionRow)>;

fn allocate_numbers<'a>(space: &LockedSpace, batch: &'a Batch) -> Inserted<'a> {
    (space.last_version + 1..)
        .zip(&batch.inserts)
        .map(|(no, row)| (row.id, (no, row)))
        .collect()
}

fn fills<'a>(
    space: i64,
    batch: &'a Batch,
    stored: &StoredState,
    changes: &mut CounterChanges,
) -> Result<Vec<FillWrite<'a>>, BatchError> {
    let mut fills = Vec::with_capacity(batch.add_bodies.len());
    for (id, body) in &batch.add_bodies {
        match stored.versions.get(&(space, *id)) {
            Some(stub) if stub.body.is_none() && !stub.deleted => {
                changes.bytes_added += body.len() as u64;
                fills.push(FillWrite {
                    space,
                    no: stub.no,
                    body,
                });
            }
            _ => return Err(conflict(NO_STUB_TO_FILL)),
        }
    }
    Ok(fills)
}

fn drops(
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

/// The new record heads. Each must refer to versions of its record that are stored or in this
/// batch. If a record is listed twice, the later entry wins.
fn heads<'a>(
    space: i64,
    batch: &'a Batch,
    stored: &StoredState,
    inserted: &Inserted<'_>,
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

/// The number of a version whose files a batch references or withholds.
fn number(space: i64, id: ContentId, stored: &StoredState, inserted: &Inserted<'_>) -> Option<i64> {
    let existing = || {
        stored
            .versions
            .get(&(space, id))
            .map(|existing| existing.no)
    };
    let released = || stored.released.get(&(space, id)).copied();
    let new = inserted.get(&id).map(|(no, _)| *no);
    new.or_else(existing).or_else(released)
}

/// Adds the versions whose files are withheld or released.
fn withhold(
    writes: &mut Writes<'_>,
    space: i64,
    batch: &Batch,
    stored: &StoredState,
    inserted: &Inserted<'_>,
) {
    let withheld = batch.withheld.iter();
    let withheld = withheld.filter_map(|id| number(space, *id, stored, inserted));
    let released = batch.released.iter();
    let released = released.filter_map(|refs| stored.released.get(&(space, refs.version)).copied());
    writes.files.withhold(space, withheld, released);
}

/// Adds the batch's file changes, if it has any, and returns the change in `file_bytes`.
fn files(
    writes: &mut Writes<'_>,
    space: &mut LockedSpace,
    batch: &Batch,
    stored: &StoredState,
    inserted: &Inserted<'_>,
    drops: &[(i64, i64)],
) -> Option<i64> {
    let changed = ChangedFiles::compute(stored.files.get(&space.space)?);
    let refs = stored
        .new_file_references(space.space, batch)
        .flat_map(|refs| {
            let no = number(space.space, refs.version, stored, inserted);
            refs.files.iter().filter_map(move |file| Some((no?, *file)))
        });
    writes.files.add(space.space, &changed, refs, drops);
    space.file_refs += changed.refs;
    Some(changed.bytes)
}

/// Adds the versions to insert, and allocates numbers for new collections, accounts and notes.
fn insert_versions<'a>(
    writes: &mut Writes<'a>,
    space: &mut LockedSpace,
    batch: &'a Batch,
    stored: &StoredState,
    inserted: &Inserted<'a>,
) {
    let mut collections: HashMap<&str, i32> = HashMap::new();
    let number = space.space;
    let locate = |id: &ContentId| stored.versions.get(&(number, *id))?.location.as_ref();
    for (name, items) in changes_by_collection(batch, locate) {
        let (number, mut sums) = match stored.collections.get(&(space.space, name.to_owned())) {
            Some((number, sum)) => (*number, *sum),
            None => (next(&mut space.last_collection), Sums::default()),
        };
        items.values().for_each(|change| sums.merge(change));
        collections.insert(name, number);
        let number = (space.space, number);
        writes.items.insert(number, items);
        writes.collections.push(CollectionWrite {
            number,
            name: name.to_owned(),
            sums,
        });
    }
    let mut accounts: HashMap<Did, i32> = HashMap::new();
    let mut notes: HashMap<NoteHash, i32> = HashMap::new();
    for row in &batch.inserts {
        let account = *accounts.entry(row.root).or_insert_with(|| {
            match stored.accounts.get(&(space.space, row.root)) {
                Some(number) => *number,
                None => {
                    let number = next(&mut space.last_account);
                    writes.accounts.push((space.space, number, row.root));
                    number
                }
            }
        });
        let note = row.proof.as_deref().map(|note| {
            let hash = sha256(note);
            *notes
                .entry(hash)
                .or_insert_with(|| match stored.notes.get(&(space.space, hash)) {
                    Some(number) => *number,
                    None => {
                        let number = next(&mut space.last_note);
                        writes.notes.push((space.space, number, hash, note));
                        number
                    }
                })
        });
        let Some((no, _)) = inserted.get(&row.id) else {
            continue;
        };
        writes.versions.push(VersionWrite {
            space: space.space,
            no: *no,
            collection: collections
                .get(row.collection.as_str())
                .copied()
                .unwrap_or_default(),
            account,
            note,
            row,
            in_bucket: batch.in_bucket.contains(&row.id),
        });
        space.last_version = space.last_version.max(*no);
    }
}

/// Allocates the next number. It saturates at 2^31 − 1, and the schema rejects the resulting
/// duplicate.
fn next(last: &mut i32) -> i32 {
    *last = last.saturating_add(1);
    *last
}
