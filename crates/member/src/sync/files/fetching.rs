//! Fetching files from a peer (05 §16.6): several `want-file`s in flight, each chunk checked and put
//! away as it comes.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use minca_record::did::Did;
use minca_record::files::{ChunkList, FileId, NamedFile, chunk_count};
use minca_sync::files::{FileFetch, Took};
use minca_sync::message::{
    Asked, FileBytes, FileDone, MAX_CHUNKS_PER_REPLY, MAX_FILE_BYTES, Part, RequestId, WantFile,
    write_want_file,
};
use thiserror::Error;

use super::super::{Effect, Event, Sync};
use crate::files::FileStore;

/// `want-file`s in flight with one peer.
const REQUESTS: usize = 4;

/// Why a file wasn't fetched from a peer. What came of it stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NotFetched {
    /// The peer doesn't have it, or not all of it.
    #[error("the peer does not have the complete file")]
    Missing,
    /// What the peer sent isn't the file.
    #[error("the peer sent data that does not match the file")]
    Garbage,
    /// The peer sent nothing for too long, or next to nothing.
    #[error("the transfer stalled")]
    Silent,
    /// No version kept whole names the file any more.
    #[error("no record references the file any more")]
    Unnamed,
    /// What came couldn't be kept here.
    #[error("cannot store the file locally: {0}")]
    NotKept(io::ErrorKind),
}

/// The files being fetched from one peer.
#[derive(Debug, Default)]
pub(in super::super) struct Fetches {
    fetching: Vec<Fetching>,
    /// When so much came of files that the peer isn't silent.
    heard_at: u64,
    /// Bytes that came since.
    came: usize,
}

/// A file being fetched.
#[derive(Debug)]
struct Fetching {
    named: NamedFile,
    /// None before it came, or before the chunk of a file that has one.
    list: Option<ChunkList>,
    /// Chunks still to be requested, unless they are already stored.
    chunks: BTreeSet<u32>,
    in_flight: Vec<FileFetch>,
    /// Chunks that came.
    came: usize,
}

impl Fetches {
    pub(super) fn is_fetching(&self, file: &FileId) -> bool {
        let mut fetching = self.fetching.iter();
        fetching.any(|fetching| fetching.named.id == *file)
    }

    fn in_flight(&self) -> usize {
        let each = self.fetching.iter();
        each.map(|fetching| fetching.in_flight.len()).sum()
    }

    /// The file a request is for, and which of its requests.
    fn find(&mut self, id: RequestId, file: &FileId) -> Option<(&mut Fetching, usize)> {
        self.fetching.iter_mut().find_map(|fetching| {
            let mut in_flight = fetching.in_flight.iter();
            let request = in_flight.position(|request| request.is_for(id, file))?;
            Some((fetching, request))
        })
    }

    /// So many bytes came. A few now and then aren't enough to go on for.
    fn heard(&mut self, bytes: usize, now: u64) {
        self.came += bytes;
        if self.came >= MAX_FILE_BYTES {
            self.came = 0;
            self.heard_at = now;
        }
    }
}

impl Sync {
    /// Fetches from a peer the chunks of a file that aren't here, all or some of them. A version
    /// kept whole must name the file.
    pub fn fetch_file(
        &mut self,
        from: Did,
        named: NamedFile,
        chunks: Option<Range<u32>>,
    ) -> Vec<Effect> {
        let here = self.files.list(&named.id);
        if let Some(peer) = self.peers.get_mut(&from)
            && !peer.fetches.is_fetching(&named.id)
        {
            if peer.fetches.in_flight() == 0 {
                (peer.fetches.heard_at, peer.fetches.came) = (self.now, 0);
            }
            let count = chunk_count(named.size).and_then(|count| u32::try_from(count).ok());
            let list = here.as_ref().ok().cloned().flatten();
            let is_other_size = list.as_ref().is_some_and(|list| list.size() != named.size);
            peer.fetches.fetching.push(Fetching {
                named,
                list,
                chunks: chunks.unwrap_or(0..count.unwrap_or_default()).collect(),
                in_flight: Vec::new(),
                came: 0,
            });
            match here {
                Err(error) => {
                    self.end_fetch(from, &named.id, Err(NotFetched::NotKept(error.kind())));
                }
                // The id has one size only: nobody has it with another.
                Ok(_) if is_other_size => {
                    self.end_fetch(from, &named.id, Err(NotFetched::Missing));
                }
                Ok(_) => self.go_on_fetching(from),
            }
        }
        self.take_effects()
    }

    /// How many chunks came of a file that is being fetched from a peer.
    pub fn chunks_fetched(&self, from: &Did, file: &FileId) -> usize {
        let peer = self.peers.get(from);
        let mut fetching = peer.into_iter().flat_map(|peer| &peer.fetches.fetching);
        let found = fetching.find(|fetching| fetching.named.id == *file);
        found.map_or(0, |fetching| fetching.came)
    }

    /// Bytes of a file came.
    pub(in super::super) fn on_file(&mut self, from: Did, message: FileBytes) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let (file, length) = (message.file, message.bytes.len());
        let Some((fetching, request)) = peer.fetches.find(message.id, &file) else {
            peer.looking.on_file(message);
            return;
        };
        let Some(request) = fetching.in_flight.get_mut(request) else {
            return;
        };
        let failed = match request.take(message, fetching.list.as_ref()) {
            Took::Dropped => return,
            Took::Bytes => {
                peer.fetches.heard(length, self.now);
                return;
            }
            Took::Discarded(_) => Some(NotFetched::Garbage),
            Took::Whole { part, pieces, .. } => {
                let kept = fetching.keep(part, &pieces.concat(), &mut *self.files);
                kept.err().map(|error| NotFetched::NotKept(error.kind()))
            }
        };
        // The last chunk may be short.
        peer.fetches.heard(MAX_FILE_BYTES, self.now);
        if let Some(why) = failed {
            self.end_fetch(from, &file, Err(why));
            self.go_on_fetching(from);
        }
    }

    /// A peer's last answer to a `want-file`.
    pub(in super::super) fn on_file_done(&mut self, from: Did, message: &FileDone) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let Some((fetching, request)) = peer.fetches.find(message.id, &message.file) else {
            peer.looking.on_file_done(message);
            return;
        };
        let ended = fetching.in_flight.remove(request).end();
        // The peer may have capped its reply: ask again as long as replies bring something.
        for part in ended.ask_elsewhere {
            if let Part::Chunk(index) = part {
                fetching.chunks.insert(index);
            }
        }
        peer.fetches.heard(MAX_FILE_BYTES, self.now);
        // Who has nothing of what was asked for isn't asked for all the rest.
        if ended.have.is_empty() {
            self.end_fetch(from, &message.file, Err(NotFetched::Missing));
        }
        self.go_on_fetching(from);
    }

    /// Gives up what is fetched from a peer that sent next to nothing for too long.
    pub(in super::super) fn give_up_fetches(&mut self, from: Did, is_over: impl Fn(u64) -> bool) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        peer.looking.give_up(&is_over);
        if !is_over(peer.fetches.heard_at) {
            return;
        }
        let each = peer.fetches.fetching.iter();
        for file in each.map(|it| it.named.id).collect::<Vec<FileId>>() {
            self.end_fetch(from, &file, Err(NotFetched::Silent));
        }
    }

    /// Ends a fetch, if there is one, and tells how it went.
    pub(super) fn end_fetch(&mut self, from: Did, file: &FileId, ended: Result<(), NotFetched>) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        if !peer.fetches.is_fetching(file) {
            return;
        }
        let others = |fetching: &Fetching| fetching.named.id != *file;
        peer.fetches.fetching.retain(others);
        let file = *file;
        self.tell(match ended {
            Ok(()) => Event::FileFetched { from, file },
            Err(why) => Event::FileNotFetched { from, file, why },
        });
    }

    /// Asks for more as long as there is room, and ends the fetches that have nothing to ask for.
    fn go_on_fetching(&mut self, from: Did) {
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let mut room = REQUESTS.saturating_sub(peer.fetches.in_flight());
        let mut over = Vec::new();
        for fetching in &mut peer.fetches.fetching {
            let file = fetching.named.id;
            while room > 0 {
                let asked = match fetching.next_to_ask(&mut *self.files) {
                    Ok(Some(asked)) => asked,
                    Ok(None) => break,
                    Err(error) => {
                        over.push((file, Err(NotFetched::NotKept(error.kind()))));
                        break;
                    }
                };
                room -= 1;
                self.last_request += 1;
                let id = RequestId::from(self.last_request);
                let mut payload = Vec::new();
                write_want_file(&mut payload, id, &file, &asked);
                self.effects.push(Effect::Send { to: from, payload });
                let want = WantFile { id, file, asked };
                let request = FileFetch::new(want, fetching.named.size);
                fetching.in_flight.push(request);
            }
            if fetching.in_flight.is_empty() && fetching.chunks.is_empty() {
                over.push((file, Ok(())));
            }
        }
        for (file, ended) in over {
            self.end_fetch(from, &file, ended);
        }
    }
}

impl Fetching {
    /// The next request, sized to fit in one reply. `None` if there is nothing to request now.
    fn next_to_ask(&mut self, files: &mut dyn FileStore) -> io::Result<Option<Asked>> {
        if self.list.is_none() && chunk_count(self.named.size) != Some(1) {
            return Ok(self.in_flight.is_empty().then_some(Asked::List));
        }
        let file = self.named.id;
        while let Some(first) = self.chunks.pop_first() {
            if files.has(&file, first)? {
                continue;
            }
            let mut last = first;
            while last - first + 1 < MAX_CHUNKS_PER_REPLY
                && self.chunks.remove(&(last + 1))
                && !files.has(&file, last + 1)?
            {
                last += 1;
            }
            return Ok(Some(Asked::Chunks(first..=last)));
        }
        Ok(None)
    }

    /// Puts away a part that came whole and was checked.
    fn keep(&mut self, part: Part, bytes: &[u8], files: &mut dyn FileStore) -> io::Result<()> {
        if self.list.is_none() {
            self.list = match part {
                Part::List => ChunkList::read(&self.named.id, self.named.size, bytes).ok(),
                // The one chunk of its file.
                Part::Chunk(_) => ChunkList::of_file(bytes),
            };
            if let Some(list) = &self.list {
                files.begin(list)?;
            }
        }
        match part {
            Part::List => Ok(()),
            Part::Chunk(index) => {
                files.put(&self.named.id, index, bytes)?;
                self.came += 1;
                Ok(())
            }
        }
    }
}
