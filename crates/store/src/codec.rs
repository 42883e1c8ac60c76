//! Conversions between model types and column values.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::rows::PendingFile;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileId, FileRef};
use minca_sync::item::Item;
use minca_sync::run::Span;
use minca_sync::shallow::{Depth, Sums};
use minca_sync::sum::Sum;

use crate::failure::corrupt;
use crate::{DroppedFile, FileUpload, ReadPolicy, StoreError, StoredFile};

/// Parsed in place of a missing read key, so that [`Store::read_policy`](crate::Store::read_policy)
/// takes the same time for every space.
const PLACEHOLDER_DID: &str = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";

/// The length of an [`item_key`].
const ITEM_KEY_BYTES: usize = 40;

/// Converts to a database integer. Saturates at 2^63 − 1, which no counter reaches.
pub(crate) fn to_integer(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Converts to the parameter of a `LIMIT`.
pub(crate) fn to_limit(limit: usize) -> i64 {
    i64::try_from(limit).unwrap_or(i64::MAX)
}

/// Converts to milliseconds, rounding down.
pub(crate) fn to_milliseconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Decodes a non-negative integer.
pub(crate) fn count(number: i64) -> Result<u64, StoreError> {
    u64::try_from(number).map_err(|_| corrupt("a count is negative"))
}

/// Decodes a content id.
pub(crate) fn id(bytes: &[u8]) -> Result<ContentId, StoreError> {
    Ok(ContentId::from_digest(digest(bytes)?))
}

pub(crate) fn optional_id(bytes: Option<&[u8]>) -> Result<Option<ContentId>, StoreError> {
    bytes.map(id).transpose()
}

fn sum(items: i64, value: &[u8]) -> Result<Sum, StoreError> {
    Ok(Sum::from_parts(digest(value)?, count(items)?))
}

/// Decodes the `items`, `sum` and `shallow` columns of a collection or run.
pub(crate) fn sums(items: i64, value: &[u8], shallow: &[u8]) -> Result<Sums, StoreError> {
    let parts = shallow.split_first_chunk();
    let (count, shallow) = parts.ok_or_else(|| corrupt("a shallow sum is too short"))?;
    Ok(Sums::new(
        sum(items, value)?,
        sum(i64::from_be_bytes(*count), shallow)?,
    ))
}

/// Encodes the `items`, `sum` and `shallow` columns of a collection or run.
pub(crate) fn sum_columns(sums: &Sums) -> (i64, Vec<u8>, Vec<u8>) {
    let [full, shallow] = Depth::ALL.map(|depth| sums.at(depth));
    let shallow = [&shallow.count().to_be_bytes()[..], &shallow.value()].concat();
    (to_integer(full.count()), full.value().to_vec(), shallow)
}

/// Decodes an item from the `timestamp` and `id` columns.
pub(crate) fn item(timestamp: i64, id: &[u8]) -> Result<Item, StoreError> {
    Ok(Item {
        timestamp: count(timestamp)?,
        id: digest(id)?,
    })
}

/// The inclusive lower and exclusive upper bound of a span in the index `versions_by_item`.
pub(crate) fn span_bounds(span: &Span) -> ((i64, Vec<u8>), (i64, Vec<u8>)) {
    let bound = |item: Item| (to_integer(item.timestamp), item.id.to_vec());
    let from = span.from.map_or((0, Vec::new()), bound);
    // Longer than any id, so it sorts after every item.
    let to = span.to.map_or_else(|| (i64::MAX, vec![0xff; 33]), bound);
    (from, to)
}

/// Encodes an item so that byte order is item order: the big-endian timestamp, then the id.
pub(crate) fn item_key(item: &Item) -> [u8; ITEM_KEY_BYTES] {
    let mut key = [0; ITEM_KEY_BYTES];
    key[..8].copy_from_slice(&item.timestamp.to_be_bytes());
    key[8..].copy_from_slice(&item.id);
    key
}

/// The inverse of [`item_key`].
pub(crate) fn decode_item_key(key: &[u8]) -> Result<Item, StoreError> {
    let key: &[u8; ITEM_KEY_BYTES] = key
        .try_into()
        .map_err(|_| corrupt("an item's key is not 40 bytes long"))?;
    let [t0, t1, t2, t3, t4, t5, t6, t7, id @ ..] = key;
    Ok(Item {
        timestamp: u64::from_be_bytes([*t0, *t1, *t2, *t3, *t4, *t5, *t6, *t7]),
        id: *id,
    })
}

/// Decodes a DID. Validating its curve point costs a square root, so use
/// [`DidCache`](minca_record::did::Dids) for many rows.
pub(crate) fn did(text: &str) -> Result<Did, StoreError> {
    Did::parse(text).map_err(|_| corrupt("a DID is malformed"))
}

/// Decodes a file's id and size.
pub(crate) fn named_file(id: &[u8], size: i64) -> Result<FileRef, StoreError> {
    Ok(FileRef {
        id: FileId::from_bytes(digest(id)?),
        size: count(size)?,
    })
}

/// A file's id, size and store writer.
pub(crate) type KeptColumns = (Vec<u8>, i64, Vec<u8>);

/// A kept file as it was written.
pub(crate) fn kept_file((id, size, writer): &KeptColumns) -> Result<StoredFile, StoreError> {
    Ok(StoredFile {
        named: named_file(id, *size)?,
        writer: writer_id(writer)?,
    })
}

/// A file's id, size and store writer, and the upload by which it was put.
pub(crate) type DroppedColumns = (Vec<u8>, i64, Vec<u8>, Option<String>);

/// A file to be deleted as it was written.
pub(crate) fn dropped_file(
    (id, size, writer, upload): DroppedColumns,
) -> Result<DroppedFile, StoreError> {
    Ok(DroppedFile {
        named: named_file(&id, size)?,
        writer: writer_id(&writer)?,
        upload,
    })
}

/// The store writer and the upload of a file being put, and the index of a part with what the
/// bucket answered for it, if there is a part.
pub(crate) type UploadColumns = (Vec<u8>, Option<String>, Option<i64>, Option<String>);

/// Where the putting of a file got to, as it was written: a row for each part, or one without.
pub(crate) fn file_upload(rows: Vec<UploadColumns>) -> Result<Option<FileUpload>, StoreError> {
    let mut found: Option<FileUpload> = None;
    for (writer, upload, index, tag) in rows {
        let writer = writer_id(&writer)?;
        let found = found.get_or_insert_with(|| FileUpload {
            writer,
            upload,
            parts: BTreeMap::new(),
        });
        if let (Some(index), Some(tag)) = (index, tag) {
            found.parts.insert(part(index)?, tag);
        }
    }
    Ok(found)
}

/// A space's read policy, from its row.
pub(crate) fn door_of(row: Option<Option<String>>) -> Result<Option<ReadPolicy>, StoreError> {
    let read_key = row.as_ref().and_then(Option::as_deref);
    let is_private = read_key.is_some();
    let checked = did(read_key.unwrap_or(PLACEHOLDER_DID))?;
    Ok(row.map(|_| ReadPolicy {
        read_key: is_private.then_some(checked),
    }))
}

/// The index of a file's part as it was written.
pub(crate) fn part(index: i64) -> Result<u32, StoreError> {
    u32::try_from(index).map_err(|_| corrupt("a file part index is out of range"))
}

/// Where files that are gone through from the last to the first go on: before this one, or
/// before all, by the time in seconds, the id and the size.
pub(crate) fn before_file(file: Option<&PendingFile>) -> (i64, Vec<u8>, i64) {
    // Longer than any id.
    let all = || (i64::MAX, vec![0xff; 33], i64::MAX);
    file.map_or_else(all, |file| {
        let id = file.named.id.as_bytes().to_vec();
        (
            to_integer(file.wanted_since),
            id,
            to_integer(file.named.size),
        )
    })
}

/// A store writer's id as it was written.
pub(crate) fn writer_id(bytes: &[u8]) -> Result<[u8; 16], StoreError> {
    bytes
        .try_into()
        .map_err(|_| corrupt("a store writer's id is not 16 bytes long"))
}

fn digest(bytes: &[u8]) -> Result<[u8; 32], StoreError> {
    bytes
        .try_into()
        .map_err(|_| corrupt("an id or a sum is not 32 bytes long"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn item_keys_sort_like_items() {
        let items = [
            Item {
                timestamp: 0,
                id: [0; 32],
            },
            Item {
                timestamp: 0,
                id: [9; 32],
            },
            Item {
                timestamp: 255,
                id: [1; 32],
            },
            Item {
                timestamp: 256,
                id: [0; 32],
            },
            Item {
                timestamp: u64::MAX,
                id: [255; 32],
            },
        ];
        for pair in items.windows(2) {
            assert!(pair[0] < pair[1]);
            assert!(item_key(&pair[0]) < item_key(&pair[1]));
        }
        for item in items {
            assert_eq!(decode_item_key(&item_key(&item)).unwrap(), item);
        }
    }
}
