//! Streams files from the bucket to a peer, with backpressure from its socket.
//!
//! One range request covers all chunks of a reply. Frames are encoded in small batches on the fair
//! CPU pool, so a slow peer holds little memory and a large download does not delay a small one.

use std::ops::RangeInclusive;
use std::sync::Arc;

use backup::{FileLocation, HostBucket};
use bucket::BucketError;
use bytes::{Bytes, BytesMut};
use engine::{FileFrame, FileRead, file_frames};
use futures::stream::{BoxStream, StreamExt};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{CHUNK_SIZE, ChunkList, FileId, chunk_count, chunk_len};
use minca_sync::message::{MAX_FILE_BYTES, Part, PartSelection, WantFile};
use prometheus::IntCounter;
use store::{Store, StoredFile};
use tokio::time::{Duration, timeout};

use super::cache::{FileCache, read_cached, read_list_cached};
use crate::accounts::PeerMeter;
use crate::damage::{Damage, DamageQueue, FileLookups, RepairHandle};
use crate::metrics::WorkerMetrics;
use crate::scheduling::{CpuPool, Submitter, estimate_micros};

/// The most file bytes that are encoded in one batch of frames.
const BATCH_BYTES: usize = 4 * MAX_FILE_BYTES;

/// After this many consecutive bucket requests without progress, the rest of the file is reported to
/// the peer as missing.
const MAX_ATTEMPTS: usize = 3;

/// How long a download waits while the repair job checks whether a lost file has reappeared in the
/// bucket.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves files to the peers of all spaces.
pub(crate) struct Downloader {
    /// The host's DID, which frames name as their sender.
    node: Did,
    store: Arc<Store>,
    bucket: HostBucket,
    cache: Arc<FileCache>,
    pool: Arc<CpuPool>,
    damage: DamageQueue,
    lookups: FileLookups,
    bytes_served: IntCounter,
}

impl Downloader {
    pub(crate) fn new(
        node: Did,
        store: Arc<Store>,
        bucket: HostBucket,
        cache: Arc<FileCache>,
        pool: Arc<CpuPool>,
        repair: RepairHandle,
        metrics: &WorkerMetrics,
    ) -> Downloader {
        Downloader {
            node,
            store,
            bucket,
            cache,
            pool,
            damage: repair.queue,
            lookups: repair.lookups,
            bytes_served: metrics.file_bytes.with_label_values(&["out"]),
        }
    }

    /// Looks up a stored file. If the file is recorded as lost, the repair job first searches the
    /// bucket for it again.
    async fn find(&self, space: ContentId, id: FileId) -> Option<StoredFile> {
        let stored = self.store.stored_file(&space, &id).await.ok()?;
        if stored.is_some()
            || !self.lookups.is_allowed(&space)
            || !self.store.may_file_reappear(&space, &id).await.ok()?
        {
            return stored;
        }
        let _ = timeout(
            LOOKUP_TIMEOUT,
            self.damage.run_now((space, Damage::File(id))),
        )
        .await;
        self.store.stored_file(&space, &id).await.ok()?
    }

    /// Creates the download that answers `want`. Nothing is read until [`Download::next`] is called.
    pub(crate) fn open(
        self: &Arc<Self>,
        from: Submitter,
        want: WantFile,
        meter: Arc<PeerMeter>,
    ) -> Download {
        Download {
            downloader: Arc::clone(self),
            from,
            want,
            meter,
            state: State::New,
        }
    }
}

/// A `want-file` being answered from the bucket.
pub(crate) struct Download {
    downloader: Arc<Downloader>,
    from: Submitter,
    want: WantFile,
    meter: Arc<PeerMeter>,
    state: State,
}

enum State {
    /// The file has not been looked up yet.
    New,
    Chunks(ChunkReader),
    Done,
}

impl Download {
    /// Returns the next frames of the reply. The last result also lists the parts that were not sent. If
    /// the payer's allowance is used up and the next chunk would have to wait, the reply ends before that
    /// chunk. Waiting would not help, because the protocol's reference client gives up on a reply that
    /// arrives too slowly.
    pub(crate) async fn next(&mut self) -> FileRead {
        let mut reader = match std::mem::replace(&mut self.state, State::Done) {
            State::New => {
                let Some(stored) = self.downloader.find(self.from.space, self.want.file).await
                else {
                    return self.missing_from(0);
                };
                // In every sync, a client sends a probe for each of its files, to ask whether the host has
                // the file. Answer without reading the file, or the probes would use up the payer's
                // allowance.
                if self.want.selection == PartSelection::Probe && self.meter.has_limits() {
                    return self.missing_from(u32::MAX);
                }
                let first = self.want.selection.parts().next();
                let bytes = first.map_or(0, |part| encoded_size(stored.file_ref.size, part));
                if !self.meter.start_file(bytes).await {
                    return self.slowed_from(0);
                }
                let Some(file) = self.read_start(stored).await else {
                    return self.missing_from(0);
                };
                match &self.want.selection {
                    PartSelection::Chunks(chunks) => ChunkReader::new(file, chunks),
                    PartSelection::List | PartSelection::Probe => {
                        return self
                            .list(file)
                            .await
                            .unwrap_or_else(|| self.missing_from(0));
                    }
                }
            }
            State::Chunks(reader) => {
                let chunk = reader.first_unsent_chunk();
                let bytes = encoded_size(reader.file.size, Part::Chunk(chunk));
                if reader.starts_chunk() && !self.meter.continue_file(bytes).await {
                    return self.slowed_from(chunk);
                }
                reader
            }
            State::Done => return self.missing_from(u32::MAX),
        };
        let Some(messages) = self.next_frames(&mut reader).await else {
            return self.missing_from(reader.first_unsent_chunk());
        };
        self.state = State::Chunks(reader);
        FileRead {
            messages,
            ..FileRead::default()
        }
    }

    /// Reads a small file, or the chunk list of a large one. `None` if the file is missing. Errors
    /// count as missing, because the peer can ask again.
    async fn read_start(&mut self, file: StoredFile) -> Option<FoundFile> {
        let Downloader { bucket, cache, .. } = &*self.downloader;
        let space = self.from.space;
        let cached = if FileCache::is_cacheable(file.file_ref.size) {
            let bytes = ok_or_log(read_cached(cache, bucket, space, &file).await)?;
            Some(self.or_report(bytes)?)
        } else {
            None
        };
        let list = match cached {
            Some(_) => None,
            // If the chunk list cannot be read, the host sends the chunks without verifying them. That is
            // safe, because the peer verifies them too.
            None => ok_or_log(read_list_cached(cache, bucket, space, &file).await)
                .and_then(|list| self.or_report(list)),
        };
        Some(FoundFile {
            location: FileLocation::from_stored(&space, &file),
            size: file.file_ref.size,
            cached,
            list: list.map(Box::new),
        })
    }

    /// Returns `part` unchanged. `None` means that the bucket did not deliver the part intact, and in that
    /// case this method also asks the repair job to check the file.
    fn or_report<T>(&self, part: Option<T>) -> Option<T> {
        if part.is_none() {
            let damage = Damage::File(self.want.file);
            self.downloader.damage.trigger((self.from.space, damage));
        }
        part
    }

    /// Ends the reply, reporting the requested parts from `chunk` onwards as missing.
    fn missing_from(&self, chunk: u32) -> FileRead {
        let is_missing = |part: &Part| match part {
            Part::Chunk(index) => *index >= chunk,
            Part::List => chunk == 0,
        };
        FileRead {
            missing: Some(self.want.selection.parts().filter(is_missing).collect()),
            ..FileRead::default()
        }
    }

    /// Ends the reply before `chunk`, because the payer's allowance is used up and the minimum rate did not
    /// admit the data in time. The peer must request the remaining chunks again.
    fn slowed_from(&self, chunk: u32) -> FileRead {
        FileRead {
            is_slowed: true,
            ..self.missing_from(chunk)
        }
    }

    /// The whole reply to a request for the chunk list.
    async fn list(&mut self, file: FoundFile) -> Option<FileRead> {
        let list = match file.cached {
            Some(bytes) => ChunkList::from_file(&bytes)?,
            None => {
                // A device's verification takes the list as evidence of the file, which is another object.
                if self.want.selection == PartSelection::List {
                    let last_byte = file.size - 1..file.size;
                    let read = self.downloader.bucket.read_file(&file.location, last_byte);
                    let body = ok_or_log(read.await)?;
                    drop(self.or_report(body)?);
                }
                *file.list?
            }
        };
        let bytes = Bytes::copy_from_slice(list.as_bytes());
        Some(FileRead {
            messages: self.encode(Part::List, 0, bytes).await?,
            missing: Some(Vec::new()),
            is_slowed: false,
        })
    }

    /// Reads and encodes the next batch of frames. Returns `None` at the end of the requested range,
    /// or after a failure.
    async fn next_frames(&mut self, reader: &mut ChunkReader) -> Option<Vec<FileFrame>> {
        if reader.offset == reader.end {
            return None;
        }
        let index = reader.offset / CHUNK_SIZE;
        let offset = reader.offset % CHUNK_SIZE;
        let remaining = chunk_len(reader.file.size, index)? - offset;
        let length = BATCH_BYTES.min(usize::try_from(remaining).ok()?);
        let bytes = reader.read(&self.downloader.bucket, length).await;
        let bytes = self.or_report(bytes)?;
        let part = Part::Chunk(u32::try_from(index).ok()?);
        let frames = self.encode(part, offset, bytes).await?;
        reader.offset += length as u64;
        Some(frames)
    }

    /// Encodes `bytes` of a part as frames. `None` if that panics.
    async fn encode(&mut self, part: Part, offset: u64, bytes: Bytes) -> Option<Vec<FileFrame>> {
        let node = self.downloader.node;
        let want = self.want.clone();
        self.downloader.bytes_served.inc_by(bytes.len() as u64);
        let cost = estimate_micros(bytes.len());
        let encode = move || file_frames(&node, &want, part, offset, &bytes);
        self.downloader.pool.run(self.from, cost, encode).await
    }
}

struct FoundFile {
    location: FileLocation,
    size: u64,
    /// The whole file, if it is small enough to cache.
    cached: Option<Bytes>,
    /// The chunk list of a file that is too large to cache. `None` if the list is missing or damaged.
    list: Option<Box<ChunkList>>,
}

/// Reads the bytes `offset..end` of a file, and resumes after a failed request.
struct ChunkReader {
    file: FoundFile,
    offset: u64,
    end: u64,
    body: Option<BoxStream<'static, Result<Bytes, BucketError>>>,
    /// The bytes that `body` has delivered but that were not yet returned. They start at `offset`.
    buffer: BytesMut,
}

impl ChunkReader {
    /// Creates a reader for the range `chunks`, clamped to the file's size.
    fn new(file: FoundFile, chunks: &RangeInclusive<u32>) -> ChunkReader {
        let count = chunk_count(file.size).unwrap_or(0);
        let position = |chunk: u64| (chunk.min(count) * CHUNK_SIZE).min(file.size);
        ChunkReader {
            offset: position(u64::from(*chunks.start())),
            end: position(u64::from(*chunks.end()) + 1),
            file,
            body: None,
            buffer: BytesMut::new(),
        }
    }

    /// Returns the `length` bytes at `self.offset`. The caller must then advance `self.offset` by `length`.
    /// Returns `None` if the bucket does not deliver the bytes intact. If the chunk list is available, each
    /// chunk is verified before its first bytes are returned.
    async fn read(&mut self, bucket: &HostBucket, length: usize) -> Option<Bytes> {
        if let Some(cached) = &self.file.cached {
            let start = self.offset as usize;
            return Some(cached.slice(start..cached.len().min(start + length)));
        }
        if self.starts_chunk() {
            self.buffer_verified_chunk(bucket).await?;
        }
        Some(self.buffer.split_to(length).freeze())
    }

    /// Reads the chunk at `offset` into the buffer. Returns `None` if reading fails, or if the chunk
    /// does not match the chunk list after [`MAX_ATTEMPTS`] reads.
    async fn buffer_verified_chunk(&mut self, bucket: &HostBucket) -> Option<()> {
        let index = self.offset / CHUNK_SIZE;
        let length = usize::try_from(chunk_len(self.file.size, index)?).ok()?;
        for _ in 0..MAX_ATTEMPTS {
            self.fill_buffer(bucket, length).await?;
            let chunk = &self.buffer[..length];
            if self
                .file
                .list
                .as_ref()
                .is_none_or(|list| list.matches_chunk(index, chunk))
            {
                return Some(());
            }
            self.body = None;
            self.buffer = BytesMut::new();
        }
        None
    }

    /// Buffers at least `length` bytes. `None` after [`MAX_ATTEMPTS`] requests without progress.
    async fn fill_buffer(&mut self, bucket: &HostBucket, length: usize) -> Option<()> {
        let mut failures = 0;
        while self.buffer.len() < length {
            if failures == MAX_ATTEMPTS {
                return None;
            }
            match &mut self.body {
                None => {
                    let range = self.offset + self.buffer.len() as u64..self.end;
                    self.body =
                        ok_or_log(bucket.read_file(&self.file.location, range).await).flatten();
                }
                Some(body) => match ok_or_log(body.next().await.transpose()).flatten() {
                    Some(bytes) => {
                        self.buffer.extend_from_slice(&bytes);
                        failures = 0;
                    }
                    None => self.body = None,
                },
            }
            failures += usize::from(self.body.is_none());
        }
        Some(())
    }

    fn starts_chunk(&self) -> bool {
        self.offset < self.end && self.offset.is_multiple_of(CHUNK_SIZE)
    }

    /// Returns the index of the first chunk that was not sent completely. At the end of the range the
    /// offset is rounded up, because the file's last chunk may be short.
    fn first_unsent_chunk(&self) -> u32 {
        let chunk = if self.offset == self.end {
            self.offset.div_ceil(CHUNK_SIZE)
        } else {
            self.offset / CHUNK_SIZE
        };
        u32::try_from(chunk).unwrap_or(u32::MAX)
    }
}

/// The approximate bytes of the frames for one part of a file of `size` bytes.
fn encoded_size(size: u64, part: Part) -> u64 {
    let bytes = match part {
        Part::List => chunk_count(size).map(|chunks| chunks * 32),
        Part::Chunk(index) => chunk_len(size, index.into()),
    };
    bytes.unwrap_or(0) * 27 / 20 + 512
}

fn ok_or_log<T>(result: Result<T, BucketError>) -> Option<T> {
    let log =
        |error: &BucketError| tracing::warn!(%error, "a file could not be read from the bucket");
    result.inspect_err(log).ok()
}
