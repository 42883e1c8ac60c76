//! Reads the parts of one reply from the cache or the bucket, a batch at a time.
//!
//! A buffered reader covers all chunks of its reply with one range request. An unbuffered one keeps
//! only its position and a few digests, and makes a request for each batch. Both verify a chunk
//! before they return its first bytes.

use std::ops::Range;

use backup::{FileLocation, HostBucket};
use bucket::BucketError;
use bytes::{Bytes, BytesMut};
use futures::stream::{BoxStream, StreamExt};
use minca_record::files::{CHUNK_SIZE, chunk_count};
use minca_record::hash::sha256;
use minca_sync::message::{MAX_FILE_BYTES, Part, PartSelection};

use super::cache::{CachedFile, FileCache};

/// The most file bytes that are encoded in one batch of frames.
const BATCH_BYTES: u64 = 4 * MAX_FILE_BYTES as u64;

/// The bytes of one chunk's entry in a chunk list.
const DIGEST_BYTES: u64 = 32;

/// After this many consecutive bucket requests without progress, the rest of the file is reported
/// to the peer as missing.
const MAX_ATTEMPTS: usize = 3;

/// Where file data comes from.
pub(super) struct FileSource<'a> {
    pub(super) bucket: &'a HostBucket,
    pub(super) cache: &'a FileCache,
    /// Called if the bucket does not deliver the file or its chunk list intact.
    pub(super) on_damage: &'a (dyn Fn() + Sync),
}

/// Consecutive bytes of one part.
pub(super) struct Batch {
    pub(super) part: Part,
    /// The position of `bytes` in the part.
    pub(super) offset: u64,
    pub(super) bytes: Bytes,
}

/// Reads the chunks or the chunk list that one `want-file` selects.
pub(super) struct FileReader {
    location: FileLocation,
    size: u64,
    selection: PartSelection,
    /// The bytes of the file, or of its chunk list, that have not been returned yet.
    remaining: Range<u64>,
    /// The digests of the selected chunks. `None` until the first batch, and empty if the chunk
    /// list is lost.
    digests: Option<Vec<u8>>,
    buffers: Buffers,
}

/// The file data that a reader keeps between two batches.
#[derive(Default)]
struct Buffers {
    /// The whole file, if it is cached.
    contents: Option<Bytes>,
    body: Option<BoxStream<'static, Result<Bytes, BucketError>>>,
    /// The bytes that `body` has delivered. They start at the reader's position.
    received: BytesMut,
}

impl FileReader {
    /// A reader of `selection`, which is clamped to the file's `size`.
    pub(super) fn new(location: FileLocation, size: u64, selection: PartSelection) -> FileReader {
        let position = |chunk: u64| (chunk * CHUNK_SIZE).min(size);
        let remaining = match &selection {
            PartSelection::Chunks(chunks) => {
                position(u64::from(*chunks.start()))..position(u64::from(*chunks.end()) + 1)
            }
            PartSelection::List | PartSelection::Probe => {
                0..chunk_count(size).unwrap_or(0) * DIGEST_BYTES
            }
        };
        FileReader {
            location,
            size,
            selection,
            remaining,
            digests: None,
            buffers: Buffers::default(),
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Whether the next batch is the first of its part.
    pub(super) fn starts_part(&self) -> bool {
        self.remaining.start.is_multiple_of(CHUNK_SIZE)
    }

    /// Whether the next batch is the first of a chunk that follows another.
    pub(super) fn starts_further_chunk(&self) -> bool {
        self.starts_part() && self.digests.is_some()
    }

    /// The bytes of the next batch's part that have not been returned yet.
    pub(super) fn bytes_left_in_part(&self) -> u64 {
        let part_end = (self.remaining.start + 1).next_multiple_of(CHUNK_SIZE);
        part_end.min(self.remaining.end) - self.remaining.start
    }

    /// The selected parts that have not been returned completely, or that the file does not have.
    pub(super) fn unread_parts(&self) -> Vec<Part> {
        // The file's last chunk may be short, so the position at the end is rounded up.
        let first_unread = if self.is_finished() {
            self.remaining.end.div_ceil(CHUNK_SIZE)
        } else {
            self.remaining.start / CHUNK_SIZE
        };
        let is_unread = |part: &Part| match part {
            Part::Chunk(index) => u64::from(*index) >= first_unread,
            Part::List => !self.is_finished(),
        };
        self.selection.parts().filter(is_unread).collect()
    }

    /// The most memory that the rest of the reply takes if it is buffered: its file data, in this
    /// process or in the kernel, and one batch of frames.
    pub(super) fn buffered_bytes(&self) -> usize {
        let remaining = self.remaining.end - self.remaining.start;
        let data = if FileCache::is_cacheable(self.size) {
            self.size
        } else {
            remaining
        };
        (data + remaining.min(BATCH_BYTES) * 4 / 3) as usize
    }

    /// Reads the next batch, which must be followed by [`FileReader::advance`]. Returns `None` if
    /// the bucket does not deliver the batch intact. Errors count as missing data, because the peer
    /// can ask again.
    pub(super) async fn read(
        &mut self,
        source: &FileSource<'_>,
        is_buffered: bool,
    ) -> Option<Batch> {
        let start = self.remaining.start;
        let length = self.bytes_left_in_part().min(BATCH_BYTES);
        let (part, bytes) = match self.selection {
            PartSelection::Chunks(_) => {
                let part = Part::Chunk(u32::try_from(start / CHUNK_SIZE).ok()?);
                (part, self.read_chunk(source, length, is_buffered).await)
            }
            PartSelection::List | PartSelection::Probe => (
                Part::List,
                self.read_list(source, length, is_buffered).await,
            ),
        };

        if !is_buffered {
            self.buffers = Buffers::default();
        }
        Some(Batch {
            part,
            offset: start % CHUNK_SIZE,
            bytes: bytes?,
        })
    }

    /// Moves past a batch of `bytes` that [`FileReader::read`] returned.
    pub(super) fn advance(&mut self, bytes: usize) {
        self.remaining.start += bytes as u64;
    }

    /// Whether the file is read whole, and so gets into the cache.
    fn reads_whole(&self, is_buffered: bool) -> bool {
        self.size <= CHUNK_SIZE || (is_buffered && FileCache::is_cacheable(self.size))
    }

    /// Reads the whole file or its chunk list through the cache.
    async fn load(&mut self, source: &FileSource<'_>, is_buffered: bool) -> Option<CachedFile> {
        let FileSource { bucket, cache, .. } = source;
        let loaded = if self.reads_whole(is_buffered) {
            cache.read_whole(bucket, &self.location, self.size).await
        } else {
            cache.read_list(bucket, &self.location, self.size).await
        };
        source.or_report(ok_or_log(loaded)?)
    }

    async fn read_list(
        &mut self,
        source: &FileSource<'_>,
        length: u64,
        is_buffered: bool,
    ) -> Option<Bytes> {
        let file = self.load(source, is_buffered).await?;

        // A device's verification takes the list as evidence of the file, which is another object.
        if self.selection == PartSelection::List && self.starts_part() && file.contents.is_none() {
            let last_byte = self.size - 1..self.size;
            let body = ok_or_log(source.bucket.read_file(&self.location, last_byte).await)?;
            drop(source.or_report(body)?);
        }

        let start = self.remaining.start as usize;
        let bytes = file.list.as_bytes().get(start..start + length as usize)?;
        Some(Bytes::copy_from_slice(bytes))
    }

    async fn read_chunk(
        &mut self,
        source: &FileSource<'_>,
        length: u64,
        is_buffered: bool,
    ) -> Option<Bytes> {
        if self.digests.is_none() {
            self.load_digests(source, is_buffered).await?;
        } else if !is_buffered {
            let cached = source.cache.get(&self.location);
            self.buffers.contents = cached.and_then(|file| file.contents);
        }

        let start = self.remaining.start;
        if let Some(contents) = &self.buffers.contents {
            return Some(contents.slice(start as usize..(start + length) as usize));
        }

        let needed = if self.starts_part() {
            self.bytes_left_in_part()
        } else {
            length
        };
        let request_end = if is_buffered {
            self.remaining.end
        } else {
            start + needed
        };
        let received = self.receive_verified(source.bucket, needed as usize, request_end);
        source.or_report(received.await)?;
        Some(self.buffers.received.split_to(length as usize).freeze())
    }

    /// Keeps the digests of the selected chunks, and a cached file. `None` if the file is missing.
    async fn load_digests(&mut self, source: &FileSource<'_>, is_buffered: bool) -> Option<()> {
        let Some(file) = self.load(source, is_buffered).await else {
            // Without the list, chunks are sent unverified. The peer verifies them too.
            self.digests = Some(Vec::new());
            return (!self.reads_whole(is_buffered)).then_some(());
        };

        let first = self.remaining.start / CHUNK_SIZE;
        let end = self.remaining.end.div_ceil(CHUNK_SIZE);
        let selected = (first * DIGEST_BYTES) as usize..(end * DIGEST_BYTES) as usize;
        self.digests = Some(file.list.as_bytes().get(selected)?.to_vec());
        self.buffers.contents = file.contents;
        Some(())
    }

    /// The digest of the chunk that starts at the reader's position, if it is known.
    fn next_digest(&self) -> Option<&[u8]> {
        let unread = self.remaining.end.div_ceil(CHUNK_SIZE) - self.remaining.start / CHUNK_SIZE;
        let mut digests = self.digests.as_ref()?.rchunks(DIGEST_BYTES as usize);
        digests
            .nth(unread as usize - 1)
            .filter(|_| self.starts_part())
    }

    /// Buffers `length` bytes, and verifies them if they are a whole chunk. Returns `None` if
    /// reading fails, or if the chunk is still corrupt after [`MAX_ATTEMPTS`] reads.
    async fn receive_verified(
        &mut self,
        bucket: &HostBucket,
        length: usize,
        request_end: u64,
    ) -> Option<()> {
        for _ in 0..MAX_ATTEMPTS {
            self.receive(bucket, length, request_end).await?;
            let bytes = &self.buffers.received[..length];
            if self
                .next_digest()
                .is_none_or(|digest| sha256(bytes) == digest)
            {
                return Some(());
            }
            self.buffers = Buffers::default();
        }
        None
    }

    /// Buffers at least `length` bytes, and resumes after a failed request. A request ends at the
    /// file's byte `request_end`. `None` after [`MAX_ATTEMPTS`] requests without progress.
    async fn receive(
        &mut self,
        bucket: &HostBucket,
        length: usize,
        request_end: u64,
    ) -> Option<()> {
        let Buffers { body, received, .. } = &mut self.buffers;
        received.reserve(length.saturating_sub(received.len()));

        let mut failures = 0;
        while received.len() < length {
            if failures == MAX_ATTEMPTS {
                return None;
            }
            match body {
                None => {
                    let range = self.remaining.start + received.len() as u64..request_end;
                    *body = ok_or_log(bucket.read_file(&self.location, range).await).flatten();
                }
                Some(stream) => match ok_or_log(stream.next().await.transpose()).flatten() {
                    Some(bytes) => {
                        received.extend_from_slice(&bytes);
                        failures = 0;
                    }
                    None => *body = None,
                },
            }
            failures += usize::from(body.is_none());
        }
        Some(())
    }
}

impl FileSource<'_> {
    /// Returns `data` unchanged, and reports damage if it is `None`.
    fn or_report<T>(&self, data: Option<T>) -> Option<T> {
        if data.is_none() {
            (self.on_damage)();
        }
        data
    }
}

fn ok_or_log<T>(result: Result<T, BucketError>) -> Option<T> {
    let log =
        |error: &BucketError| tracing::warn!(%error, "a file could not be read from the bucket");
    result.inspect_err(log).ok()
}
