//! The Negentropy wire format: a zero-copy range reader and a writer with rollback (05 §3.2).

use super::{Bound, varint};
use crate::sum::FINGERPRINT_BYTES;

/// The version byte: protocol version 1.
pub const VERSION: u8 = 0x61;

const ID_BYTES: usize = 32;
const SKIP: u64 = 0;
const FINGERPRINT: u64 = 1;
const ID_LIST: u64 = 2;

/// A malformed Negentropy message (05 §3.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NegentropyError {
    /// The message ends unexpectedly.
    #[error("the message is truncated")]
    Truncated,
    /// The first byte is outside `0x60..=0x6f`.
    #[error("expected a first byte of 0x60 to 0x6f, got {0:#04x}")]
    NotNegentropy(u8),
    /// The responder replied with a different protocol version.
    #[error("expected version 0x61, got {0:#04x}")]
    UnsupportedVersion(u8),
    /// A mode other than 0, 1 and 2.
    #[error("expected mode 0, 1 or 2, got {0}")]
    UnknownMode(u64),
    /// An id prefix of more than 32 bytes.
    #[error("expected an id prefix of at most 32 bytes, got {0}")]
    PrefixTooLong(u64),
    /// A varint over 2^53 − 1.
    #[error("a varint exceeds 2^53 - 1")]
    VarintTooLarge,
}

/// The mode and content of one range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RangePayload<'a> {
    Skip,
    Fingerprint(&'a [u8]),
    Ids(&'a [u8]),
}

/// One range of a message. It extends from the previous range's bound to `bound`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WireRange<'a> {
    pub(super) bound: Bound,
    pub(super) payload: RangePayload<'a>,
}

/// Returns the version, which is the first byte.
pub(super) fn version(message: &[u8]) -> Result<u8, NegentropyError> {
    match message.first() {
        None => Err(NegentropyError::Truncated),
        Some(byte @ 0x60..=0x6f) => Ok(*byte),
        Some(byte) => Err(NegentropyError::NotNegentropy(*byte)),
    }
}

/// A read position in a message, initially just after the version byte.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reader {
    offset: usize,
    /// The last timestamp read. Timestamps are delta-encoded.
    timestamp: u64,
}

impl Reader {
    pub(super) fn new() -> Self {
        Self {
            offset: 1,
            timestamp: 0,
        }
    }

    /// Returns the next range, or `None` at the end of the message.
    pub(super) fn next<'a>(
        &mut self,
        message: &'a [u8],
    ) -> Result<Option<WireRange<'a>>, NegentropyError> {
        if self.offset >= message.len() {
            return Ok(None);
        }
        let bound = self.bound(message)?;
        let payload = match varint::read(message, &mut self.offset)? {
            SKIP => RangePayload::Skip,
            FINGERPRINT => RangePayload::Fingerprint(self.take(message, FINGERPRINT_BYTES as u64)?),
            ID_LIST => {
                let count = varint::read(message, &mut self.offset)?;
                // A count is at most 2^53 − 1, so this can't overflow.
                RangePayload::Ids(self.take(message, count * ID_BYTES as u64)?)
            }
            other => return Err(NegentropyError::UnknownMode(other)),
        };
        Ok(Some(WireRange { bound, payload }))
    }

    fn bound(&mut self, message: &[u8]) -> Result<Bound, NegentropyError> {
        let encoded = varint::read(message, &mut self.offset)?;
        let delta = if encoded == 0 { u64::MAX } else { encoded - 1 };
        self.timestamp = self.timestamp.saturating_add(delta);
        let length = varint::read(message, &mut self.offset)?;
        if length > ID_BYTES as u64 {
            return Err(NegentropyError::PrefixTooLong(length));
        }
        let prefix = self.take(message, length)?;
        Bound::new(self.timestamp, prefix).ok_or(NegentropyError::PrefixTooLong(length))
    }

    fn take<'a>(&mut self, message: &'a [u8], length: u64) -> Result<&'a [u8], NegentropyError> {
        let rest = message
            .get(self.offset..)
            .ok_or(NegentropyError::Truncated)?;
        let length = usize::try_from(length).map_err(|_| NegentropyError::Truncated)?;
        let bytes = rest.get(..length).ok_or(NegentropyError::Truncated)?;
        self.offset += length;
        Ok(bytes)
    }
}

/// Parses the whole message, so that a malformed one is rejected before any work is done for it.
pub(super) fn validate(message: &[u8]) -> Result<(), NegentropyError> {
    let mut reader = Reader::new();
    while reader.next(message)?.is_some() {}
    Ok(())
}

/// The 32-byte ids of an id list.
pub(super) fn ids(list: &[u8]) -> impl Iterator<Item = [u8; 32]> + '_ {
    list.as_chunks().0.iter().copied()
}

/// Builds an outgoing message.
#[derive(Debug, Clone)]
pub(super) struct Writer {
    bytes: Vec<u8>,
    /// The last timestamp written.
    timestamp: u64,
}

/// A checkpoint for [`Writer::rewind`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    length: usize,
    timestamp: u64,
}

impl Writer {
    pub(super) fn new() -> Self {
        Self {
            bytes: vec![VERSION],
            timestamp: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn mark(&self) -> Mark {
        Mark {
            length: self.bytes.len(),
            timestamp: self.timestamp,
        }
    }

    /// Whether anything was written after `mark`.
    pub(super) fn is_past(&self, mark: Mark) -> bool {
        self.bytes.len() > mark.length
    }

    pub(super) fn rewind(&mut self, mark: Mark) {
        self.bytes.truncate(mark.length);
        self.timestamp = mark.timestamp;
    }

    pub(super) fn skip(&mut self, bound: &Bound) {
        self.range(bound, SKIP);
    }

    pub(super) fn fingerprint(&mut self, bound: &Bound, fingerprint: [u8; FINGERPRINT_BYTES]) {
        self.range(bound, FINGERPRINT);
        self.bytes.extend_from_slice(&fingerprint);
    }

    /// Begins an id list; `count` calls of [`id`](Self::id) must follow.
    pub(super) fn id_list(&mut self, bound: &Bound, count: usize) {
        self.range(bound, ID_LIST);
        varint::write(&mut self.bytes, count as u64);
        self.bytes.reserve(count * ID_BYTES);
    }

    pub(super) fn id(&mut self, id: &[u8; 32]) {
        self.bytes.extend_from_slice(id);
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    fn range(&mut self, bound: &Bound, mode: u64) {
        let encoded = if bound.is_infinite() {
            0
        } else {
            let delta = bound.timestamp().saturating_sub(self.timestamp);
            delta.saturating_add(1)
        };
        self.timestamp = bound.timestamp();
        varint::write(&mut self.bytes, encoded);
        varint::write(&mut self.bytes, bound.prefix().len() as u64);
        self.bytes.extend_from_slice(bound.prefix());
        varint::write(&mut self.bytes, mode);
    }
}
