//! Streams files from the bucket to a peer, with backpressure from its socket.
//!
//! One range request covers all chunks of a reply. Frames are encoded in small batches on the fair
//! CPU pool, so a slow peer holds little memory and a large download does not delay a small one.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bucket::{BucketError, FileLocation};
use bytes::{Bytes, BytesMut};
use engine::{FileFrame, FileRead, file_frames};
use futures::stream::{BoxStream, StreamExt};
use minca_record::files::{CHUNK_SIZE, ChunkList, chunk_count, chunk_len};
use minca_sync::message::{MAX_FILE_BYTES, Part, PartSelection, WantFile};
use store::StoredFile;

use super::cache::{FileCache, read_cached};
use crate::scheduling::{Submitter, estimate_micros};
use crate::shared::Shared;

/// Bytes encoded per batch of frames.
const BATCH_BYTES: usize = 4 * MAX_FILE_BYTES;

/// Consecutive bucket requests without progress before the rest is reported missing.
const MAX_ATTEMPTS: usize = 3;

/// A `want-file` being answered from the bucket.
pub(crate) struct FileReader {
    shared: Arc<Shared>,
    from: Submitter,
    want: WantFile,
    state: State,
    attempts_left: usize,
}

enum State {
    /// The file has not been looked up yet.
    New,
    /// Sending the bytes `offset..end`.
    Chunks {
        file: StoredFile,
        offset: u64,
        end: u64,
        body: Option<BoxStream<'static, Result<Bytes, BucketError>>>,
        buffer: BytesMut,
        /// The remaining bytes, if the file is in the cache.
        cached: Option<Bytes>,
    },
    Done,
}

impl FileReader {
    pub(crate) fn new(shared: Arc<Shared>, from: Submitter, want: WantFile) -> FileReader {
        FileReader {
            shared,
            from,
            want,
            state: State::New,
            attempts_left: MAX_ATTEMPTS,
        }
    }

    /// The next frames of the reply. The last call also returns the missing parts.
    pub(crate) async fn next(&mut self) -> FileRead {
        if matches!(self.state, State::New) {
            let file = self
                .shared
                .store
                .stored_file(&self.from.space, &self.want.file)
                .await;
            // A store error is reported as a missing file, which the peer can request again.
            let file = file.ok().flatten();
            let Some(file) = file else {
                return self.missing_from(0);
            };
            let mut cached = None;
            if FileCache::is_cacheable(file.named.size) {
                let read = read_cached(&self.shared, self.from.space, &file).await;
                cached = self.ok_or_log(read).flatten();
                if cached.is_none() {
                    return self.missing_from(0);
                }
            }
            match &self.want.selection {
                PartSelection::List => return self.list(&file, cached).await,
                PartSelection::Chunks(chunks) => {
                    self.state = State::for_chunks(file, chunks, cached)
                }
            }
        }
        match self.next_frames().await {
            Some(messages) => FileRead {
                messages,
                missing: None,
            },
            None => match &self.state {
                State::Chunks { offset, end, .. } => {
                    // A partly sent chunk is missing. The file's last chunk may be short.
                    let from = match offset == end {
                        true => offset.div_ceil(CHUNK_SIZE),
                        false => offset / CHUNK_SIZE,
                    };
                    self.missing_from(u32::try_from(from).unwrap_or(u32::MAX))
                }
                State::New | State::Done => self.missing_from(u32::MAX),
            },
        }
    }

    /// Ends the reply, reporting the requested parts from `chunk` onwards as missing.
    fn missing_from(&mut self, chunk: u32) -> FileRead {
        self.state = State::Done;
        let is_missing = |part: &Part| match part {
            Part::Chunk(index) => *index >= chunk,
            Part::List => chunk == 0,
        };
        FileRead {
            messages: Vec::new(),
            missing: Some(self.want.selection.parts().filter(is_missing).collect()),
        }
    }

    async fn list(&mut self, file: &StoredFile, cached: Option<Bytes>) -> FileRead {
        let list = match cached {
            Some(bytes) => ChunkList::from_file(&bytes),
            None => {
                let (location, size) = (self.location(file), file.named.size);
                let list = self.shared.bucket.chunk_list(&location, size).await;
                self.ok_or_log(list).flatten()
            }
        };
        let Some(list) = list else {
            return self.missing_from(0);
        };
        let bytes = Bytes::copy_from_slice(list.as_bytes());
        let Some(messages) = self.encode(Part::List, 0, bytes).await else {
            return self.missing_from(0);
        };
        self.state = State::Done;
        FileRead {
            messages,
            missing: Some(Vec::new()),
        }
    }

    /// `None` at the end of the range, or after a failure.
    async fn next_frames(&mut self) -> Option<Vec<FileFrame>> {
        loop {
            let State::Chunks {
                file,
                offset,
                end,
                body,
                buffer,
                cached,
            } = &mut self.state
            else {
                return None;
            };
            if offset == end {
                return None;
            }
            let (index, from) = (*offset / CHUNK_SIZE, *offset % CHUNK_SIZE);
            let length = chunk_len(file.named.size, index)?;
            let wanted = BATCH_BYTES.min(usize::try_from(length - from).ok()?);
            let ready = match cached {
                Some(cached) => Some(cached.split_to(wanted.min(cached.len()))),
                None if buffer.len() >= wanted => Some(buffer.split_to(wanted).freeze()),
                None => None,
            };
            if let Some(bytes) = ready {
                let part = Part::Chunk(u32::try_from(index).ok()?);
                let messages = self.encode(part, from, bytes).await?;
                if let State::Chunks { offset, .. } = &mut self.state {
                    *offset += wanted as u64;
                }
                // A slow peer may outlast many requests.
                self.attempts_left = MAX_ATTEMPTS;
                return Some(messages);
            }
            let Some(stream) = body else {
                let range = *offset + buffer.len() as u64..*end;
                let location = self.current_location()?;
                let stream = self.shared.bucket.read_file(&location, range).await;
                let stream = self.ok_or_log(stream).flatten();
                if stream.is_none() && !self.consume_attempt() {
                    return None;
                }
                if let State::Chunks { body, .. } = &mut self.state {
                    *body = stream;
                }
                continue;
            };
            match stream.next().await {
                Some(Ok(bytes)) => buffer.extend_from_slice(&bytes),
                ended => {
                    *body = None;
                    self.ok_or_log(ended.transpose());
                    if !self.consume_attempt() {
                        return None;
                    }
                }
            }
        }
    }

    fn consume_attempt(&mut self) -> bool {
        self.attempts_left = self.attempts_left.saturating_sub(1);
        self.attempts_left > 0
    }

    fn ok_or_log<T>(&self, result: Result<T, BucketError>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                tracing::warn!(%error, "a file could not be read from the bucket");
                None
            }
        }
    }

    /// Encodes `bytes` of a part as frames. `None` if that panics.
    async fn encode(&mut self, part: Part, offset: u64, bytes: Bytes) -> Option<Vec<FileFrame>> {
        let (node, want) = (self.shared.node, self.want.clone());
        let served = self.shared.metrics.file_bytes.with_label_values(&["out"]);
        served.inc_by(bytes.len() as u64);
        let cost = estimate_micros(bytes.len());
        let encode = move || file_frames(&node, &want, part, offset, &bytes);
        self.shared.pool.run(self.from, cost, encode).await
    }

    fn location(&self, file: &StoredFile) -> FileLocation {
        FileLocation {
            space: self.from.space,
            writer: file.writer,
            file: file.named.id,
        }
    }

    fn current_location(&self) -> Option<FileLocation> {
        match &self.state {
            State::Chunks { file, .. } => Some(self.location(file)),
            State::New | State::Done => None,
        }
    }
}

impl State {
    /// Clamps `chunks` to the file's size. `bytes` is the whole file, if cached.
    fn for_chunks(file: StoredFile, chunks: &RangeInclusive<u32>, bytes: Option<Bytes>) -> State {
        let size = file.named.size;
        let count = chunk_count(size).unwrap_or(0);
        let offset = u64::from(*chunks.start()).min(count) * CHUNK_SIZE;
        let end = (u64::from(*chunks.end()) + 1).min(count) * CHUNK_SIZE;
        let (offset, end) = (offset.min(size), end.min(size));
        let cached = bytes.map(|bytes| bytes.slice(offset as usize..end as usize));
        State::Chunks {
            file,
            offset,
            end,
            body: None,
            cached,
            buffer: BytesMut::new(),
        }
    }
}
