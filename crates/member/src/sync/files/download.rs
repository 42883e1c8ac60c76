//! Downloads files from a peer with pipelined `want-file` requests, verifying and storing each
//! chunk on arrival (05 §16.6).

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use minca_record::did::Did;
use minca_record::files::{ChunkList, FileId, FileRef, chunk_count};
use minca_sync::files::{FetchProgress, FileFetch};
use minca_sync::message::{
    FileBytes, FileDone, MAX_CHUNKS_PER_REPLY, MAX_FILE_BYTES, Part, PartSelection, RequestId,
    WantFile, write_want_file,
};
use thiserror::Error;

use super::super::{Effect, Event, SyncMachine};
use crate::storage::files::FileStore;

/// Maximum concurrent `want-file` requests per peer.
const MAX_IN_FLIGHT: usize = 4;

/// An error fetching a file from a peer. Chunks that were already received are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TransferError {
    /// The peer does not have the complete file.
    #[error("the peer does not have the complete file")]
    Missing,
    /// The received data does not match the file's hashes.
    #[error("the peer sent data that does not match the file")]
    Corrupt,
    /// The peer sent too little data within the timeout.
    #[error("the transfer stalled")]
    Stalled,
    /// No whole version references the file any more.
    #[error("no record references the file any more")]
    Unreferenced,
    /// The received data could not be stored.
    #[error("cannot store the file locally: {0}")]
    Storage(io::ErrorKind),
}

/// The downloads from one peer.
#[derive(Debug, Default)]
pub(in super::super) struct Downloads {
    active: Vec<Download>,
    /// When the peer last made enough progress to reset the stall timer.
    last_progress_at: u64,
    bytes_since_progress: usize,
}

/// The download of one file.
#[derive(Debug)]
struct Download {
    reference: FileRef,
    /// `None` until the chunk list arrives, or the only chunk of a single-chunk file.
    list: Option<ChunkList>,
    /// Chunks still to be requested, unless they are already stored.
    chunks: BTreeSet<u32>,
    in_flight: Vec<FileFetch>,
    chunks_received: usize,
}

impl Downloads {
    pub(super) fn is_fetching(&self, file: &FileId) -> bool {
        let mut downloads = self.active.iter();
        downloads.any(|download| download.reference.id == *file)
    }

    fn in_flight(&self) -> usize {
        let downloads = self.active.iter();
        downloads.map(|download| download.in_flight.len()).sum()
    }

    /// Finds the download that a response belongs to and the index of its request.
    fn find(&mut self, id: RequestId, file: &FileId) -> Option<(&mut Download, usize)> {
        self.active.iter_mut().find_map(|download| {
            let mut in_flight = download.in_flight.iter();
            let request = in_flight.position(|request| request.is_for(id, file))?;
            Some((download, request))
        })
    }

    /// Counts received bytes. The stall timer resets only after `MAX_FILE_BYTES`, so a trickle
    /// cannot keep a download alive.
    fn record_progress(&mut self, bytes: usize, now: u64) {
        self.bytes_since_progress += bytes;
        if self.bytes_since_progress >= MAX_FILE_BYTES {
            self.bytes_since_progress = 0;
            self.last_progress_at = now;
        }
    }
}

impl SyncMachine {
    /// Starts fetching a file's missing chunks from a peer, limited to `chunks` if given. A whole
    /// version must reference the file.
    pub fn fetch_file(
        &mut self,
        from: Did,
        reference: FileRef,
        chunks: Option<Range<u32>>,
    ) -> Vec<Effect> {
        let stored_list = self.files.chunk_list(&reference.id);
        if let Some(peer) = self.peers.get_mut(&from)
            && !peer.downloads.is_fetching(&reference.id)
        {
            if peer.downloads.in_flight() == 0 {
                (
                    peer.downloads.last_progress_at,
                    peer.downloads.bytes_since_progress,
                ) = (self.now, 0);
            }
            let count = chunk_count(reference.size).and_then(|count| u32::try_from(count).ok());
            let list = stored_list.as_ref().ok().cloned().flatten();
            let size_mismatch = list
                .as_ref()
                .is_some_and(|list| list.size() != reference.size);
            peer.downloads.active.push(Download {
                reference,
                list,
                chunks: chunks.unwrap_or(0..count.unwrap_or_default()).collect(),
                in_flight: Vec::new(),
                chunks_received: 0,
            });
            match stored_list {
                Err(error) => {
                    self.finish_download(
                        from,
                        &reference.id,
                        Err(TransferError::Storage(error.kind())),
                    );
                }
                // A file id determines the size, so no peer can have it with a different one.
                Ok(_) if size_mismatch => {
                    self.finish_download(from, &reference.id, Err(TransferError::Missing));
                }
                Ok(_) => self.advance_downloads(from),
            }
        }
        self.take_effects()
    }

    /// Returns the number of chunks received in the current download of a file from a peer.
    pub fn chunks_fetched(&self, from: &Did, file: &FileId) -> usize {
        let peer = self.peers.get(from);
        let mut downloads = peer.into_iter().flat_map(|peer| &peer.downloads.active);
        let found = downloads.find(|download| download.reference.id == *file);
        found.map_or(0, |download| download.chunks_received)
    }

    /// Handles a message with file data.
    pub(in super::super) fn on_file(&mut self, from: Did, message: FileBytes) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let (file, length) = (message.file, message.bytes.len());
        let Some((download, request)) = peer.downloads.find(message.id, &file) else {
            peer.probes.on_file(message);
            return;
        };
        let Some(request) = download.in_flight.get_mut(request) else {
            return;
        };
        let failure = match request.receive(message, download.list.as_ref()) {
            FetchProgress::Dropped => return,
            FetchProgress::Partial => {
                peer.downloads.record_progress(length, self.now);
                return;
            }
            FetchProgress::Corrupt(_) => Some(TransferError::Corrupt),
            FetchProgress::Complete { part, pieces, .. } => {
                let stored = download.store_part(part, &pieces.concat(), &mut *self.files);
                stored
                    .err()
                    .map(|error| TransferError::Storage(error.kind()))
            }
        };
        // A complete part always counts as progress, since the last chunk may be short.
        peer.downloads.record_progress(MAX_FILE_BYTES, self.now);
        if let Some(error) = failure {
            self.finish_download(from, &file, Err(error));
            self.advance_downloads(from);
        }
    }

    /// Handles the final response to a `want-file`.
    pub(in super::super) fn on_file_done(&mut self, from: Did, message: &FileDone) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let Some((download, request)) = peer.downloads.find(message.id, &message.file) else {
            peer.probes.on_file_done(message);
            return;
        };
        let outcome = download.in_flight.remove(request).summary();
        // The peer may have capped its reply, so request the rest again as long as it makes
        // progress.
        for part in outcome.missing {
            if let Part::Chunk(index) = part {
                download.chunks.insert(index);
            }
        }
        peer.downloads.record_progress(MAX_FILE_BYTES, self.now);
        // Stop if the peer had none of the requested parts.
        if outcome.received.is_empty() {
            self.finish_download(from, &message.file, Err(TransferError::Missing));
        }
        self.advance_downloads(from);
    }

    /// Expires unanswered probes, and fails all downloads from a peer that has stalled.
    pub(in super::super) fn expire_downloads(
        &mut self,
        from: Did,
        is_expired: impl Fn(u64) -> bool,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        peer.probes.expire(&is_expired);
        if !is_expired(peer.downloads.last_progress_at) {
            return;
        }
        let downloads = peer.downloads.active.iter();
        for file in downloads
            .map(|download| download.reference.id)
            .collect::<Vec<FileId>>()
        {
            self.finish_download(from, &file, Err(TransferError::Stalled));
        }
    }

    /// Ends the download of `file`, if there is one, and emits its result.
    pub(super) fn finish_download(
        &mut self,
        from: Did,
        file: &FileId,
        result: Result<(), TransferError>,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        if !peer.downloads.is_fetching(file) {
            return;
        }
        let is_other_file = |download: &Download| download.reference.id != *file;
        peer.downloads.active.retain(is_other_file);
        let file = *file;
        self.emit(match result {
            Ok(()) => Event::FileFetched { from, file },
            Err(error) => Event::FileFetchFailed { from, file, error },
        });
    }

    /// Sends requests up to the in-flight limit and finishes the downloads that are complete.
    fn advance_downloads(&mut self, from: Did) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let mut free_slots = MAX_IN_FLIGHT.saturating_sub(peer.downloads.in_flight());
        let mut finished = Vec::new();
        for download in &mut peer.downloads.active {
            let file = download.reference.id;
            while free_slots > 0 {
                let parts = match download.next_request(&mut *self.files) {
                    Ok(Some(parts)) => parts,
                    Ok(None) => break,
                    Err(error) => {
                        finished.push((file, Err(TransferError::Storage(error.kind()))));
                        break;
                    }
                };
                free_slots -= 1;
                self.last_request_id += 1;
                let id = RequestId::from(self.last_request_id);
                let mut payload = Vec::new();
                write_want_file(&mut payload, id, &file, &parts);
                self.effects.push(Effect::Send { to: from, payload });
                let want = WantFile {
                    id,
                    file,
                    selection: parts,
                };
                let request = FileFetch::new(want, download.reference.size);
                download.in_flight.push(request);
            }
            if download.in_flight.is_empty() && download.chunks.is_empty() {
                finished.push((file, Ok(())));
            }
        }
        for (file, result) in finished {
            self.finish_download(from, &file, result);
        }
    }
}

impl Download {
    /// The next request, sized to fit in one reply. `None` if there is nothing to request now.
    fn next_request(&mut self, files: &mut dyn FileStore) -> io::Result<Option<PartSelection>> {
        if self.list.is_none() && chunk_count(self.reference.size) != Some(1) {
            return Ok(self.in_flight.is_empty().then_some(PartSelection::List));
        }
        let file = self.reference.id;
        while let Some(first) = self.chunks.pop_first() {
            if files.has_chunk(&file, first)? {
                continue;
            }
            let mut last = first;
            while last - first + 1 < MAX_CHUNKS_PER_REPLY
                && self.chunks.remove(&(last + 1))
                && !files.has_chunk(&file, last + 1)?
            {
                last += 1;
            }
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
                self.chunks_received += 1;
                Ok(())
            }
        }
    }
}
