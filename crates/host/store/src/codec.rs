//! Conversions between model types and column values.

use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileId, FileRef};
use minca_sync::item::Item;
use minca_sync::run::Span;
use minca_sync::shallow::{Depth, Sums};
use minca_sync::sum::Sum;

use crate::error::{StoreResult, corrupt};

/// The length of an [`item_key`].
const ITEM_KEY_BYTES: usize = 40;

/// Converts to a database integer. Saturates at 2^63 − 1, which no counter reaches.
pub(crate) fn to_integer(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Converts a row count to the integer parameter of an SQL `LIMIT` clause.
pub(crate) fn to_limit(limit: usize) -> i64 {
    i64::try_from(limit).unwrap_or(i64::MAX)
}

/// Converts to milliseconds, rounding down.
pub(crate) fn to_milliseconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Decodes a non-negative integer.
pub(crate) fn count(number: i64) -> StoreResult<u64> {
    u64::try_from(number).map_err(|_| corrupt("a count is negative"))
}

/// Decodes a content id.
pub(crate) fn id(bytes: &[u8]) -> StoreResult<ContentId> {
    Ok(ContentId::from_digest(fixed_bytes(bytes)?))
}

fn sum(items: i64, value: &[u8]) -> StoreResult<Sum> {
    Ok(Sum::from_parts(fixed_bytes(value)?, count(items)?))
}

/// Decodes the sums of a collection or run from its columns. `items` and `value` are the count and
/// the sum of all its items. `shallow` holds the big-endian count and then the sum of its shallow
/// set.
pub(crate) fn sums(items: i64, value: &[u8], shallow: &[u8]) -> StoreResult<Sums> {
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
pub(crate) fn item(timestamp: i64, id: &[u8]) -> StoreResult<Item> {
    Ok(Item {
        timestamp: count(timestamp)?,
        id: fixed_bytes(id)?,
    })
}

/// Returns the inclusive lower bound and the exclusive upper bound of the range of items `span`.
/// Each bound is a `(timestamp, id)` pair for a query on the index `versions_by_item`.
pub(crate) fn span_bounds(span: &Span) -> ((i64, Vec<u8>), (i64, Vec<u8>)) {
    let bound = |item: Item| (to_integer(item.timestamp), item.id.to_vec());
    let from = span.from.map_or((0, Vec::new()), bound);
    // This id is longer than any real id, so the bound sorts after every item.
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
pub(crate) fn decode_item_key(key: &[u8]) -> StoreResult<Item> {
    let key: &[u8; ITEM_KEY_BYTES] = key
        .try_into()
        .map_err(|_| corrupt("an item's key is not 40 bytes long"))?;
    let [t0, t1, t2, t3, t4, t5, t6, t7, id @ ..] = key;
    Ok(Item {
        timestamp: u64::from_be_bytes([*t0, *t1, *t2, *t3, *t4, *t5, *t6, *t7]),
        id: *id,
    })
}

/// Decodes a DID. Validating the public key in a DID computes a modular square root, which is slow,
/// so use [`DidCache`](minca_record::did::DidCache) to decode many rows.
pub(crate) fn did(text: &str) -> StoreResult<Did> {
    Did::parse(text).map_err(|_| corrupt("a DID is malformed"))
}

/// Like [`did`], but does not validate the curve point.
pub(crate) fn trusted_did(text: &str) -> StoreResult<Did> {
    Did::parse_trusted(text).map_err(|_| corrupt("a DID is malformed"))
}

/// Decodes a file's id and size.
pub(crate) fn file_ref(id: &[u8], size: i64) -> StoreResult<FileRef> {
    Ok(FileRef {
        id: FileId::from_bytes(fixed_bytes(id)?),
        size: count(size)?,
    })
}

/// Decodes an id or sum of `N` bytes.
pub(crate) fn fixed_bytes<const N: usize>(bytes: &[u8]) -> StoreResult<[u8; N]> {
    let array = bytes.try_into();
    array.map_err(|_| corrupt(&format!("an id or a sum is not {N} bytes long")))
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
