//! File transfer: splits parts into messages, and reassembles and verifies the parts received from
//! a peer (05 §16.6).

use std::collections::{BTreeMap, BTreeSet};

use minca_record::files::{ChunkList, FileId, chunk_count, chunk_len};
use minca_record::hash::Sha256Hasher;

use crate::message::{
    FileBytes, FileDone, MAX_FILE_BYTES, Part, PartSelection, RequestId, WantFile,
};

/// Length in bytes of `part` in a file of `size` bytes, or `None` if the file has no such part.
pub fn part_len(size: u64, part: Part) -> Option<u64> {
    match part {
        Part::Chunk(index) => chunk_len(size, u64::from(index)),
        Part::List => Some(32 * chunk_count(size)?),
    }
}

/// Splits a part of `length` bytes into `(offset, length)` pieces, one per `file` message.
pub fn pieces(length: u64) -> impl Iterator<Item = (u64, u64)> {
    let max = MAX_FILE_BYTES as u64;
    (0..length.div_ceil(max)).map(move |piece| {
        let offset = piece * max;
        (offset, max.min(length - offset))
    })
}

/// The state of one in-flight `want-file` request.
///
/// Incomplete parts are buffered in memory, up to the total size requested (16 MiB for 64 chunks).
/// Request fewer chunks to lower that bound.
#[derive(Debug)]
pub struct FileFetch {
    id: RequestId,
    file: FileId,
    size: u64,
    selection: PartSelection,
    /// Parts that have been partially received.
    partial: BTreeMap<Part, PartBuffer>,
    /// Parts that have been fully received, valid or not. Further bytes for them are dropped.
    complete: BTreeSet<Part>,
    verified: BTreeSet<Part>,
}

/// The bytes received so far for one part, and their running hash.
#[derive(Debug, Default)]
struct PartBuffer {
    length: u64,
    hasher: Sha256Hasher,
    pieces: Vec<Vec<u8>>,
}

impl PartBuffer {
    /// Appends bytes to a part whose full size is `length`. Full-size pieces are stored without
    /// copying. Small ones are coalesced, so that a peer cannot inflate the per-piece overhead.
    fn append(&mut self, bytes: Vec<u8>, length: u64) {
        let remaining = usize::try_from(length - self.length).unwrap_or(usize::MAX);
        self.length += bytes.len() as u64;
        self.hasher.update(&bytes);
        match self.pieces.last_mut() {
            Some(last) if last.len() < MAX_FILE_BYTES => {
                // Reserve exactly a full piece or the rest of the part. Amortized growth could
                // double the memory used.
                let rest = remaining.min(MAX_FILE_BYTES - last.len());
                last.reserve_exact(bytes.len().max(rest));
                last.extend_from_slice(&bytes);
            }
            _ => self.pieces.push(bytes),
        }
    }
}

/// The result of processing one `file` message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchProgress {
    /// The message does not match a pending part or its next offset, and was dropped.
    Dropped,
    /// The bytes were buffered. The part is still incomplete.
    Partial,
    /// The part is complete and verified.
    Complete {
        /// The completed part.
        part: Part,
        /// The part's bytes, in order.
        pieces: Vec<Vec<u8>>,
        /// SHA-256 of the part. For a single-chunk file, this is also the chunk list.
        digest: [u8; 32],
    },
    /// The part is complete but failed verification, and was discarded.
    Corrupt(Part),
}

/// The final result of a fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchSummary {
    /// Parts that were delivered through [`FetchProgress::Complete`].
    pub received: Vec<Part>,
    /// Requested parts that were missing or corrupt and should be fetched from another source.
    pub missing: Vec<Part>,
}

impl FileFetch {
    /// Starts tracking a `want-file` request. `size` is the file size declared by the version that
    /// references the file.
    pub fn new(want: WantFile, size: u64) -> Self {
        Self {
            id: want.id,
            file: want.file,
            size,
            selection: want.selection,
            partial: BTreeMap::new(),
            complete: BTreeSet::new(),
            verified: BTreeSet::new(),
        }
    }

    /// The requested parts.
    pub fn selection(&self) -> &PartSelection {
        &self.selection
    }

    /// The bytes held for parts that are still incomplete.
    pub fn buffered_bytes(&self) -> usize {
        let pieces = self.partial.values().flat_map(|buffer| &buffer.pieces);
        pieces.map(Vec::capacity).sum()
    }

    /// Whether a message with this id and file belongs to this fetch.
    pub fn is_for(&self, id: RequestId, file: &FileId) -> bool {
        self.id == id && self.file == *file
    }

    /// Processes a `file` message. `list` is the file's chunk list. It may be `None` if the list
    /// itself is being fetched or the file has a single chunk.
    pub fn receive(&mut self, message: FileBytes, list: Option<&ChunkList>) -> FetchProgress {
        let part = message.part;
        let is_expected = self.is_for(message.id, &message.file)
            && self.selection.includes(part)
            && !self.complete.contains(&part);
        let Some(length) = part_len(self.size, part).filter(|_| is_expected) else {
            return FetchProgress::Dropped;
        };
        let received = self.partial.get(&part).map_or(0, |buffer| buffer.length);
        if message.offset != received || message.bytes.len() as u64 > length - received {
            return FetchProgress::Dropped;
        }
        let buffer = self.partial.entry(part).or_default();
        buffer.append(message.bytes, length);
        if buffer.length < length {
            return FetchProgress::Partial;
        }
        let PartBuffer { hasher, pieces, .. } = self.partial.remove(&part).unwrap_or_default();
        self.complete.insert(part);
        let digest = hasher.finish();
        let is_valid = match (part, list) {
            (Part::List, _) => ChunkList::parse(&self.file, self.size, &pieces.concat()).is_ok(),
            (Part::Chunk(index), Some(list)) => {
                list.id() == self.file && list.matches_digest(u64::from(index), length, &digest)
            }
            (Part::Chunk(_), None) => self.file.matches_single_chunk(self.size, &digest),
        };
        if !is_valid {
            return FetchProgress::Corrupt(part);
        }
        self.verified.insert(part);
        FetchProgress::Complete {
            part,
            pieces,
            digest,
        }
    }

    /// Returns the summary if this `file-done` ends the fetch, or `None` if it belongs to another
    /// request.
    pub fn finish(&self, message: &FileDone) -> Option<FetchSummary> {
        self.is_for(message.id, &message.file)
            .then(|| self.summary())
    }

    /// Summarizes the fetch so far. Use this if the peer disconnects or times out.
    pub fn summary(&self) -> FetchSummary {
        let (received, missing) = self
            .selection
            .parts()
            .partition(|part| self.verified.contains(part));
        FetchSummary { received, missing }
    }
}
