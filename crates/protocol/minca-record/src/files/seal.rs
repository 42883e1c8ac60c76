//! File encryption with the record format of RFC 8188 §2, without its header (05 §16.6). Only
//! members use this; a host never decrypts a file.
//!
//! In this file, a "record" is an RFC 8188 record (one encrypted chunk), not a record of a space.

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use hkdf::Hkdf;
use sha2::Sha256;

use super::chunks::CHUNK_SIZE;

const TAG_LEN: usize = 16;

/// Per-record overhead: a delimiter byte and the tag.
const OVERHEAD: usize = 1 + TAG_LEN;

/// Plaintext bytes in every record except the last.
pub const RECORD_CONTENT_SIZE: usize = CHUNK_SIZE as usize - OVERHEAD;

/// Delimiters of a non-final and of the final record.
const MORE: u8 = 1;
const LAST: u8 = 2;

/// The key and salt of one file, stored in the body of the version that references it. They must
/// not be reused for another file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct FileKey {
    /// The input keying material, random.
    pub key: [u8; 16],
    /// The salt, random.
    pub salt: [u8; 16],
}

// The key must not reach a log.
impl std::fmt::Debug for FileKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileKey").finish_non_exhaustive()
    }
}

/// Decryption failed. The error does not identify the failing record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the file cannot be decrypted with this key and salt")]
pub struct FileOpenError;

/// The plaintext is too long for one record. Contains its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected at most {RECORD_CONTENT_SIZE} bytes of a file per record, got {0}")]
pub struct RecordTooLongError(pub usize);

/// The encrypted size of a file of `length` bytes. There is at least one record, and each adds 17
/// bytes.
pub fn sealed_size(length: u64) -> u64 {
    let records = length.div_ceil(RECORD_CONTENT_SIZE as u64).max(1);
    length.saturating_add(records.saturating_mul(OVERHEAD as u64))
}

/// Encrypts a file. Each record becomes one chunk.
///
/// # Errors
/// Never fails in practice, because the content is split into records of a valid size.
pub fn seal_file(key: &FileKey, content: &[u8]) -> Result<Vec<u8>, RecordTooLongError> {
    let cipher_keys = CipherKeys::derive(key);
    let count = content.len().div_ceil(RECORD_CONTENT_SIZE).max(1);
    let mut stored = Vec::with_capacity(content.len() + count * OVERHEAD);
    // An empty file is one empty record.
    let mut parts = content.chunks(RECORD_CONTENT_SIZE);
    for index in 0..count {
        let part = parts.next().unwrap_or_default();
        stored.append(&mut cipher_keys.seal(index as u64, index + 1 == count, part)?);
    }
    Ok(stored)
}

/// Encrypts the record at `index`. Every record except the last must hold [`RECORD_CONTENT_SIZE`]
/// bytes.
///
/// # Errors
/// Returns [`RecordTooLongError`] if `part` does not fit in a record.
pub fn seal_record(
    key: &FileKey,
    index: u64,
    is_last: bool,
    part: &[u8],
) -> Result<Vec<u8>, RecordTooLongError> {
    CipherKeys::derive(key).seal(index, is_last, part)
}

/// Decrypts a whole file.
///
/// # Errors
/// Returns [`FileOpenError`] if a record fails authentication or is out of position.
pub fn open_file(key: &FileKey, stored: &[u8]) -> Result<Vec<u8>, FileOpenError> {
    let cipher_keys = CipherKeys::derive(key);
    let count = stored.len().div_ceil(CHUNK_SIZE as usize);
    let mut content = Vec::with_capacity(stored.len());
    for (index, record) in stored.chunks(CHUNK_SIZE as usize).enumerate() {
        content.append(&mut cipher_keys.open(index as u64, index + 1 == count, record)?);
    }
    // Even an empty file has one record.
    if count == 0 {
        Err(FileOpenError)
    } else {
        Ok(content)
    }
}

/// Decrypts the record at `index`. `is_last` is whether it is the file's final record.
///
/// # Errors
/// As [`open_file`].
pub fn open_record(
    key: &FileKey,
    index: u64,
    is_last: bool,
    record: &[u8],
) -> Result<Vec<u8>, FileOpenError> {
    CipherKeys::derive(key).open(index, is_last, record)
}

/// The content encryption key and nonce base of RFC 8188 §2.2 and §2.3.
struct CipherKeys {
    content_key: [u8; 16],
    nonce_base: [u8; 12],
}

impl CipherKeys {
    fn derive(key: &FileKey) -> CipherKeys {
        let hkdf = Hkdf::<Sha256>::new(Some(&key.salt), &key.key);
        let mut cipher_keys = CipherKeys {
            content_key: [0; 16],
            nonce_base: [0; 12],
        };
        // `expand` cannot fail for outputs this short.
        let _ = hkdf.expand(
            b"Content-Encoding: aes128gcm\0",
            &mut cipher_keys.content_key,
        );
        let _ = hkdf.expand(b"Content-Encoding: nonce\0", &mut cipher_keys.nonce_base);
        cipher_keys
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&AES_128_GCM, &self.content_key)
            .ok()
            .map(LessSafeKey::new)
    }

    /// The nonce base XOR the record index.
    fn nonce(&self, index: u64) -> Nonce {
        let mut nonce = self.nonce_base;
        for (byte, index_byte) in nonce.iter_mut().skip(4).zip(index.to_be_bytes()) {
            *byte ^= index_byte;
        }
        Nonce::assume_unique_for_key(nonce)
    }

    fn seal(&self, index: u64, is_last: bool, part: &[u8]) -> Result<Vec<u8>, RecordTooLongError> {
        let too_long = RecordTooLongError(part.len());
        if part.len() > RECORD_CONTENT_SIZE {
            return Err(too_long);
        }
        let mut record = Vec::with_capacity(part.len() + OVERHEAD);
        record.extend_from_slice(part);
        record.push(if is_last { LAST } else { MORE });
        // Encryption fails only for inputs far larger than a record.
        let cipher = self.cipher().ok_or(too_long)?;
        cipher
            .seal_in_place_append_tag(self.nonce(index), Aad::empty(), &mut record)
            .map_err(|_| too_long)?;
        Ok(record)
    }

    fn open(&self, index: u64, is_last: bool, record: &[u8]) -> Result<Vec<u8>, FileOpenError> {
        let mut plain = record.to_vec();
        let cipher = self.cipher().ok_or(FileOpenError)?;
        let padded = cipher
            .open_in_place(self.nonce(index), Aad::empty(), &mut plain)
            .map_err(|_| FileOpenError)?;
        // Zero padding after the delimiter is accepted but never written.
        let delimiter = padded
            .iter()
            .rposition(|byte| *byte != 0)
            .ok_or(FileOpenError)?;
        let expected = if is_last { LAST } else { MORE };
        if padded.get(delimiter) != Some(&expected) {
            return Err(FileOpenError);
        }
        plain.truncate(delimiter);
        Ok(plain)
    }
}
