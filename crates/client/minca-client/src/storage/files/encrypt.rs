//! Encrypts a file as a stream, one chunk at a time (05 §16.6).

use std::io::{self, Read};

use minca_record::files::{FileKey, FileRef, RECORD_CONTENT_SIZE, seal_record};

use super::{FileAdder, FileError, SealedFile};
use crate::identity::randomness::{Randomness, random_bytes};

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
    let mut records = SealedRecords {
        content,
        key,
        index: 0,
        lookahead: None,
        is_finished: false,
    };
    let list = add(&mut records)?;
    let reference = FileRef {
        id: list.id(),
        size: list.size(),
    };
    Ok(SealedFile { reference, key })
}

/// An iterator over the encrypted chunks of a file. Each chunk is one RFC 8188 record.
struct SealedRecords<'a> {
    content: &'a mut dyn Read,
    key: FileKey,
    index: u64,
    /// The next record's plaintext. It is read ahead because the last record is sealed differently.
    lookahead: Option<Vec<u8>>,
    is_finished: bool,
}

impl SealedRecords<'_> {
    fn read_record(&mut self) -> io::Result<Vec<u8>> {
        let mut content = Vec::with_capacity(RECORD_CONTENT_SIZE);
        let limit = RECORD_CONTENT_SIZE as u64;
        (&mut *self.content).take(limit).read_to_end(&mut content)?;
        Ok(content)
    }

    fn seal_next(&mut self) -> io::Result<Vec<u8>> {
        let content = match self.lookahead.take() {
            Some(content) => content,
            None => self.read_record()?,
        };
        if content.len() == RECORD_CONTENT_SIZE {
            self.lookahead = Some(self.read_record()?).filter(|next| !next.is_empty());
        }
        self.is_finished = self.lookahead.is_none();
        let sealed = seal_record(&self.key, self.index, self.is_finished, &content);
        self.index += 1;
        sealed.map_err(io::Error::other)
    }
}

impl Iterator for SealedRecords<'_> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<io::Result<Vec<u8>>> {
        if self.is_finished {
            return None;
        }
        let sealed = self.seal_next();
        self.is_finished |= sealed.is_err();
        Some(sealed)
    }
}
