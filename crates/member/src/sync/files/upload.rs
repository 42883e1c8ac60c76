//! Serves files to peers. The caller pulls file data one message at a time, so that all other
//! messages take priority (05 §16.6).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use minca_record::did::Did;
use minca_record::files::FileId;
use minca_sync::message::{MAX_FILE_BYTES, Part, WantFile, write_file_bytes, write_file_done};

use super::super::SyncMachine;
use crate::storage::files::FileStore;
use crate::storage::local_store::LocalStore;

/// Maximum queued `want-file` requests per peer. Further requests are answered as missing.
const MAX_QUEUED_REQUESTS: usize = 256;

/// How the device serves files. All modes except `Normal` inject faults for tests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServeMode {
    /// Serves files correctly.
    #[default]
    Normal,
    /// Sends corrupted data.
    Corrupt,
    /// Sends one byte per [`tick`](SyncMachine::tick).
    Trickle,
    /// Never responds.
    Silent,
}

/// The uploads to one peer.
#[derive(Debug, Default)]
pub(in super::super) struct Uploads {
    responses: VecDeque<FileResponse>,
    /// The chunks sent so far, by file.
    served: BTreeMap<FileId, BTreeSet<u32>>,
    /// When the last byte was sent in [`ServeMode::Trickle`].
    last_byte_at: Option<u64>,
}

/// A response to a `want-file` in progress.
#[derive(Debug)]
struct FileResponse {
    want: WantFile,
    remaining: VecDeque<Part>,
    missing: Vec<Part>,
    /// The part being sent, its data, and the number of bytes already sent.
    sending: Option<(Part, Vec<u8>, usize)>,
}

impl SyncMachine {
    /// Sets the fault injection mode. For tests.
    pub fn set_serve_mode(&mut self, mode: ServeMode) {
        self.serve_mode = mode;
    }

    /// Returns the next message of file data for a peer. Call this only when no other message is
    /// queued for it.
    pub fn next_file_message(&mut self, to: Did) -> Option<Vec<u8>> {
        let mode = self.serve_mode;
        let uploads = &mut self.peers.get_mut(&to)?.uploads;
        if mode == ServeMode::Silent || uploads.responses.is_empty() {
            return None;
        }
        let mut max_bytes = MAX_FILE_BYTES;
        if mode == ServeMode::Trickle {
            if uploads.last_byte_at == Some(self.now) {
                return None;
            }
            uploads.last_byte_at = Some(self.now);
            max_bytes = 1;
        }
        let response = uploads.responses.front_mut()?;
        let mut payload = Vec::new();
        let (id, file) = (response.want.id, response.want.file);
        let Some((part, bytes, sent)) = response.next_part(&mut *self.files, mode) else {
            write_file_done(&mut payload, id, &file, &response.missing);
            uploads.responses.pop_front();
            return Some(payload);
        };
        let end = (*sent + max_bytes).min(bytes.len());
        let piece = bytes.get(*sent..end).unwrap_or_default();
        write_file_bytes(&mut payload, id, &file, *part, *sent as u64, piece);
        *sent = end;
        if end == bytes.len() {
            if let Part::Chunk(index) = part {
                uploads.served.entry(file).or_default().insert(*index);
            }
            response.sending = None;
            // Round-robin by chunk, so that only one chunk is in memory.
            if !response.remaining.is_empty() {
                uploads.responses.rotate_left(1);
            }
        }
        Some(payload)
    }

    /// Returns the number of a file's chunks sent to a peer on this connection.
    pub fn chunks_served(&self, to: &Did, file: &FileId) -> usize {
        let served = self
            .peers
            .get(to)
            .and_then(|peer| peer.uploads.served.get(file));
        served.map_or(0, BTreeSet::len)
    }

    /// Handles a `want-file`. Only complete files that a whole version references are served; all
    /// other parts are reported as missing.
    pub(in super::super) fn on_want_file(&mut self, from: Did, want: WantFile, store: &LocalStore) {
        let can_serve = self.files.is_complete(&want.file) && store.references_file(&want.file);
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let responses = &mut peer.uploads.responses;
        let can_serve = can_serve && responses.len() < MAX_QUEUED_REQUESTS;
        let capped = want.selection.capped();
        let (remaining, missing): (Vec<_>, _) = want
            .selection
            .parts()
            .partition(|part| can_serve && capped.includes(*part));
        if remaining.is_empty() && self.serve_mode != ServeMode::Silent {
            let mut payload = Vec::new();
            write_file_done(&mut payload, want.id, &want.file, &missing);
            self.send(from, payload);
            return;
        }
        responses.push_back(FileResponse {
            want,
            remaining: remaining.into(),
            missing,
            sending: None,
        });
    }
}

impl FileResponse {
    /// Returns the part being sent, loading the next available one if necessary.
    fn next_part(
        &mut self,
        files: &mut dyn FileStore,
        mode: ServeMode,
    ) -> Option<&mut (Part, Vec<u8>, usize)> {
        while self.sending.is_none() {
            let part = self.remaining.pop_front()?;
            let bytes = match part {
                Part::List => files
                    .chunk_list(&self.want.file)
                    .map(|list| list.map(|list| list.as_bytes().to_vec())),
                Part::Chunk(index) => files.chunk(&self.want.file, index),
            };
            // Report an unreadable part as missing.
            match bytes.ok().flatten() {
                None => self.missing.push(part),
                Some(mut bytes) => {
                    if mode == ServeMode::Corrupt {
                        bytes.iter_mut().for_each(|byte| *byte = !*byte);
                    }
                    self.sending = Some((part, bytes, 0));
                }
            }
        }
        self.sending.as_mut()
    }
}
