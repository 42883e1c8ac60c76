//! One file being fetched: its chunk list, its parts, and who is asked for what (05 §16.6).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use minca_record::files::{CHUNK, ChunkList, NamedFile, chunk_count};
use minca_sync::files::{FileFetch, Took};
use minca_sync::message::{Asked, FileBytes, Part as FilePart, RequestId};

use super::giver::Place;
use crate::event::{JobId, Millis, PeerId};
use crate::rows::{FILE_PART, FileToFetch, part_bytes};

/// Chunks of a part: what is gathered in memory, and goes to the bucket in one piece.
const PART_CHUNKS: u32 = (FILE_PART / CHUNK) as u32;

/// Chunks asked for at once. What is on its way waits in the peer's socket, and whatever else
/// the peer says behind it: with two requests that is 1 MiB at most.
const ASKED_AT_ONCE: usize = 2;

/// A part that isn't whole so long after there was room for it makes way where others need that,
/// whoever is asked for it: a device that brings a chunk a minute fills it in that time.
const PART_TIME: Millis = 20 * 60 * 1_000;

/// What a peer owes for so long is asked of others as well, once nothing else is to be asked of them.
const OWED: Millis = 2 * 1_000;

/// Peers that bring one file at once, and peers asked only whether they have it.
const GIVERS: usize = 4;
const TRIES: usize = 16;

/// A file somebody is asked for.
#[derive(Debug)]
pub(super) struct Fetch {
    pub(super) named: NamedFile,
    since: u64,
    list: List,
    parts: Vec<Part>,
    requests: Vec<Request>,
    /// Who brought something of it.
    givers: BTreeSet<PeerId>,
    /// How many were asked only whether they have it.
    tried: usize,
    /// The bucket has all parts and is told so.
    is_completing: bool,
    /// What of it the space's bytes include, as the store last said them.
    pub(super) counted: u64,
}

/// The file's chunk list, by which chunks are checked.
#[derive(Debug)]
enum List {
    /// It may be beside the parts that are in the bucket.
    InBucket,
    Reading(JobId),
    /// A peer is to be asked for it. A file of one chunk needs none until that came.
    Wanted,
    Known(Arc<ChunkList>),
}

/// Up to [`PART_CHUNKS`] chunks.
#[derive(Debug)]
enum Part {
    Missing,
    /// There is to be room in memory first. Then this peer is asked, whose turn is kept.
    WaitsForRoom(JobId, PeerId),
    Begun {
        room: JobId,
        since: Millis,
        /// Each in pieces, as they came.
        chunks: BTreeMap<u32, Vec<Vec<u8>>>,
    },
    Keeping(JobId),
    Kept,
}

/// A `want-file` a peer hasn't answered to the end.
#[derive(Debug)]
struct Request {
    peer: PeerId,
    id: RequestId,
    since: Millis,
    asked: Asked,
    transfer: FileFetch,
    is_corrupt: bool,
}

/// What is to be done next for a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Read the list that is in the bucket.
    ReadList,
    /// Ask a peer for some chunks, or for the list.
    Ask(Asked),
    /// Find room for so many bytes, for a part.
    TakeRoom(u32, usize),
    /// Put a whole part in the bucket.
    Keep(u32),
    /// All parts are there.
    Complete,
}

/// What became of bytes that came.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Came {
    /// Nothing that changes what is to be done.
    Bytes,
    /// A chunk or the list is whole and good.
    Whole,
    /// One is whole and isn't the file's.
    Garbage,
}

/// A whole part, on its way to the bucket.
pub(super) struct WholePart {
    pub(super) room: JobId,
    pub(super) list: Arc<ChunkList>,
    pub(super) pieces: Vec<Vec<u8>>,
}

impl Fetch {
    /// `None` where no file has that size.
    pub(super) fn new(file: &FileToFetch) -> Option<Fetch> {
        let count = u32::try_from(chunk_count(file.named.size)?).ok()?;
        let parts = (0..count.div_ceil(PART_CHUNKS)).map(|part| match file.parts.contains(&part) {
            true => Part::Kept,
            false => Part::Missing,
        });
        let list = match file.parts.is_empty() {
            true => List::Wanted,
            false => List::InBucket,
        };
        Some(Fetch {
            named: file.named,
            since: file.since,
            list,
            parts: parts.collect(),
            requests: Vec::new(),
            givers: BTreeSet::new(),
            tried: 0,
            is_completing: false,
            counted: file.named.with_list() - file.lacks_room_for(),
        })
    }

    pub(super) fn place(&self) -> Place {
        (self.since, self.named)
    }

    fn chunk_count(&self) -> u32 {
        chunk_count(self.named.size)
            .and_then(|count| u32::try_from(count).ok())
            .unwrap_or(0)
    }

    /// Whether what goes to the bucket at once is all of it.
    pub(super) fn has_one_part(&self) -> bool {
        self.parts.len() == 1
    }

    fn chunks_of(&self, part: u32) -> RangeInclusive<u32> {
        let first = part * PART_CHUNKS;
        first..=(first + PART_CHUNKS).min(self.chunk_count()) - 1
    }

    fn is_whole(&self, part: u32, chunks: &BTreeMap<u32, Vec<Vec<u8>>>) -> bool {
        chunks.len() == self.chunks_of(part).count()
    }

    /// What to do next, if anything can be done now. What takes nobody's answer comes first. At most
    /// `most` parts are on their way to the bucket.
    pub(super) fn next_step(&self, most: usize) -> Option<Step> {
        let parts = || (0_u32..).zip(&self.parts);
        let whole = parts().find(|(part, state)| match state {
            Part::Begun { chunks, .. } => self.is_whole(*part, chunks),
            _ => false,
        });
        if let Some((part, _)) = whole {
            return Some(Step::Keep(part));
        }
        match &self.list {
            List::InBucket => return Some(Step::ReadList),
            List::Reading(_) => return None,
            List::Known(_) if self.parts.iter().all(|part| matches!(part, Part::Kept)) => {
                return (!self.is_completing).then_some(Step::Complete);
            }
            List::Wanted if self.chunk_count() > 1 => {
                let is_asked = self
                    .requests
                    .iter()
                    .any(|request| request.asked == Asked::List);
                return (!is_asked).then_some(Step::Ask(Asked::List));
            }
            List::Wanted | List::Known(_) => {}
        }
        // A part is filled before the next is begun: whoever goes on after a restart has the most of
        // it, and little is in memory.
        for (part, state) in parts() {
            if let Part::Begun { chunks, .. } = state
                && let Some(asked) = self.lacking(part, chunks)
            {
                return Some(Step::Ask(asked));
            }
        }
        let is_waiting = parts().any(|(_, state)| matches!(state, Part::WaitsForRoom(..)));
        if is_waiting || self.parts_in_memory() >= most {
            return None;
        }
        let (part, _) = parts().find(|(_, state)| matches!(state, Part::Missing))?;
        let bytes = self.chunks_of(part).count() * CHUNK as usize;
        let size = usize::try_from(self.named.size).unwrap_or(usize::MAX);
        Some(Step::TakeRoom(part, bytes.min(size)))
    }

    /// The first few chunks in a row that another peer may be asked for too, since one alone was so long
    /// ago; or when there will be some.
    pub(super) fn owed(&self, now: Millis) -> Option<Result<Asked, Millis>> {
        let is_owed = |index: &u32| self.lacks(*index) && self.times_asked(*index) == 1;
        let owed = self.requests.iter().filter_map(|request| {
            let Asked::Chunks(chunks) = &request.asked else {
                return None;
            };
            let first = chunks.clone().find(is_owed)?;
            let last = (first..=*chunks.end()).take_while(is_owed).last()?;
            Some((request.since + OWED, first..=last))
        });
        let (due, chunks) = owed.min_by_key(|(due, _)| *due)?;
        Some(match due <= now {
            true => Ok(Asked::Chunks(chunks)),
            false => Err(due),
        })
    }

    /// Whether a part that there is room for has yet to get this chunk.
    fn lacks(&self, index: u32) -> bool {
        let part = self.parts.get((index / PART_CHUNKS) as usize);
        matches!(part, Some(Part::Begun { chunks, .. }) if !chunks.contains_key(&index))
    }

    fn times_asked(&self, index: u32) -> usize {
        let requests = self.requests.iter();
        let asked = requests.filter(|request| request.asked.includes(FilePart::Chunk(index)));
        asked.count()
    }

    fn is_part_asked(&self, part: u32) -> bool {
        self.chunks_of(part).any(|index| self.is_chunk_asked(index))
    }

    fn is_chunk_asked(&self, index: u32) -> bool {
        self.times_asked(index) > 0
    }

    /// The first chunks in a row that a part lacks and nobody is asked for, a few of them.
    fn lacking(&self, part: u32, chunks: &BTreeMap<u32, Vec<Vec<u8>>>) -> Option<Asked> {
        let all = self.chunks_of(part);
        let is_lacking = |index: &u32| !chunks.contains_key(index) && !self.is_chunk_asked(*index);
        let first = all.clone().find(is_lacking)?;
        let in_a_row = (first..=*all.end()).take_while(is_lacking);
        let last = in_a_row.take(ASKED_AT_ONCE).last()?;
        Some(Asked::Chunks(first..=last))
    }

    /// A peer was asked.
    pub(super) fn asked(
        &mut self,
        peer: PeerId,
        asked: Asked,
        transfer: FileFetch,
        id: RequestId,
        now: Millis,
    ) {
        if asked == Asked::List && matches!(self.list, List::Known(_)) {
            self.tried += 1;
        }
        self.requests.push(Request {
            peer,
            id,
            since: now,
            asked,
            transfer,
            is_corrupt: false,
        });
    }

    /// Who brought something of it.
    pub(super) fn givers(&self) -> impl Iterator<Item = PeerId> {
        self.givers.iter().copied()
    }

    /// Whether a peer brought something of it, or is being asked.
    pub(super) fn is_known(&self, peer: PeerId) -> bool {
        self.givers.contains(&peer) || self.requests().any(|(asked, _)| asked == peer)
    }

    /// Whether another peer may be asked only to learn if it has the file: one at a time, while
    /// somebody brings parts of it, and others are left.
    pub(super) fn may_try_another(&self) -> bool {
        let is_left = |part: &Part| matches!(part, Part::Missing | Part::WaitsForRoom(..));
        self.tried < TRIES
            && self.givers.len() < GIVERS
            && matches!(self.list, List::Known(_))
            && self.parts.iter().any(is_left)
            && !self.requests.is_empty()
            && self
                .requests
                .iter()
                .all(|request| request.asked != Asked::List)
    }

    /// Whether a message with this request belongs here.
    pub(super) fn is_asked(&self, peer: PeerId, id: RequestId) -> bool {
        let mut requests = self.requests.iter();
        requests.any(|request| request.peer == peer && request.id == id)
    }

    /// Takes bytes that a peer sent.
    pub(super) fn take(&mut self, peer: PeerId, message: FileBytes) -> Came {
        let mut requests = self.requests.iter_mut();
        let request = requests.find(|request| request.peer == peer && request.id == message.id);
        let Some(request) = request else {
            return Came::Bytes;
        };
        let list = match &self.list {
            List::Known(list) => Some(&**list),
            _ => None,
        };
        let (part, pieces, digest) = match request.transfer.take(message, list) {
            Took::Dropped | Took::Bytes => return Came::Bytes,
            Took::Discarded(_) => {
                request.is_corrupt = true;
                return Came::Garbage;
            }
            Took::Whole {
                part,
                pieces,
                digest,
            } => (part, pieces, digest),
        };
        self.givers.insert(peer);
        match part {
            FilePart::List => {
                match ChunkList::read(&self.named.id, self.named.size, &pieces.concat()) {
                    Ok(list) => self.list = List::Known(Arc::new(list)),
                    Err(_) => return Came::Garbage,
                }
            }
            FilePart::Chunk(index) => {
                if self.chunk_count() == 1
                    && let Some(list) = ChunkList::of_digests(self.named.size, digest.to_vec())
                {
                    self.list = List::Known(Arc::new(list));
                }
                if let Some(Part::Begun { chunks, .. }) =
                    self.parts.get_mut((index / PART_CHUNKS) as usize)
                {
                    chunks.insert(index, pieces);
                }
            }
        }
        Came::Whole
    }

    /// Ends a request and returns whether it brought data, all valid. If so, the peer is asked again:
    /// `missing` also lists chunks that did not fit in the reply. `None` for an unknown request.
    pub(super) fn done(&mut self, peer: PeerId, id: RequestId) -> Option<bool> {
        let mut requests = self.requests.iter();
        let at = requests.position(|request| request.peer == peer && request.id == id)?;
        let request = self.requests.swap_remove(at);
        Some(!request.is_corrupt && !request.transfer.end().have.is_empty())
    }

    /// Takes back what was asked of a peer that is gone.
    pub(super) fn left(&mut self, peer: PeerId) {
        self.requests.retain(|request| request.peer != peer);
    }

    /// The list in the bucket is being read.
    pub(super) fn reads_list(&mut self, job: JobId) {
        self.list = List::Reading(job);
    }

    /// It was read, if it is there and good. False where another job was asked for it.
    pub(super) fn list_read(&mut self, job: JobId, list: Option<ChunkList>) -> bool {
        if !matches!(self.list, List::Reading(reading) if reading == job) {
            return false;
        }
        let fits = |list: &ChunkList| list.id() == self.named.id && list.size() == self.named.size;
        self.list = match list.filter(fits) {
            Some(list) => List::Known(Arc::new(list)),
            None => List::Wanted,
        };
        true
    }

    /// Room in memory is asked for, in which a part goes that this peer is to bring.
    pub(super) fn waits_for_room(&mut self, part: u32, job: JobId, peer: PeerId) {
        if let Some(slot) = self.parts.get_mut(part as usize) {
            *slot = Part::WaitsForRoom(job, peer);
        }
    }

    /// There is room, for what this peer is to bring. `None` where nobody waits for it.
    pub(super) fn room_came(&mut self, job: JobId, now: Millis) -> Option<PeerId> {
        self.parts.iter_mut().find_map(|part| match *part {
            Part::WaitsForRoom(it, peer) if it == job => {
                *part = Part::Begun {
                    room: job,
                    since: now,
                    chunks: BTreeMap::new(),
                };
                Some(peer)
            }
            _ => None,
        })
    }

    /// A whole part, which is being kept from now on.
    pub(super) fn take_part(&mut self, part: u32) -> Option<WholePart> {
        let List::Known(list) = &self.list else {
            return None;
        };
        let list = Arc::clone(list);
        let slot = self.parts.get_mut(part as usize)?;
        match std::mem::replace(slot, Part::Missing) {
            Part::Begun { room, chunks, .. } => {
                *slot = Part::Keeping(room);
                let pieces = chunks.into_values().flatten().collect();
                Some(WholePart { room, list, pieces })
            }
            other => {
                *slot = other;
                None
            }
        }
    }

    /// A part is in the bucket, or couldn't be put there. False where it isn't this file's.
    pub(super) fn part_kept(&mut self, job: JobId, is_kept: bool) -> bool {
        let keeps = |part: &&mut Part| matches!(part, Part::Keeping(it) if *it == job);
        let Some(part) = self.parts.iter_mut().find(keeps) else {
            return false;
        };
        *part = match is_kept {
            true => Part::Kept,
            false => Part::Missing,
        };
        true
    }

    /// The bucket is told that all parts are there.
    pub(super) fn completes(&mut self) -> Option<Arc<ChunkList>> {
        let List::Known(list) = &self.list else {
            return None;
        };
        self.is_completing = true;
        Some(Arc::clone(list))
    }

    /// That failed.
    pub(super) fn not_completed(&mut self) {
        self.is_completing = false;
    }

    /// Bytes of it that are in the bucket, which the store counts.
    pub(super) fn kept_bytes(&self) -> u64 {
        let parts = (0..).zip(&self.parts);
        let kept = parts.filter(|(_, part)| matches!(part, Part::Kept));
        kept.map(|(part, _)| part_bytes(&self.named, part)).sum()
    }

    /// Bytes that it takes beyond those which count already.
    pub(super) fn lacks_room_for(&self) -> u64 {
        self.named.with_list().saturating_sub(self.counted)
    }

    /// Whether somebody is known to have it: something of it came.
    pub(super) fn is_somewhere(&self) -> bool {
        !self.givers.is_empty() || self.parts.iter().any(|part| matches!(part, Part::Kept))
    }

    /// Whether something is under way for it: an answer will come.
    pub(super) fn is_busy(&self) -> bool {
        let is_waiting = |part: &Part| matches!(part, Part::WaitsForRoom(..) | Part::Keeping(_));
        !self.requests.is_empty()
            || self.is_completing
            || matches!(self.list, List::Reading(_))
            || self.parts.iter().any(is_waiting)
    }

    /// Parts for which there is room in memory, or is to be.
    pub(super) fn parts_in_memory(&self) -> usize {
        let is_in_memory = |part: &&Part| !matches!(part, Part::Missing | Part::Kept);
        self.parts.iter().filter(is_in_memory).count()
    }

    /// Whether there is room for a part that others may have it for.
    pub(super) fn has_spare_part(&self, now: Millis) -> bool {
        self.spare_part(now).is_some()
    }

    /// Whether some of a part came that isn't on its way to the bucket.
    pub(super) fn has_chunks(&self) -> bool {
        let has_chunks =
            |part: &Part| matches!(part, Part::Begun { chunks, .. } if !chunks.is_empty());
        self.parts.iter().any(has_chunks)
    }

    /// One that nobody is asked for, or that takes too long. Not one that is whole: it only waits for
    /// the bucket.
    fn spare_part(&self, now: Millis) -> Option<(u32, JobId)> {
        let mut parts = (0..).zip(&self.parts);
        parts.find_map(|(part, state)| match state {
            Part::Begun {
                room,
                since,
                chunks,
            } if !self.is_whole(part, chunks) => {
                let is_spare = since + PART_TIME <= now || !self.is_part_asked(part);
                is_spare.then_some((part, *room))
            }
            _ => None,
        })
    }

    /// Gives up a part for others; what came of it is fetched again. Gives its room.
    pub(super) fn leave_spare_part(&mut self, now: Millis) -> Option<JobId> {
        let (part, room) = self.spare_part(now)?;
        *self.parts.get_mut(part as usize)? = Part::Missing;
        Some(room)
    }

    /// Whether the bucket is being given something.
    pub(super) fn is_being_kept(&self) -> bool {
        self.is_completing
            || self
                .parts
                .iter()
                .any(|part| matches!(part, Part::Keeping(_)))
    }

    /// The room in memory that it has, given up with it. What it waits for is left once it
    /// is there.
    pub(super) fn rooms(&self) -> impl Iterator<Item = JobId> {
        self.parts.iter().filter_map(|part| match part {
            Part::Begun { room, .. } => Some(*room),
            _ => None,
        })
    }

    /// What is asked for, and of whom.
    pub(super) fn requests(&self) -> impl Iterator<Item = (PeerId, RequestId)> {
        self.requests
            .iter()
            .map(|request| (request.peer, request.id))
    }

    /// Whose turn is kept until there is room.
    pub(super) fn peers_waiting(&self) -> impl Iterator<Item = PeerId> {
        self.parts.iter().filter_map(|part| match part {
            Part::WaitsForRoom(_, peer) => Some(*peer),
            _ => None,
        })
    }

    /// Bytes of its list in memory. For parts the driver found room.
    pub(super) fn bytes(&self) -> usize {
        match &self.list {
            List::Known(list) => list.as_bytes().len(),
            _ => 0,
        }
    }
}
