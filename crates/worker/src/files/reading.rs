//! Reading files from the bucket for a peer, as fast as its socket takes them.
//!
//! One request to the bucket brings all the chunks of one reply. What came of it
//! becomes messages a few at a time, so that a slow peer costs little more than its place, and in
//! turns, so that whoever asks for little doesn't wait for whoever asks for much, or from many
//! sockets.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bucket::{BucketError, FilePlace};
use bytes::{Bytes, BytesMut};
use engine::{FileFrame, FileRead, file_frames};
use futures::stream::{BoxStream, StreamExt};
use minca_record::files::{CHUNK, ChunkList, chunk_count, chunk_len};
use minca_sync::message::{Asked, MAX_FILE_BYTES, Part, WantFile};
use store::KeptFile;

use super::small::{SmallFiles, read_small};
use crate::cpu_pool::cost_of_bytes;
use crate::fair_queue::Submitter;
use crate::shared::Shared;

/// Bytes made into messages at once.
const AT_ONCE: usize = 4 * MAX_FILE_BYTES;

/// How often a request is made that brings nothing more.
const TRIES: usize = 3;

/// A `want-file` being answered from the bucket.
pub(crate) struct FileReader {
    shared: Arc<Shared>,
    /// For whom.
    from: Submitter,
    want: WantFile,
    state: State,
    tries: usize,
}

enum State {
    /// It isn't known yet what is held.
    New,
    /// The next byte of the file to send, the end, and what the bucket sends.
    Chunks {
        file: KeptFile,
        at: u64,
        end: u64,
        coming: Option<BoxStream<'static, Result<Bytes, BucketError>>>,
        came: BytesMut,
        /// What is to be sent, where the file is in memory. Shared with whoever else reads it.
        small: Option<Bytes>,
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
            tries: TRIES,
        }
    }

    /// The next messages of the answer, and what is missing once all was read.
    pub(crate) async fn next(&mut self) -> FileRead {
        if matches!(self.state, State::New) {
            let file = self
                .shared
                .store
                .kept_file(&self.from.space, &self.want.file)
                .await;
            // What the store can't say now is missing now: it can be asked for again.
            let file = file.ok().flatten();
            let Some(file) = file else {
                return self.missing_from(0);
            };
            let mut small = None;
            if SmallFiles::takes(file.named.size) {
                let read = read_small(&self.shared, self.from.space, &file).await;
                small = self.told(read).flatten();
                if small.is_none() {
                    return self.missing_from(0);
                }
            }
            match &self.want.asked {
                Asked::List => return self.list(&file, small).await,
                Asked::Chunks(chunks) => self.state = State::of(file, chunks, small),
            }
        }
        match self.read_on().await {
            Some(messages) => FileRead {
                messages,
                missing: None,
            },
            None => match &self.state {
                State::Chunks { at, end, .. } => {
                    // A chunk that broke off is missing; the last may be shorter than others.
                    let from = match at == end {
                        true => at.div_ceil(CHUNK),
                        false => at / CHUNK,
                    };
                    self.missing_from(u32::try_from(from).unwrap_or(u32::MAX))
                }
                State::New | State::Done => self.missing_from(u32::MAX),
            },
        }
    }

    /// Ends the answer: what was asked for from this chunk on is missing.
    fn missing_from(&mut self, chunk: u32) -> FileRead {
        self.state = State::Done;
        let is_missing = |part: &Part| match part {
            Part::Chunk(index) => *index >= chunk,
            Part::List => chunk == 0,
        };
        FileRead {
            messages: Vec::new(),
            missing: Some(self.want.asked.parts().filter(is_missing).collect()),
        }
    }

    async fn list(&mut self, file: &KeptFile, small: Option<Bytes>) -> FileRead {
        let list = match small {
            Some(bytes) => ChunkList::of_file(&bytes),
            None => {
                let (place, size) = (self.place(file), file.named.size);
                let list = self.shared.bucket.chunk_list(&place, size).await;
                self.told(list).flatten()
            }
        };
        let Some(list) = list else {
            return self.missing_from(0);
        };
        let bytes = Bytes::copy_from_slice(list.as_bytes());
        let Some(messages) = self.messages(Part::List, 0, bytes).await else {
            return self.missing_from(0);
        };
        self.state = State::Done;
        FileRead {
            messages,
            missing: Some(Vec::new()),
        }
    }

    /// Some messages of the chunks; `None` once there are no more to be had.
    async fn read_on(&mut self) -> Option<Vec<FileFrame>> {
        loop {
            let State::Chunks {
                file,
                at,
                end,
                coming,
                came,
                small,
            } = &mut self.state
            else {
                return None;
            };
            if at == end {
                return None;
            }
            let (index, from) = (*at / CHUNK, *at % CHUNK);
            let length = chunk_len(file.named.size, index)?;
            let wanted = AT_ONCE.min(usize::try_from(length - from).ok()?);
            let ready = match small {
                Some(small) => Some(small.split_to(wanted.min(small.len()))),
                None if came.len() >= wanted => Some(came.split_to(wanted).freeze()),
                None => None,
            };
            if let Some(bytes) = ready {
                let part = Part::Chunk(u32::try_from(index).ok()?);
                let messages = self.messages(part, from, bytes).await?;
                if let State::Chunks { at, .. } = &mut self.state {
                    *at += wanted as u64;
                }
                // A slow peer may outlast many requests.
                self.tries = TRIES;
                return Some(messages);
            }
            let Some(stream) = coming else {
                let range = *at + came.len() as u64..*end;
                let place = self.place_of_current()?;
                let stream = self.shared.bucket.read_file(&place, range).await;
                let stream = self.told(stream).flatten();
                if stream.is_none() && !self.may_try_again() {
                    return None;
                }
                if let State::Chunks { coming, .. } = &mut self.state {
                    *coming = stream;
                }
                continue;
            };
            match stream.next().await {
                Some(Ok(bytes)) => came.extend_from_slice(&bytes),
                Some(Err(_)) | None => {
                    *coming = None;
                    if !self.may_try_again() {
                        return None;
                    }
                }
            }
        }
    }

    fn may_try_again(&mut self) -> bool {
        self.tries = self.tries.saturating_sub(1);
        self.tries > 0
    }

    /// What the bucket answered; a failure is told to the operator and no one else.
    fn told<T>(&self, answer: Result<T, BucketError>) -> Option<T> {
        match answer {
            Ok(value) => Some(value),
            Err(error) => {
                tracing::warn!(%error, "a file could not be read from the bucket");
                None
            }
        }
    }

    /// Encodes `bytes` of a part as frames. `None` if that panics.
    async fn messages(&mut self, part: Part, at: u64, bytes: Bytes) -> Option<Vec<FileFrame>> {
        let (node, want) = (self.shared.node, self.want.clone());
        let served = self
            .shared
            .metrics
            .file_bytes
            .with_label_values(&["served"]);
        served.inc_by(bytes.len() as u64);
        let cost = cost_of_bytes(bytes.len());
        let encode = move || file_frames(&node, &want, part, at, &bytes);
        self.shared.pool.run(self.from, cost, encode).await
    }

    fn place(&self, file: &KeptFile) -> FilePlace {
        FilePlace {
            space: self.from.space,
            writer: file.writer,
            file: file.named.id,
        }
    }

    fn place_of_current(&self) -> Option<FilePlace> {
        match &self.state {
            State::Chunks { file, .. } => Some(self.place(file)),
            State::New | State::Done => None,
        }
    }
}

impl State {
    /// What there is of the chunks that are asked for; of a small file, `bytes` are all of it.
    fn of(file: KeptFile, chunks: &RangeInclusive<u32>, bytes: Option<Bytes>) -> State {
        let size = file.named.size;
        let count = chunk_count(size).unwrap_or(0);
        let at = u64::from(*chunks.start()).min(count) * CHUNK;
        let end = (u64::from(*chunks.end()) + 1).min(count) * CHUNK;
        let (at, end) = (at.min(size), end.min(size));
        let small = bytes.map(|bytes| bytes.slice(at as usize..end as usize));
        State::Chunks {
            file,
            at,
            end,
            coming: None,
            small,
            came: BytesMut::new(),
        }
    }
}
