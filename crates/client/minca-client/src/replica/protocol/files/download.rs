//! Downloads files from a peer with pipelined `want-file` requests, verifying and storing each
//! chunk on arrival (05 §16.6).

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use minca_record::files::{CHUNK_SIZE, ChunkList, FileId, FileRef, chunk_count};
use minca_sync::files::{FetchProgress, FileFetch, part_len};
use minca_sync::message::{
    FileBytes, FileDone, MAX_CHUNKS_PER_REPLY, MAX_FILE_BYTES, Part, PartSelection, RequestId,
};

use super::request_parts;
use crate::replica::protocol::context::Context;
use crate::replica::protocol::event::{Event, TransferError};
use crate::storage::files::FileStore;

/// Maximum concurrent `want-file` requests for one file.
const MAX_REQUESTS_PER_FILE: usize = 4;

/// Each [`Class`] may have this many requests beyond the [`Window`]. A host serves four at a time,
/// so on a slow link no request waits there.
const MIN_REQUESTS_PER_CLASS: usize = 2;

/// Each class has only one such request while the single chunks in flight have this many bytes. A
/// host interleaves its replies, and a link that drops must carry all of them to complete one
/// chunk.
const LARGE_SINGLE_CHUNK_BYTES: u64 = CHUNK_SIZE / 4;

/// The [`Window`] admits no request while this many are in flight. A host sends a keep-alive per
/// second for each request that waits.
const MAX_REQUESTS: usize = 32;

/// The largest [`Window`], in bytes. It bounds the memory for incomplete chunks.
const MAX_WINDOW_BYTES: u64 = 4 << 20;

/// The smallest [`Window`], in chunks. With one chunk, the link would be idle between requests.
const MIN_WINDOW: usize = 2;

/// The delay before parts are requested again from a host that is limiting its rate.
const SLOWED_RETRY_MS: u64 = 5_000;

/// The downloads from one peer.
#[derive(Debug, Default)]
pub(in crate::replica::protocol) struct Downloads {
    /// Shortest first, so that a long download does not keep the request slots from a short one.
    active: Vec<Download>,
    /// The number of downloads that have been started.
    started: u64,
    /// When the peer last made enough progress to reset the stall timer.
    last_progress_at: u64,
    bytes_since_progress: usize,
    /// Whether a reply has timed out at the host since the last progress.
    has_reply_timed_out: bool,
    window: Window,
}

/// The length of a download. Neither class can take all requests from the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    SingleChunk,
    MultiChunk,
}

/// Limits the requested bytes to what has arrived in the last second or two. Every other message
/// from the peer waits behind those chunks, which on a slow link would otherwise take a long time.
#[derive(Debug, Default)]
struct Window {
    bytes_in_this_tick: usize,
    bytes_in_last_tick: usize,
}

impl Window {
    fn tick(&mut self) {
        self.bytes_in_last_tick = std::mem::take(&mut self.bytes_in_this_tick);
    }

    fn bytes(&self) -> u64 {
        MAX_WINDOW_BYTES.min((self.bytes_in_this_tick + self.bytes_in_last_tick) as u64)
    }

    /// Returns the number of concurrent requests for one file.
    fn requests(&self) -> usize {
        self.chunks().min(MAX_REQUESTS_PER_FILE)
    }

    fn chunks_per_request(&self) -> u32 {
        let chunks = self.chunks() / self.requests();
        chunks.min(MAX_CHUNKS_PER_REPLY as usize) as u32
    }

    fn chunks(&self) -> usize {
        ((self.bytes() / CHUNK_SIZE) as usize).max(MIN_WINDOW)
    }
}

/// The download of one file.
#[derive(Debug)]
struct Download {
    reference: FileRef,
    /// The position in the order in which the downloads were started.
    number: u64,
    class: Class,
    /// `None` until the chunk list arrives. For a single-chunk file, it is computed from the chunk.
    list: Option<ChunkList>,
    /// The chunks that the caller wants.
    range: Range<u32>,
    /// Chunks still to be requested, unless they are already stored.
    chunks: BTreeSet<u32>,
    /// Chunks that were requested, and have neither arrived nor been reported as missing.
    in_transit: BTreeSet<u32>,
    in_flight: Vec<FileFetch>,
    chunks_received: usize,
    /// When to ask again, if the last reply was empty because the host is limiting its rate.
    retry_at: Option<u64>,
    /// Whether the host has limited the rate of this download.
    is_slowed: bool,
}

impl Downloads {
    /// Returns the number of chunks received so far, or `None` if the file is not being fetched.
    pub(in crate::replica::protocol) fn chunks_received(&self, file: &FileId) -> Option<usize> {
        Some(self.active[self.position(file)?].chunks_received)
    }

    /// Returns whether a file is being fetched from a host that limits the rate.
    pub(in crate::replica::protocol) fn is_slowed(&self, file: &FileId) -> bool {
        self.position(file)
            .is_some_and(|index| self.active[index].is_slowed)
    }

    /// Returns whether any file is being fetched.
    pub(in crate::replica::protocol) fn is_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// Returns whether a response belongs to a download.
    pub(in crate::replica::protocol) fn expects(&self, id: RequestId, file: &FileId) -> bool {
        self.find_request(id, file).is_some()
    }

    /// Starts fetching a file's missing chunks, limited to `chunks` if given. If the file is
    /// already being fetched, these chunks replace those that are still to be requested.
    pub(in crate::replica::protocol) fn start(
        &mut self,
        reference: FileRef,
        chunks: Option<Range<u32>>,
        cx: &mut Context,
    ) {
        if self.in_flight() == 0 {
            self.reset_stall_timer(cx.now);
        }
        let running = self
            .position(&reference.id)
            .map(|index| self.active.remove(index));
        let running = running.filter(|running| running.reference == reference);
        self.started += 1;
        match running.map_or_else(|| Download::new(reference, self.started, cx.files), Ok) {
            Ok(mut download) => {
                let count = chunk_count(reference.size).and_then(|count| u32::try_from(count).ok());
                download.range = chunks.unwrap_or(0..count.unwrap_or_default());
                download.class = match download.range.len() {
                    // The requests of a paused download still count for its class.
                    0 => download.class,
                    1 => Class::SingleChunk,
                    _ => Class::MultiChunk,
                };
                let is_new = |index: &u32| !download.in_transit.contains(index);
                download.chunks = download.range.clone().filter(is_new).collect();
                let length = |download: &Download| (download.range.len(), download.reference.size);
                let position = self
                    .active
                    .partition_point(|other| length(other) <= length(&download));
                self.active.insert(position, download);
            }
            Err(error) => report(reference.id, Err(error), cx),
        }
        self.advance(cx);
    }

    /// Handles a message with file data.
    pub(in crate::replica::protocol) fn on_file(&mut self, message: FileBytes, cx: &mut Context) {
        let file = message.file;
        let length = message.bytes.len();
        let Some((download, request)) = self.find_request(message.id, &file) else {
            return;
        };
        self.window.bytes_in_this_tick += length;
        let download = &mut self.active[download];
        let progress = download.in_flight[request].receive(message, download.list.as_ref());
        if !matches!(progress, FetchProgress::Dropped) {
            cx.progress.note_fetched(length);
        }
        let result = match progress {
            FetchProgress::Dropped => return,
            FetchProgress::Partial => return self.record_progress(length, cx.now),
            FetchProgress::Corrupt(_) => Err(TransferError::Corrupt),
            FetchProgress::Complete { part, pieces, .. } => download
                .store_part(part, &pieces.concat(), cx.files)
                .map_err(TransferError::from),
        };
        if download.chunks_received > 0 {
            cx.outbox.gains.note_new_data();
        }
        // A complete part always counts as progress, since the last chunk may be short.
        self.reset_stall_timer(cx.now);
        if result.is_err() {
            self.finish(&file, result, cx);
            self.advance(cx);
        }
    }

    /// Handles the final response to a `want-file`.
    pub(in crate::replica::protocol) fn on_file_done(
        &mut self,
        message: &FileDone,
        cx: &mut Context,
    ) {
        let Some((download, request)) = self.find_request(message.id, &message.file) else {
            return;
        };
        let download = &mut self.active[download];
        let outcome = download.in_flight.remove(request).summary();
        // The peer may have capped its reply, so request the rest again as long as it makes
        // progress.
        for part in outcome.missing {
            if let Part::Chunk(index) = part {
                download.in_transit.remove(&index);
                if download.range.contains(&index) {
                    download.chunks.insert(index);
                }
            }
        }
        // A host also says `slowed` when a reply times out. That is neither a limit nor progress.
        let has_timed_out = message.is_slowed && cx.progress.is_overdue(message.id, cx.now);
        if !has_timed_out {
            download.is_slowed |= message.is_slowed;
            if message.is_slowed && outcome.received.is_empty() {
                download.retry_at = Some(cx.now + SLOWED_RETRY_MS);
            }
            self.reset_stall_timer(cx.now);
        } else if !self.has_reply_timed_out {
            // The repeated request gets one full timeout.
            self.reset_stall_timer(cx.now);
            self.has_reply_timed_out = true;
        }
        // Stop if the peer had none of the requested parts.
        if outcome.received.is_empty() && !message.is_slowed {
            self.finish(&message.file, Err(TransferError::Missing), cx);
        }
        self.advance(cx);
    }

    /// Repeats the requests that are due, and fails all downloads if the peer has stalled.
    pub(in crate::replica::protocol) fn expire(&mut self, cx: &mut Context) {
        self.window.tick();
        let due = self
            .active
            .iter_mut()
            .filter_map(|download| download.retry_at.take_if(|at| *at <= cx.now));
        if due.count() > 0 {
            self.advance(cx);
        }
        if cx.is_expired(self.last_progress_at) {
            for download in self.active.drain(..) {
                report(download.reference.id, Err(TransferError::Stalled), cx);
            }
        }
    }

    /// Ends the download of `file`, if there is one, and emits its result.
    pub(in crate::replica::protocol) fn finish(
        &mut self,
        file: &FileId,
        result: Result<(), TransferError>,
        cx: &mut Context,
    ) {
        if let Some(index) = self.position(file) {
            self.active.remove(index);
            report(*file, result, cx);
        }
    }

    /// Sends the requests that the window admits, and finishes the downloads that are complete.
    fn advance(&mut self, cx: &mut Context) {
        let mut finished = Vec::new();
        for class in [Class::SingleChunk, Class::MultiChunk] {
            for (index, max_requests) in self.turns(class) {
                if !self.has_room(class) {
                    break;
                }
                if let Err(error) = self.send_requests(index, max_requests, cx) {
                    finished.push((self.active[index].reference.id, Err(error.into())));
                }
            }
        }

        for download in &self.active {
            if download.in_flight.is_empty() && download.chunks.is_empty() {
                finished.push((download.reference.id, Ok(())));
            }
        }
        for (file, result) in finished {
            self.finish(&file, result, cx);
        }
    }

    /// Returns the order in which the downloads of `class` may send requests, as pairs of an index
    /// and a limit on the download's requests. The oldest download gets one request first, so that
    /// a stream of shorter ones cannot starve it.
    fn turns(&self, class: Class) -> Vec<(usize, usize)> {
        let ready = self.active.iter().enumerate().filter(|(_, download)| {
            download.class == class && download.retry_at.is_none() && !download.chunks.is_empty()
        });
        let oldest = ready.clone().min_by_key(|(_, download)| download.number);
        let first = oldest.map(|(index, _)| (index, 1));
        let by_length = ready.map(|(index, _)| (index, self.window.requests()));
        first.into_iter().chain(by_length).collect()
    }

    /// Sends requests for one download, until it has `max_requests` or the window is full.
    fn send_requests(
        &mut self,
        index: usize,
        max_requests: usize,
        cx: &mut Context,
    ) -> io::Result<()> {
        let class = self.active[index].class;
        while self.active[index].in_flight.len() < max_requests && self.has_room(class) {
            let download = &mut self.active[index];
            let max_chunks = self.window.chunks_per_request();
            let Some(parts) = download.next_request(max_chunks, cx.files)? else {
                break;
            };
            let request = request_parts(download.reference, parts, cx);
            download.in_flight.push(request);
        }
        Ok(())
    }

    /// Returns whether a download of `class` may send a request. The answer does not depend on the
    /// request's size, because small requests would otherwise take all room from a large one.
    fn has_room(&self, class: Class) -> bool {
        let mut requests_of_class = 0;
        let mut bytes = 0;
        let mut single_chunk_bytes = 0;
        for download in &self.active {
            if download.class == Class::SingleChunk {
                single_chunk_bytes += download.requested_bytes();
            }
            if download.class == class {
                requests_of_class += download.in_flight.len();
            }
            // A long download fills the window, and single chunks must not wait for that room.
            if download.class == class || class == Class::MultiChunk {
                bytes += download.requested_bytes();
            }
        }

        let minimum = if single_chunk_bytes < LARGE_SINGLE_CHUNK_BYTES {
            MIN_REQUESTS_PER_CLASS
        } else {
            1
        };
        requests_of_class < minimum
            || (self.in_flight() < MAX_REQUESTS && bytes <= self.window.bytes())
    }

    fn in_flight(&self) -> usize {
        let downloads = self.active.iter();
        downloads.map(|download| download.in_flight.len()).sum()
    }

    fn position(&self, file: &FileId) -> Option<usize> {
        let mut downloads = self.active.iter();
        downloads.position(|download| download.reference.id == *file)
    }

    /// Returns the indices of the download and the request that a response belongs to.
    fn find_request(&self, id: RequestId, file: &FileId) -> Option<(usize, usize)> {
        let download = self.position(file)?;
        let mut in_flight = self.active[download].in_flight.iter();
        let request = in_flight.position(|request| request.is_for(id, file))?;
        Some((download, request))
    }

    /// Counts received bytes. The stall timer resets only after `MAX_FILE_BYTES`, so a trickle
    /// cannot keep a download alive.
    fn record_progress(&mut self, bytes: usize, now: u64) {
        self.bytes_since_progress += bytes;
        if self.bytes_since_progress >= MAX_FILE_BYTES {
            self.reset_stall_timer(now);
        }
    }

    fn reset_stall_timer(&mut self, now: u64) {
        self.bytes_since_progress = 0;
        self.has_reply_timed_out = false;
        self.last_progress_at = now;
    }
}

/// Emits the result of a download.
fn report(file: FileId, result: Result<(), TransferError>, cx: &mut Context) {
    let from = cx.peer;
    cx.outbox.emit(match result {
        Ok(()) => Event::FileFetched { from, file },
        Err(error) => Event::FileFetchFailed { from, file, error },
    });
}

impl Download {
    /// Creates a download that wants no chunks yet.
    fn new(
        reference: FileRef,
        number: u64,
        files: &dyn FileStore,
    ) -> Result<Download, TransferError> {
        let list = files.chunk_list(&reference.id)?;
        // A file id determines the size, so no peer can serve this file with a different size.
        if list
            .as_ref()
            .is_some_and(|list| list.size() != reference.size)
        {
            return Err(TransferError::Missing);
        }
        Ok(Download {
            reference,
            number,
            class: Class::MultiChunk,
            list,
            range: 0..0,
            chunks: BTreeSet::new(),
            in_transit: BTreeSet::new(),
            in_flight: Vec::new(),
            chunks_received: 0,
            retry_at: None,
            is_slowed: false,
        })
    }

    /// Returns the total size of the requests in flight.
    fn requested_bytes(&self) -> u64 {
        let requests = self.in_flight.iter();
        let parts = requests.flat_map(|request| request.selection().parts());
        parts
            .filter_map(|part| part_len(self.reference.size, part))
            .sum()
    }

    /// Returns the next request, for at most `max_chunks` chunks, if one can be sent now.
    fn next_request(
        &mut self,
        max_chunks: u32,
        files: &mut dyn FileStore,
    ) -> io::Result<Option<PartSelection>> {
        if self.list.is_none() && chunk_count(self.reference.size) != Some(1) {
            return Ok(self.in_flight.is_empty().then_some(PartSelection::List));
        }
        let file = self.reference.id;
        while let Some(first) = self.chunks.pop_first() {
            if files.has_chunk(&file, first)? {
                continue;
            }
            let mut last = first;
            while last - first + 1 < max_chunks
                && self.chunks.remove(&(last + 1))
                && !files.has_chunk(&file, last + 1)?
            {
                last += 1;
            }
            self.in_transit.extend(first..=last);
            return Ok(Some(PartSelection::Chunks(first..=last)));
        }
        Ok(None)
    }

    /// Stores a complete, verified chunk list or chunk.
    fn store_part(
        &mut self,
        part: Part,
        bytes: &[u8],
        files: &mut dyn FileStore,
    ) -> io::Result<()> {
        if self.list.is_none() {
            self.list = match part {
                Part::List => ChunkList::parse(&self.reference.id, self.reference.size, bytes).ok(),
                // A single-chunk file's list is computed from that chunk.
                Part::Chunk(_) => ChunkList::from_file(bytes),
            };
            if let Some(list) = &self.list {
                files.begin(list)?;
            }
        }
        match part {
            Part::List => Ok(()),
            Part::Chunk(index) => {
                files.put_chunk(&self.reference.id, index, bytes)?;
                self.in_transit.remove(&index);
                self.chunks_received += 1;
                Ok(())
            }
        }
    }
}
