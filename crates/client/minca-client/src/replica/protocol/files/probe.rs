//! Checks whether a peer has a complete file.
//!
//! Holdfast serves a chunk list only for a complete file, and may answer a probe without the list.
//! Upstream's node stores and serves the list before the chunks, so it is asked for the chunks that
//! it fetches last: the end of each of its requests.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use minca_record::files::{FileId, FileRef, chunk_count};
use minca_sync::files::{FetchProgress, FileFetch};
use minca_sync::message::{FileBytes, FileDone, MAX_CHUNKS_PER_REQUEST, PartSelection};

use super::request_parts;
use crate::replica::protocol::context::Context;

/// A later "missing" proves nothing, because a host also gives that answer to a request that it
/// could not handle within 20 s.
pub(crate) const CONCLUSIVE_ANSWER_MS: u64 = 15_000;

/// A request that awaits its answer.
#[derive(Debug)]
struct Probe {
    file: FileRef,
    fetch: FileFetch,
    sent_at: u64,
}

/// The file probes sent to one peer and their results.
#[derive(Debug, Default)]
pub(in crate::replica::protocol) struct Probes {
    in_flight: BTreeMap<FileId, Probe>,
    available: BTreeSet<FileId>,
    /// The files that the peer reported as missing in its answer to the latest probe.
    missing: BTreeSet<FileId>,
}

impl Probes {
    /// Sends a probe, unless one is already in flight for the file.
    pub(in crate::replica::protocol) fn start(
        &mut self,
        file: FileRef,
        is_upstream: bool,
        cx: &mut Context,
    ) {
        self.missing.remove(&file.id);
        if self.in_flight.contains_key(&file.id) {
            return;
        }
        // The list of a file with one chunk is computed from that chunk.
        let chunk = next_chunk(file, 0).filter(|_| is_upstream && chunk_count(file.size) > Some(1));
        self.send(file, chunk.unwrap_or(PartSelection::Probe), cx);
    }

    fn send(&mut self, file: FileRef, selection: PartSelection, cx: &mut Context) {
        let probe = Probe {
            file,
            fetch: request_parts(file, selection, cx),
            sent_at: cx.now,
        };
        self.in_flight.insert(file.id, probe);
    }

    /// Returns whether a probe found the file at the peer.
    pub(in crate::replica::protocol) fn is_available(&self, file: &FileId) -> bool {
        self.available.contains(file)
    }

    /// Returns whether the peer answered the latest probe in time, and lacks the file.
    pub(in crate::replica::protocol) fn is_missing(&self, file: &FileId) -> bool {
        self.missing.contains(file)
    }

    /// Returns whether a probe awaits its answer.
    pub(in crate::replica::protocol) fn is_pending(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(in crate::replica::protocol) fn is_pending_for(&self, file: &FileId) -> bool {
        self.in_flight.contains_key(file)
    }

    pub(in crate::replica::protocol) fn on_file(&mut self, message: FileBytes) {
        let file = message.file;
        if let Some(probe) = self.in_flight.get_mut(&file)
            && *probe.fetch.selection() == PartSelection::Probe
            && let FetchProgress::Complete { .. } = probe.fetch.receive(message, None)
        {
            self.available.insert(file);
        }
    }

    pub(in crate::replica::protocol) fn on_file_done(
        &mut self,
        message: &FileDone,
        cx: &mut Context,
    ) {
        let Entry::Occupied(entry) = self.in_flight.entry(message.file) else {
            return;
        };
        if !entry.get().fetch.is_for(message.id, &message.file) {
            return;
        }

        let probe = entry.remove();
        if !message.missing.is_empty() {
            if !message.is_slowed && cx.now.saturating_sub(probe.sent_at) < CONCLUSIVE_ANSWER_MS {
                self.missing.insert(message.file);
            }
        } else if let PartSelection::Chunks(found) = probe.fetch.selection()
            && let Some(next) = next_chunk(probe.file, found.end() + 1)
        {
            self.send(probe.file, next, cx);
        } else {
            self.available.insert(message.file);
        }
    }

    pub(in crate::replica::protocol) fn expire(&mut self, cx: &Context) {
        self.in_flight
            .retain(|_, probe| !cx.is_expired(probe.sent_at));
    }
}

/// The last chunk of the request that starts at chunk `first`. `None` beyond the file's end.
fn next_chunk(file: FileRef, first: u32) -> Option<PartSelection> {
    let count = u32::try_from(chunk_count(file.size)?).ok()?;
    let end = count.min(first + MAX_CHUNKS_PER_REQUEST);
    (first < end).then(|| PartSelection::Chunks(end - 1..=end - 1))
}
