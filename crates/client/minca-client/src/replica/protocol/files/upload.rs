//! Serves files to peers. The caller pulls file data one message at a time, so that all other
//! messages take priority (05 §16.6).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use minca_record::files::FileId;
use minca_sync::message::{MAX_FILE_BYTES, Part, WantFile, write_file_bytes, write_file_done};

use crate::replica::protocol::context::Context;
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
    /// Sends one byte per [`tick`](crate::replica::protocol::SyncMachine::tick).
    Trickle,
    /// Never responds.
    Silent,
}

/// The uploads to one peer.
#[derive(Debug, Default)]
pub(in crate::replica::protocol) struct Uploads {
    responses: VecDeque<FileResponse>,
    served: BTreeMap<FileId, Served>,
    /// When the last byte was sent in [`ServeMode::Trickle`].
    last_byte_at: Option<u64>,
}

/// What was sent of one file.
#[derive(Debug, Default)]
struct Served {
    parts: BTreeSet<Part>,
    /// The bytes of the chunks, without repeats.
    bytes: u64,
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

impl Uploads {
    /// Returns the next message of file data, if any.
    pub(in crate::replica::protocol) fn next_message(
        &mut self,
        mode: ServeMode,
        cx: &mut Context,
    ) -> Option<Vec<u8>> {
        if mode == ServeMode::Silent || self.responses.is_empty() {
            return None;
        }
        let mut max_bytes = MAX_FILE_BYTES;
        if mode == ServeMode::Trickle {
            if self.last_byte_at == Some(cx.now) {
                return None;
            }
            self.last_byte_at = Some(cx.now);
            max_bytes = 1;
        }
        let response = self.responses.front_mut()?;
        let mut payload = Vec::new();
        let id = response.want.id;
        let file = response.want.file;
        let Some((part, bytes, sent)) = response.next_part(cx.files, mode) else {
            write_file_done(&mut payload, id, &file, &response.missing);
            self.responses.pop_front();
            return Some(payload);
        };
        let end = (*sent + max_bytes).min(bytes.len());
        let piece = bytes.get(*sent..end).unwrap_or_default();
        write_file_bytes(&mut payload, id, &file, *part, *sent as u64, piece);
        *sent = end;

        let served = self.served.entry(file).or_default();
        if !served.parts.contains(part) {
            let is_chunk = *part != Part::List;
            cx.progress
                .note_served(piece.len(), is_chunk && end == bytes.len());
            if is_chunk {
                served.bytes += piece.len() as u64;
            }
        }

        if end == bytes.len() {
            served.parts.insert(*part);
            if let Part::Chunk(index) = part {
                cx.outbox.gains.note_served(file, *index);
            }
            response.sending = None;
            // Round-robin by chunk, so that only one chunk is in memory.
            if !response.remaining.is_empty() {
                self.responses.rotate_left(1);
            }
        }
        Some(payload)
    }

    /// Returns the number of a file's chunks sent so far.
    pub(in crate::replica::protocol) fn chunks_served(&self, file: &FileId) -> usize {
        self.served.get(file).map_or(0, |served| {
            served.parts.len() - usize::from(served.parts.contains(&Part::List))
        })
    }

    pub(in crate::replica::protocol) fn bytes_served(&self, file: &FileId) -> u64 {
        self.served.get(file).map_or(0, |served| served.bytes)
    }

    /// Handles a `want-file`. Only complete files that a whole version references are served; all
    /// other parts are reported as missing.
    pub(in crate::replica::protocol) fn on_want_file(
        &mut self,
        want: WantFile,
        mode: ServeMode,
        store: &LocalStore,
        cx: &mut Context,
    ) {
        let can_serve = cx.files.is_complete(&want.file)
            && store.references_file(&want.file)
            && self.responses.len() < MAX_QUEUED_REQUESTS;
        let capped = want.selection.capped();
        let (remaining, missing): (Vec<_>, _) = want
            .selection
            .parts()
            .partition(|part| can_serve && capped.includes(*part));
        if remaining.is_empty() && mode != ServeMode::Silent {
            return cx.send(|out| write_file_done(out, want.id, &want.file, &missing));
        }
        self.responses.push_back(FileResponse {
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
