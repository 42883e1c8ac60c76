//! What a batch that fits writes, decided without a database.

use std::collections::{BTreeMap, HashMap};

use engine::rows::{Batch, RecordRow, VersionRow};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_sync::shallow::Sums;

use super::super::lease::LockedSpace;
use super::super::runs::CollectionNumber;
use super::files;
use super::look::{Known, NoteHash};
use crate::BatchError;
use crate::batch::{
    Counted, HEAD_NOT_HELD, NO_BODY_TO_DROP, NO_STUB_TO_FILL, changes_by_collection, does_not_fit,
    lacks_segment,
};
use crate::files::ChangedFiles;
use crate::runs::ItemSums;

/// The rows that batches of different spaces write.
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
    pub(super) files: files::Writes,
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
    /// With the numbers as they are given after the batch.
    pub(super) space: LockedSpace,
    pub(super) counted: Counted,
    pub(super) to_segment: bool,
    /// Whether it keeps a version that waits for a segment only if the space isn't read back.
    pub(super) in_bucket: bool,
    /// Whether it drops a body.
    pub(super) drops: bool,
    /// What its files' bytes come to more, if any file has more or fewer names.
    pub(super) file_bytes: Option<i64>,
    pub(super) read_key: Option<Did>,
}

/// Adds what a batch writes, and the numbers it takes to its space; nothing where the
/// batch contradicts what is known. Of its space no other batch may have been added.
///
/// # Errors
/// [`BatchError::DoesNotFit`].
pub(super) fn add<'a>(
    writes: &mut Writes<'a>,
    space: &mut LockedSpace,
    batch: &'a Batch,
    known: &Known,
) -> Result<(), BatchError> {
    let mut counted = Counted::default();
    let kept = numbers_to_keep(space, batch);
    let fills = fills(space.space, batch, known, &mut counted)?;
    let drops = drops(space.space, batch, known, &mut counted)?;
    let heads = heads(space.space, batch, known, &kept)?;
    if batch.is_empty() {
        return Ok(());
    }

    keep(writes, space, batch, known, &kept);
    for row in &batch.keep {
        counted.bytes_in += row.stored_bytes();
        counted.versions += 1;
    }
    withhold(writes, space.space, batch, known, &kept);
    let file_bytes = files(writes, space, batch, known, &kept, &drops);
    writes.fills.extend(fills);
    writes.drops.extend(drops);
    writes.heads.extend(heads);
    writes.spaces.push(SpaceWrite {
        space: space.clone(),
        counted,
        to_segment: lacks_segment(batch),
        in_bucket: !batch.in_bucket.is_empty(),
        drops: !batch.drop_bodies.is_empty(),
        file_bytes,
        read_key: batch.read_key,
    });
    Ok(())
}

/// A version to keep, with the number it gets.
type Kept<'a> = HashMap<ContentId, (i64, &'a VersionRow)>;

fn numbers_to_keep<'a>(space: &LockedSpace, batch: &'a Batch) -> Kept<'a> {
    (space.last_version + 1..)
        .zip(&batch.keep)
        .map(|(no, row)| (row.id, (no, row)))
        .collect()
}

fn fills<'a>(
    space: i64,
    batch: &'a Batch,
    known: &Known,
    counted: &mut Counted,
) -> Result<Vec<FillWrite<'a>>, BatchError> {
    let mut fills = Vec::with_capacity(batch.fill.len());
    for (id, body) in &batch.fill {
        match known.versions.get(&(space, *id)) {
            Some(stub) if stub.body.is_none() && !stub.deleted => {
                counted.bytes_in += body.len() as u64;
                fills.push(FillWrite {
                    space,
                    no: stub.no,
                    body,
                });
            }
            _ => return Err(does_not_fit(NO_STUB_TO_FILL)),
        }
    }
    Ok(fills)
}

fn drops(
    space: i64,
    batch: &Batch,
    known: &Known,
    counted: &mut Counted,
) -> Result<Vec<(i64, i64)>, BatchError> {
    let mut drops = Vec::with_capacity(batch.drop_bodies.len());
    for id in &batch.drop_bodies {
        let held = known.versions.get(&(space, *id));
        let Some((no, bytes)) = held.and_then(|held| Some((held.no, held.body?))) else {
            return Err(does_not_fit(NO_BODY_TO_DROP));
        };
        counted.bytes_out += bytes;
        drops.push((space, no));
    }
    Ok(drops)
}

/// The new heads. Each must name versions of its record that are held, this batch's among
/// them. Of two of one record the later one counts.
fn heads<'a>(
    space: i64,
    batch: &'a Batch,
    known: &Known,
    kept: &Kept<'_>,
) -> Result<Vec<HeadWrite<'a>>, BatchError> {
    let number = |record: &RecordRow, id: ContentId| {
        let (no, key) = match kept.get(&id) {
            Some((no, row)) => (*no, row.key.as_str()),
            None => {
                let held = known.versions.get(&(space, id))?;
                (held.no, held.key.as_str())
            }
        };
        (key == record.key).then_some(no)
    };
    let mut heads: BTreeMap<&str, HeadWrite<'a>> = BTreeMap::new();
    for record in &batch.records {
        let held = || does_not_fit(HEAD_NOT_HELD);
        let current = number(record, record.current).ok_or_else(held)?;
        let first = match record.first {
            Some(first) => Some(number(record, first).ok_or_else(held)?),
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

/// The number of a version whose files a batch has kept or withholds.
fn number(space: i64, id: ContentId, known: &Known, kept: &Kept<'_>) -> Option<i64> {
    let held = || known.versions.get(&(space, id)).map(|held| held.no);
    let released = || known.released.get(&(space, id)).copied();
    let kept = kept.get(&id).map(|(no, _)| *no);
    kept.or_else(held).or_else(released)
}

/// Adds which versions have their files withheld from now on, and which no more.
fn withhold(writes: &mut Writes<'_>, space: i64, batch: &Batch, known: &Known, kept: &Kept<'_>) {
    let withheld = batch.withheld.iter();
    let withheld = withheld.filter_map(|id| number(space, *id, known, kept));
    let released = batch.released.iter();
    let released = released.filter_map(|it| known.released.get(&(space, it.version)).copied());
    writes.files.withhold(space, withheld, released);
}

/// Adds what becomes of files, where the batch touches any. What that adds to their bytes.
fn files(
    writes: &mut Writes<'_>,
    space: &mut LockedSpace,
    batch: &Batch,
    known: &Known,
    kept: &Kept<'_>,
    drops: &[(i64, i64)],
) -> Option<i64> {
    let changed = ChangedFiles::of(known.files.get(&space.space)?);
    let named = known.naming(space.space, batch).flat_map(|named| {
        let no = number(space.space, named.version, known, kept);
        named
            .files
            .iter()
            .filter_map(move |file| Some((no?, *file)))
    });
    writes.files.add(space.space, &changed, named, drops);
    space.file_names += changed.names;
    Some(changed.bytes)
}

/// Adds the versions to keep, and what they name that has no number yet.
fn keep<'a>(
    writes: &mut Writes<'a>,
    space: &mut LockedSpace,
    batch: &'a Batch,
    known: &Known,
    kept: &Kept<'a>,
) {
    let mut collections: HashMap<&str, i32> = HashMap::new();
    let number = space.space;
    let locate = |id: &ContentId| known.versions.get(&(number, *id))?.location.as_ref();
    for (name, items) in changes_by_collection(batch, locate) {
        let (number, mut sums) = match known.collections.get(&(space.space, name.to_owned())) {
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
    for row in &batch.keep {
        let account = *accounts.entry(row.root).or_insert_with(|| {
            match known.accounts.get(&(space.space, row.root)) {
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
                .or_insert_with(|| match known.notes.get(&(space.space, hash)) {
                    Some(number) => *number,
                    None => {
                        let number = next(&mut space.last_note);
                        writes.notes.push((space.space, number, hash, note));
                        number
                    }
                })
        });
        let Some((no, _)) = kept.get(&row.id) else {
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

/// The next number; the schema refuses the one after the last of 2^31 − 1.
fn next(last: &mut i32) -> i32 {
    *last = last.saturating_add(1);
    *last
}
