//! The stored form of a version: its [packed](crate::packing) pieces and their checksums.
//!
//! A row has three CRC-32C checksums, because its parts are read and written separately:
//!
//! - The `envelope` column ends in one that also covers the ids of the version and its space, the
//!   collection, the key and the note.
//! - The `body` column ends in one that also covers the version's id.
//! - The `checksum` column covers the columns of a [`VersionMeta`].
//!
//! **This is a storage format.**

use std::collections::BTreeMap;
use std::sync::OnceLock;

use crc_fast::{CrcAlgorithm, Digest};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::hash::sha256;
use rows::{Batch, StoredVersion, VersionMeta, VersionRow};

use crate::packing::{Context, pack, unpack, unpack_key};
use crate::sql::row::Row;

type Checksum = [u8; 4];

/// A batch's note is usually stored already, so the commit packs it only if it must be written. If
/// a batch's notes total more than this many bytes, they are packed in advance instead, so that
/// packing them cannot delay the other spaces in the transaction.
const MAX_DEFERRED_NOTE_BYTES: usize = 1 << 10;

/// Computes the CRC-32C of `parts`. Each part's length is included, so that bytes cannot move
/// between parts unnoticed.
fn checksum<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Checksum {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    for part in parts {
        digest.update(&(part.len() as u64).to_le_bytes());
        digest.update(part);
    }
    let [a, b, c, d, ..] = digest.finalize().to_le_bytes();
    [a, b, c, d]
}

/// Appends the checksum of `packed` and `covered`.
fn append_checksum(mut packed: Vec<u8>, covered: &[&[u8]]) -> Vec<u8> {
    let checksum = checksum(covered.iter().copied().chain([&packed[..]]));
    packed.extend(checksum);
    packed
}

/// The inverse of [`append_checksum`]. Returns `None` if the checksum does not match.
fn strip_checksum<'a>(column: &'a [u8], covered: &[&[u8]]) -> Option<&'a [u8]> {
    let (packed, stored) = column.split_last_chunk()?;
    (checksum(covered.iter().copied().chain([packed])) == *stored).then_some(packed)
}

/// Calls `convert` with an envelope's packing context, and with the other values that the
/// envelope's checksum covers.
fn with_envelope_context<T>(
    id: &ContentId,
    space: &str,
    collection: &str,
    key: &str,
    note: Option<&[u8]>,
    convert: impl FnOnce(Context<'_>, &[&[u8]]) -> T,
) -> T {
    let id = id.to_string();
    let [a, b, c, d] = [id.as_str(), space, collection, key].map(str::as_bytes);
    let context = Context::of_envelope(&id, space, collection, key, note);
    convert(context, &[a, b, c, d, note.unwrap_or_default()])
}

/// The versions, accounts and notes of a batch, encoded as they are stored in the database.
#[derive(Debug)]
pub(crate) struct EncodedBatch {
    /// The encoded columns of each insert, in order.
    pub(crate) inserts: Vec<EncodedVersion>,
    /// The encoded bodies that the batch adds to stored stubs, in the order of `Batch::add_bodies`.
    pub(crate) bodies: Vec<Vec<u8>>,
    /// The distinct accounts of the inserts, with their strings.
    pub(crate) accounts: BTreeMap<Did, String>,
    /// The distinct notes of the inserts.
    pub(crate) notes: Vec<EncodedNote>,
}

/// The columns of an inserted version that need encoding.
#[derive(Debug)]
pub(crate) struct EncodedVersion {
    pub(crate) envelope: Vec<u8>,
    pub(crate) body: Option<Vec<u8>>,
    pub(crate) checksum: i32,
    /// The index of the version's note in [`EncodedBatch::notes`].
    pub(crate) note: Option<usize>,
}

/// A note's SHA-256, and its stored form once that is needed.
#[derive(Debug)]
pub(crate) struct EncodedNote {
    pub(crate) hash: [u8; 32],
    packed: OnceLock<Vec<u8>>,
}

impl EncodedNote {
    fn new(note: &[u8]) -> EncodedNote {
        EncodedNote {
            hash: sha256(note),
            packed: OnceLock::new(),
        }
    }

    /// The value of `notes.bytes`. `note` must be the note whose hash this is.
    pub(crate) fn packed(&self, note: &[u8]) -> &[u8] {
        self.packed.get_or_init(|| encode_note(note))
    }
}

impl EncodedBatch {
    pub(crate) fn new(space: &ContentId, batch: &Batch) -> EncodedBatch {
        let mut inserts = Vec::with_capacity(batch.inserts.len());
        let mut accounts: BTreeMap<Did, String> = BTreeMap::new();
        let mut notes: Vec<EncodedNote> = Vec::new();
        let mut note_indexes: BTreeMap<&[u8], usize> = BTreeMap::new();
        for row in &batch.inserts {
            let root = accounts
                .entry(row.root)
                .or_insert_with(|| row.root.to_string());
            let note = row.proof.as_deref().map(|note| {
                *note_indexes.entry(note).or_insert_with(|| {
                    notes.push(EncodedNote::new(note));
                    notes.len() - 1
                })
            });
            inserts.push(EncodedVersion {
                envelope: encode_envelope(space, row),
                body: row.body.as_ref().map(|body| encode_body(&row.id, body)),
                checksum: meta_checksum(&row.meta(), root),
                note,
            });
        }
        let note_bytes: usize = note_indexes.keys().map(|note| note.len()).sum();
        if note_bytes > MAX_DEFERRED_NOTE_BYTES {
            for (note, index) in note_indexes {
                notes[index].packed(note);
            }
        }
        EncodedBatch {
            inserts,
            bodies: batch
                .add_bodies
                .iter()
                .map(|(id, body)| encode_body(id, body))
                .collect(),
            accounts,
            notes,
        }
    }
}

/// The value of `versions.envelope`.
fn encode_envelope(space: &ContentId, row: &VersionRow) -> Vec<u8> {
    let space = space.to_string();
    let note = row.proof.as_deref();
    with_envelope_context(
        &row.id,
        &space,
        &row.collection,
        &row.key,
        note,
        |context, covered| append_checksum(pack(&row.envelope, context), covered),
    )
}

/// The value of `versions.body`.
fn encode_body(id: &ContentId, body: &[u8]) -> Vec<u8> {
    append_checksum(pack(body, Context::default()), &[id.digest()])
}

/// The inverse of [`encode_body`]. Returns `None` if the column is damaged.
pub(crate) fn decode_body(id: &ContentId, column: &[u8]) -> Option<Vec<u8>> {
    let packed = strip_checksum(column, &[id.digest()])?;
    Some(unpack(packed, Context::default()))
}

/// Encodes a note as the value of `notes.bytes`. The note gets no checksum of its own, because the
/// checksum of each envelope covers the envelope's note.
fn encode_note(note: &[u8]) -> Vec<u8> {
    pack(note, Context::default())
}

/// The inverse of [`encode_note`].
pub(crate) fn decode_note(column: &[u8]) -> Vec<u8> {
    unpack(column, Context::default())
}

/// Computes the value of `versions.checksum`. The checksum omits `meta.whole`, so that it stays
/// valid when the version's body is added or dropped. `root` is the string of `meta.root`.
fn meta_checksum(meta: &VersionMeta, root: &str) -> i32 {
    let genesis = meta.genesis.as_ref().map(|id| &id.digest()[..]);
    i32::from_le_bytes(checksum([
        &meta.id.digest()[..],
        meta.collection.as_bytes(),
        meta.key.as_bytes(),
        &meta.seq.to_le_bytes(),
        genesis.unwrap_or_default(),
        root.as_bytes(),
        &[meta.retain.into(), meta.deleted.into()],
    ]))
}

/// Decodes a version's id, collection, key, seq, genesis, account, `retain`, `deleted`, `whole`,
/// checksum and `always_shallow`, starting at column `first`. Returns `None` if the row is damaged.
pub(crate) fn decode_meta(row: &Row, first: usize) -> Option<VersionMeta> {
    let root: &str = row.get(first + 5).ok()?;
    let meta = VersionMeta {
        id: row.get(first).ok()?,
        collection: row.collection_name(first + 1).ok()?,
        key: unpack_key(row.get(first + 2).ok()?),
        seq: row.get(first + 3).ok()?,
        genesis: row.get(first + 4).ok()?,
        // The checksum below shows that this is the DID that was validated when it was stored.
        root: Did::parse_trusted(root).ok()?,
        retain: row.get(first + 6).ok()?,
        deleted: row.get(first + 7).ok()?,
        whole: row.get(first + 8).ok()?,
        always_shallow: row.get(first + 10).ok()?,
    };
    (row.get::<i32>(first + 9).ok()? == meta_checksum(&meta, root)).then_some(meta)
}

/// The id by which a damaged row is reported. It is all zeros if the id itself cannot be decoded.
pub(crate) fn id_of_damaged(row: &Row, index: usize) -> ContentId {
    row.get(index).unwrap_or(ContentId::from_digest([0; 32]))
}

/// Decodes a version's id, collection, key, envelope, note, body and `body_bytes`, starting at
/// column `first`. A damaged row yields [`StoredVersion::damaged`], so that the read of other rows
/// continues.
pub(crate) fn decode_version(space: &ContentId, row: &Row, first: usize) -> StoredVersion {
    let bytes = |index| row.get::<Option<&[u8]>>(first + index).ok();
    let columns = || {
        Some(VersionColumns {
            id: row.get(first).ok()?,
            collection: row.collection_name(first + 1).ok()?,
            key: bytes(2)??,
            envelope: bytes(3)??,
            note: bytes(4)?,
            body: bytes(5)?,
            body_bytes: row.get(first + 6).ok()?,
        })
    };
    let version = columns().and_then(|columns| VersionDecoder::new(space).decode(columns));
    version.unwrap_or_else(|| StoredVersion::damaged(id_of_damaged(row, first)))
}

/// The stored columns of a version, with its collection's name and its note.
pub(crate) struct VersionColumns<'a> {
    pub(crate) id: ContentId,
    pub(crate) collection: String,
    pub(crate) key: &'a [u8],
    pub(crate) envelope: &'a [u8],
    pub(crate) note: Option<&'a [u8]>,
    pub(crate) body: Option<&'a [u8]>,
    pub(crate) body_bytes: u64,
}

/// Unpacks the versions of one read. It encodes the space's id once, and unpacks a note once for
/// all consecutive versions that share it.
pub(crate) struct VersionDecoder {
    space: String,
    /// The latest note, packed and unpacked.
    note: Option<(Vec<u8>, Vec<u8>)>,
}

impl VersionDecoder {
    pub(crate) fn new(space: &ContentId) -> VersionDecoder {
        VersionDecoder {
            space: space.to_string(),
            note: None,
        }
    }

    fn decode_note(&mut self, column: &[u8]) -> Vec<u8> {
        self.note.take_if(|(packed, _)| *packed != column);
        let (_, note) = self
            .note
            .get_or_insert_with(|| (column.to_vec(), decode_note(column)));
        note.clone()
    }

    /// Unpacks a version. Returns `None` if a checksum does not match, or if the body is missing
    /// although `body_bytes` says that the version has one.
    pub(crate) fn decode(&mut self, columns: VersionColumns<'_>) -> Option<StoredVersion> {
        let VersionColumns {
            id,
            collection,
            envelope,
            body_bytes,
            ..
        } = columns;
        let key = unpack_key(columns.key);
        let proof = columns.note.map(|note| self.decode_note(note));
        let decode = |context: Context<'_>, covered: &[&[u8]]| {
            Some(unpack(strip_checksum(envelope, covered)?, context))
        };
        let envelope = with_envelope_context(
            &id,
            &self.space,
            &collection,
            &key,
            proof.as_deref(),
            decode,
        )?;
        let body = match columns.body {
            Some(body) => Some(decode_body(&id, body)?),
            None => None,
        };
        // Without this check, a version whose body was lost would pass for a stub.
        (body.is_some() || body_bytes == 0).then_some(StoredVersion {
            id,
            collection,
            key,
            envelope,
            proof,
            body,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable() {
        let column = encode_body(&ContentId::from_digest([7; 32]), b"null");
        assert_eq!(column, b"null\xaa\x5d\x32\xc6");
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_of_a_body_is_detected() {
        let id = ContentId::of(b"version");
        let body = br#"{"sealed":"OQp82un5iDvyTWw16"}"#;
        let column = encode_body(&id, body);
        assert_eq!(decode_body(&id, &column).unwrap(), body);
        assert_eq!(decode_body(&ContentId::of(b"other"), &column), None);
        for bit in 0..column.len() * 8 {
            let mut damaged = column.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode_body(&id, &damaged), None);
            assert_eq!(decode_body(&id, &column[..bit / 8]), None);
        }
    }
}
