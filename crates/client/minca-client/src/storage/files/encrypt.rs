//! Encrypts a file as a stream, one chunk at a time (05 §16.6).

use std::io::{self, Read};

use minca_record::files::{FileKey, FileRef, RECORD_CONTENT_SIZE, seal_record};

use super::{FileAdder, FileError, SealedFile};
use crate::model::identity::randomness::{Randomness, random_bytes};
use crate::storage::work_done::STORED_BYTES;

/// Encrypts `content` with a new key and passes it to `add`.
pub(crate) fn seal_into(
    add: FileAdder,
    content: &mut dyn Read,
    randomness: &mut dyn Randomness,
) -> Result<SealedFile, FileError> {
    let key = FileKey {
        key: random_bytes(randomness)?,
        salt: random_bytes(randomness)?,
    };
    let list = add(&mut sealed_records(content, key))?;
    let reference = FileRef {
        id: list.id(),
        size: list.size(),
    };
    Ok(SealedFile { reference, key })
}

/// Returns the encrypted chunks of a file, up to the first error. Each chunk is one RFC 8188
/// record.
fn sealed_records(
    content: &mut dyn Read,
    key: FileKey,
) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    // The next record's plaintext is read ahead, because the last record is sealed differently.
    let mut next = Some(read_record(content));
    (0..).map_while(move |index| {
        Some(next.take()?.and_then(|record| {
            if record.len() == RECORD_CONTENT_SIZE {
                let following = read_record(content)?;
                next = (!following.is_empty()).then_some(Ok(following));
            }
            STORED_BYTES.add(record.len());
            seal_record(&key, index, next.is_none(), &record).map_err(io::Error::other)
        }))
    })
}

fn read_record(content: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut record = Vec::with_capacity(RECORD_CONTENT_SIZE);
    content
        .take(RECORD_CONTENT_SIZE as u64)
        .read_to_end(&mut record)?;
    Ok(record)
}
