//! Serving files: what peers ask for goes out a message at a time, as there is room for it, so that
//! everything else overtakes it (05 §16.6).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use minca_record::did::Did;
use minca_record::files::FileId;
use minca_sync::message::{MAX_FILE_BYTES, Part, WantFile, write_file_bytes, write_file_done};

use super::super::Sync;
use crate::files::FileStore;
use crate::holdings::Holdings;

/// `want-file`s of a peer that wait to be answered; one more is told that all is missing.
const MAX_WAITING: usize = 256;

/// How a device serves files. All but the first are for tests of whoever fetches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServesFiles {
    /// As it should.
    #[default]
    Well,
    /// With other bytes than the file's.
    Garbage,
    /// One byte at each [`tick`](Sync::tick).
    AByteATick,
    /// Not at all: it answers nothing.
    Never,
}

/// What a peer asked for and is getting.
#[derive(Debug, Default)]
pub(in super::super) struct Serving {
    answers: VecDeque<Answer>,
    /// The chunks that went out, by file.
    served: BTreeMap<FileId, BTreeSet<u32>>,
    /// When the last byte went out, under [`ServesFiles::AByteATick`].
    last_byte_at: Option<u64>,
}

/// A `want-file` being answered.
#[derive(Debug)]
struct Answer {
    want: WantFile,
    to_look_at: VecDeque<Part>,
    missing: Vec<Part>,
    /// The part going out, and how much of it did.
    sending: Option<(Part, Vec<u8>, usize)>,
}

impl Sync {
    /// Serves files otherwise than it should, for tests.
    pub fn serve_files(&mut self, how: ServesFiles) {
        self.serves_files = how;
    }

    /// The next message of the files a peer asked for: to be asked for, and sent, once nothing else
    /// waits to be sent to it.
    pub fn next_file_message(&mut self, to: Did) -> Option<Vec<u8>> {
        let how = self.serves_files;
        let serving = &mut self.peers.get_mut(&to)?.serving;
        if how == ServesFiles::Never || serving.answers.is_empty() {
            return None;
        }
        let mut most = MAX_FILE_BYTES;
        if how == ServesFiles::AByteATick {
            if serving.last_byte_at == Some(self.now) {
                return None;
            }
            serving.last_byte_at = Some(self.now);
            most = 1;
        }
        let answer = serving.answers.front_mut()?;
        let mut payload = Vec::new();
        let (id, file) = (answer.want.id, answer.want.file);
        let Some((part, bytes, sent)) = answer.next_part(&mut *self.files, how) else {
            write_file_done(&mut payload, id, &file, &answer.missing);
            serving.answers.pop_front();
            return Some(payload);
        };
        let end = (*sent + most).min(bytes.len());
        let piece = bytes.get(*sent..end).unwrap_or_default();
        write_file_bytes(&mut payload, id, &file, *part, *sent as u64, piece);
        *sent = end;
        if end == bytes.len() {
            if let Part::Chunk(index) = part {
                serving.served.entry(file).or_default().insert(*index);
            }
            answer.sending = None;
            // Round-robin by chunk, so that only one chunk is in memory.
            if !answer.to_look_at.is_empty() {
                serving.answers.rotate_left(1);
            }
        }
        Some(payload)
    }

    /// How many chunks of a file went out to a peer on this connection.
    pub fn chunks_served(&self, to: &Did, file: &FileId) -> usize {
        let served = self
            .peers
            .get(to)
            .and_then(|peer| peer.serving.served.get(file));
        served.map_or(0, BTreeSet::len)
    }

    /// A peer asks for parts of a file. It gets them of one that is here whole and that a version
    /// kept whole names, and is told what is missing.
    pub(in super::super) fn on_want_file(
        &mut self,
        from: Did,
        want: WantFile,
        holdings: &Holdings,
    ) {
        let is_served = self.files.is_whole(&want.file) && holdings.names_file(&want.file);
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let answers = &mut peer.serving.answers;
        let is_served = is_served && answers.len() < MAX_WAITING;
        let capped = want.asked.capped();
        let (to_look_at, missing): (Vec<_>, _) = want
            .asked
            .parts()
            .partition(|part| is_served && capped.includes(*part));
        if to_look_at.is_empty() && self.serves_files != ServesFiles::Never {
            let mut payload = Vec::new();
            write_file_done(&mut payload, want.id, &want.file, &missing);
            self.send(from, payload);
            return;
        }
        answers.push_back(Answer {
            want,
            to_look_at: to_look_at.into(),
            missing,
            sending: None,
        });
    }
}

impl Answer {
    /// The part going out: the one before, or the next that is here.
    fn next_part(
        &mut self,
        files: &mut dyn FileStore,
        how: ServesFiles,
    ) -> Option<&mut (Part, Vec<u8>, usize)> {
        while self.sending.is_none() {
            let part = self.to_look_at.pop_front()?;
            let bytes = match part {
                Part::List => files
                    .list(&self.want.file)
                    .map(|list| list.map(|list| list.as_bytes().to_vec())),
                Part::Chunk(index) => files.chunk(&self.want.file, index),
            };
            // What can't be read isn't here, as far as the peer goes.
            match bytes.ok().flatten() {
                None => self.missing.push(part),
                Some(mut bytes) => {
                    if how == ServesFiles::Garbage {
                        bytes.iter_mut().for_each(|byte| *byte = !*byte);
                    }
                    self.sending = Some((part, bytes, 0));
                }
            }
        }
        self.sending.as_mut()
    }
}
