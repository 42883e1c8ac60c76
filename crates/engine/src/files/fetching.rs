//! Which files are fetched, and who may have them (05 §16.6).
//!
//! The store knows which are wanted, the newest first, and is asked for some at a time. Each
//! is asked of one peer after the other: of who sent the version that names it first. One that
//! nobody here has makes room for the next, and is asked for again when somebody comes, or
//! after a while.

use std::collections::{BTreeMap, VecDeque};

use minca_record::files::{FileId, NamedFile};
use minca_sync::message::RequestId;

use super::fetch::Fetch;
use super::giver::{Giver, Place};
use crate::event::{JobId, Millis, PeerId};
use crate::rows::{FileToFetch, FilesToFetch};

/// Senders of versions that name files, remembered as the first to ask.
const SENDERS: usize = 256;

/// The files of a space that are being fetched, and who may be asked.
#[derive(Debug, Default)]
pub(crate) struct Fetching {
    pub(super) files: Vec<Fetch>,
    /// Wanted, to be begun next.
    queue: VecDeque<FileToFetch>,
    listing: Listing,
    /// Files that came to be kept while the store was being asked, which may still say them.
    kept_meanwhile: Vec<NamedFile>,
    /// How often what is wanted was gone through to its end, and whether files were left there
    /// meanwhile, since whoever may have them was busy.
    walks: u64,
    has_left: bool,
    /// Boxed, as the engine's peers are.
    pub(super) givers: BTreeMap<PeerId, Box<Giver>>,
    pub(super) senders: VecDeque<(FileId, PeerId)>,
    /// Bytes of the files held, and of parts of others, as the store last said.
    kept_bytes: u64,
    /// How many there may be, for whom the space is held.
    most_bytes: Option<u64>,
    /// Something happened by which more may be done.
    pub(crate) is_changed: bool,
    /// Some are wanted that nobody here has.
    is_unmet: bool,
    /// Some are wanted that there is no room for.
    lacks_room: bool,
    /// When all are asked for again, and how long after that.
    again: Option<Millis>,
    again_in: Millis,
    /// Others came to be wanted since that was said.
    is_named_anew: bool,
    /// When somebody new is asked for what nobody had.
    newcomers: Option<Millis>,
    /// When somebody idle may be asked for what others owe.
    pub(super) owed: Option<Millis>,
    /// The driver is to say when others need room.
    watches_room: bool,
}

/// Those who come within so long are asked together for what nobody had.
const NEWCOMERS_TOGETHER: Millis = 1_000;

/// Where there was no room for a file it is looked again at least so often: others may have made some.
const ROOM_AGAIN: Millis = 10 * 60 * 1_000;

/// So long after bodies were dropped here it is looked as well. Whoever edits all the time drops many.
const ROOM_MADE: Millis = 10 * 1_000;

/// How far the store was asked what is wanted.
#[derive(Debug, Default)]
enum Listing {
    /// To the end.
    #[default]
    Read,
    /// There is more after this one.
    More(Option<FileToFetch>),
    /// It is being asked; anew after that, where more came to be wanted meanwhile.
    Reading(JobId, bool),
}

impl Fetching {
    /// The store may want more than it said, of anyone.
    pub(crate) fn look_again(&mut self) {
        for giver in self.givers.values_mut() {
            giver.busy_in = self.walks;
        }
        self.begin_anew();
    }

    /// Goes through all that is wanted from the newest on.
    fn begin_anew(&mut self) {
        self.queue.clear();
        self.has_left = false;
        self.is_changed = true;
        self.listing = match self.listing {
            Listing::Reading(job, _) => Listing::Reading(job, true),
            _ => Listing::More(None),
        };
    }

    /// Leaves all that the store wants as it is. Whether that may be anything.
    pub(super) fn leave_all(&mut self) -> bool {
        let listing = std::mem::take(&mut self.listing);
        !matches!(listing, Listing::Read)
    }

    /// Where the store is to be asked on, if it is.
    pub(super) fn next_page(&mut self) -> Option<Option<FileToFetch>> {
        if !self.queue.is_empty() {
            return None;
        }
        if self.has_left && matches!(self.listing, Listing::Read) {
            self.walks += 1;
            self.begin_anew();
        }
        match &self.listing {
            Listing::More(after) => Some(after.clone()),
            _ => None,
        }
    }

    /// Whether somebody could be asked for another file, with at most `most` requests. One that was
    /// free while all that is wanted was gone through has none of it.
    pub(super) fn has_free_giver(&self, most: usize) -> bool {
        self.givers.values().any(|giver| {
            giver.left_alone_until.is_none()
                && giver.has_turn(most, true)
                && self.walks <= giver.busy_in + 1
        })
    }

    /// Leaves a file for later: whoever may have it is busy.
    pub(super) fn leave_file(&mut self) {
        self.has_left = true;
    }

    /// A file that keeps others from being begun though nobody is asked for it: of which nothing is
    /// in memory, if there is one.
    pub(super) fn idle_file(&self) -> Option<usize> {
        let files = self.files.iter().enumerate();
        let idle = files.filter(|(_, fetch)| !fetch.is_busy());
        let idle = idle.min_by_key(|(_, fetch)| fetch.has_chunks());
        idle.map(|(at, _)| at)
    }

    pub(super) fn reads_page(&mut self, job: JobId) {
        self.listing = Listing::Reading(job, false);
        self.kept_meanwhile.clear();
    }

    /// The store said what is wanted: `most` files, if there are more.
    pub(super) fn page_came(
        &mut self,
        job: JobId,
        page: Option<FilesToFetch>,
        room: Option<u64>,
        most: usize,
    ) {
        let Listing::Reading(reading, is_stale) = self.listing else {
            return;
        };
        if reading != job {
            return;
        }
        self.is_changed = true;
        let Some(page) = page.filter(|_| !is_stale) else {
            self.listing = Listing::More(None);
            return;
        };
        self.kept_bytes = page.kept_bytes;
        self.most_bytes = room.map(|room| page.kept_bytes.saturating_add(room));
        for fetch in &mut self.files {
            fetch.counted = fetch.kept_bytes();
        }
        let last = page.files.last().cloned();
        self.listing = match page.files.len() < most {
            true => Listing::Read,
            false => Listing::More(last),
        };
        let files = page.files.into_iter();
        let is_wanted = |file: &FileToFetch| !self.kept_meanwhile.contains(&file.named);
        self.queue.extend(files.filter(is_wanted));
    }

    /// The next file to begin, if it isn't begun.
    pub(super) fn next_file(&mut self) -> Option<FileToFetch> {
        while let Some(file) = self.queue.pop_front() {
            if self.files.iter().all(|fetch| fetch.named != file.named) {
                return Some(file);
            }
        }
        None
    }

    /// Whether files would take more than `most`, or than there is room for, with one that takes so
    /// many `more` bytes, and with those being fetched that somebody has: one that nobody has keeps
    /// none out. One that `is_begun` had room then, which others may have taken since.
    pub(super) fn is_over(&self, more: u64, most: Option<u64>, is_begun: bool) -> bool {
        let fetched = self.files.iter().filter(|fetch| fetch.is_somewhere());
        let fetched = fetched.map(Fetch::lacks_room_for);
        let bytes = fetched.fold(self.kept_bytes, u64::saturating_add);
        let bytes = bytes.saturating_add(more);
        let room = self.most_bytes.filter(|_| !is_begun);
        most.is_some_and(|most| bytes > most) || room.is_some_and(|room| bytes > room)
    }

    /// Fetches a file no further. What is in the bucket of it counts, until the store says otherwise.
    pub(super) fn leave(&mut self, at: usize) -> Fetch {
        let fetch = self.files.swap_remove(at);
        let more = fetch.kept_bytes().saturating_sub(fetch.counted);
        self.kept_bytes = self.kept_bytes.saturating_add(more);
        fetch
    }

    /// A file is held whole, whatever the store said before.
    pub(super) fn kept(&mut self, at: usize) {
        let Some(named) = self.files.get(at).map(|fetch| fetch.named) else {
            return;
        };
        self.queue.retain(|file| file.named != named);
        if matches!(self.listing, Listing::Reading(..)) {
            self.kept_meanwhile.push(named);
        }
    }

    /// A file has to wait though it is wanted.
    pub(super) fn unmet(&mut self) {
        if !self.is_unmet {
            self.is_unmet = true;
            self.again = None;
        }
    }

    /// One has to wait since there is no room for it.
    pub(super) fn has_no_room(&mut self) {
        self.lacks_room = true;
        self.unmet();
    }

    /// Bodies were dropped, and their files with them: what there was no room for may have some.
    pub(super) fn may_have_room(&mut self, now: Millis) {
        if self.lacks_room {
            let due = now + ROOM_MADE;
            self.again = Some(self.again.map_or(due, |again| again.min(due)));
        }
    }

    /// Versions name files that weren't wanted before, for which nobody has waited yet. Where who
    /// sent them is here, others are asked only if that one hasn't them.
    pub(super) fn named_anew(&mut self, are_senders_here: bool) {
        self.again_in = 0;
        self.is_named_anew = true;
        match are_senders_here {
            true => self.begin_anew(),
            false => self.look_again(),
        }
    }

    /// Sees to it that what nobody had is asked for again, and the store now and then all the
    /// same: a file it had may turn out to be damaged. What was to be asked for sooner than what is
    /// named now still is.
    pub(super) fn come_round(&mut self, now: Millis, first: Millis, most: Millis) {
        if self.again.is_some() && !std::mem::take(&mut self.is_named_anew) {
            return;
        }
        let most = match self.lacks_room {
            true => most.min(ROOM_AGAIN),
            false => most,
        };
        self.again_in = match self.is_unmet {
            true => (self.again_in * 2).clamp(first, most),
            false => 0,
        };
        let after = if self.is_unmet { self.again_in } else { most };
        let due = now + after;
        self.again = Some(self.again.map_or(due, |again| again.min(due)));
    }

    /// When something is due.
    pub(crate) fn next_wake(&self, silence: Millis, slowest: Millis) -> Option<Millis> {
        if self.givers.is_empty() {
            return None;
        }
        let givers = self.givers.values();
        givers
            .flat_map(|giver| {
                let given_up_at = giver.given_up_at(silence, slowest);
                [given_up_at, giver.left_alone_until]
            })
            .flatten()
            .chain(self.again)
            .chain(self.newcomers)
            .chain(self.owed)
            .min()
    }

    /// Notes the time: asks for everything again that nobody had.
    pub(super) fn passed(&mut self, now: Millis) {
        if self.again.take_if(|again| *again <= now).is_some() {
            for giver in self.givers.values_mut() {
                giver.begin_round();
            }
            (self.is_unmet, self.lacks_room) = (false, false);
            self.look_again();
        }
        self.is_changed |= self.owed.take_if(|due| *due <= now).is_some();
        let mut is_due = self.newcomers.take_if(|due| *due <= now).is_some();
        for giver in self.givers.values_mut() {
            let rested = giver.left_alone_until.take_if(|until| *until <= now);
            is_due |= rested.is_some();
        }
        if is_due {
            self.look_again();
        }
    }

    /// A peer may be asked from now on.
    pub(crate) fn giver_came(&mut self, peer: PeerId, now: Millis) {
        if self.givers.contains_key(&peer) {
            return;
        }
        self.givers.insert(peer, Box::new(Giver::new(self.walks)));
        self.is_changed = true;
        if self.is_unmet && self.newcomers.is_none() {
            self.newcomers = Some(now + NEWCOMERS_TOGETHER);
        }
    }

    /// A peer left, or may not be asked any more.
    pub(crate) fn giver_left(&mut self, peer: PeerId) {
        if self.givers.remove(&peer).is_some() {
            // Others may be asked for what it was to bring.
            if self.has_left || !self.queue.is_empty() || !matches!(self.listing, Listing::Read) {
                self.look_again();
            }
            self.is_changed = true;
            self.senders.retain(|(_, sender)| *sender != peer);
            for fetch in &mut self.files {
                fetch.left(peer);
            }
        }
    }

    /// A version that names files came from this peer. Whether it may be asked for them.
    pub(super) fn sent_by(&mut self, peer: PeerId, files: &[NamedFile]) -> bool {
        for file in files {
            if self.senders.len() == SENDERS {
                self.senders.pop_front();
            }
            self.senders.push_back((file.id, peer));
        }
        let giver = self.givers.get_mut(&peer);
        giver.map(|giver| giver.busy_in = self.walks).is_some()
    }

    /// Records a `want-file` sent to `peer`.
    pub(super) fn record_request(&mut self, peer: PeerId, id: RequestId, now: Millis) {
        if let Some(giver) = self.givers.get_mut(&peer) {
            if giver.requests.is_empty() {
                (giver.heard, giver.brought) = (now, now);
            }
            giver.busy_in = self.walks;
            giver.requests.push(id);
        }
    }

    /// A peer sent something of a file, be it wanted or not any more.
    pub(super) fn heard(&mut self, peer: PeerId, now: Millis) {
        if let Some(giver) = self.givers.get_mut(&peer) {
            giver.heard = now;
        }
    }

    /// A chunk or a list is whole. One that comes before its turn is no excuse for those before it.
    pub(super) fn brought(&mut self, peer: PeerId, id: RequestId, now: Millis) {
        self.is_changed = true;
        let giver = self.givers.get_mut(&peer);
        if let Some(giver) = giver.filter(|giver| giver.requests.first() == Some(&id)) {
            giver.brought = now;
        }
    }

    /// Room is being found for what a peer is to bring.
    pub(super) fn waits(&mut self, peer: PeerId) {
        if let Some(giver) = self.givers.get_mut(&peer) {
            giver.busy_in = self.walks;
            giver.waiting += 1;
        }
    }

    /// There is room, or none is needed any more.
    pub(super) fn waited(&mut self, peer: PeerId) {
        self.is_changed = true;
        if let Some(giver) = self.givers.get_mut(&peer) {
            giver.busy_in = self.walks;
            giver.waiting = giver.waiting.saturating_sub(1);
        }
    }

    /// A request is over, and the next has its time from now on.
    pub(super) fn answered(&mut self, peer: PeerId, id: RequestId, now: Millis) {
        self.brought(peer, id, now);
        if let Some(giver) = self.givers.get_mut(&peer) {
            giver.busy_in = self.walks;
            giver.requests.retain(|request| *request != id);
        }
    }

    /// A peer didn't bring all it was asked for: it isn't asked for the file again.
    pub(super) fn lacks(&mut self, peer: PeerId, file: Place) {
        if let Some(giver) = self.givers.get_mut(&peer) {
            giver.lacks(file);
        }
    }

    /// Takes back what is asked of peers that said nothing for `silence`, or brought no whole chunk
    /// for `slowest`, and leaves them alone for `rest`; but where this host holds up what a peer
    /// says, for no longer than `silence` (04 §7.2). Gives how many these are.
    pub(super) fn give_up(
        &mut self,
        now: Millis,
        silence: Millis,
        slowest: Millis,
        rest: Millis,
        is_held_up: impl Fn(&PeerId) -> bool,
    ) -> usize {
        let mut given_up = 0;
        for (peer, giver) in &mut self.givers {
            let at = giver.given_up_at(silence, slowest);
            if at.is_some_and(|at| at <= now) {
                giver.requests.clear();
                let rest = if is_held_up(peer) { silence } else { rest };
                giver.left_alone_until = Some(now + rest);
                for fetch in &mut self.files {
                    fetch.left(*peer);
                }
                given_up += 1;
            }
        }
        if given_up > 0 {
            self.look_again();
        }
        given_up
    }

    /// Parts for which there is room in memory, or is to be.
    pub(super) fn parts_in_memory(&self) -> usize {
        self.files.iter().map(Fetch::parts_in_memory).sum()
    }

    /// Whether the driver is to say from now on when others need room: they may have some.
    pub(super) fn is_to_watch_room(&mut self, now: Millis) -> bool {
        let mut files = self.files.iter();
        let is_new = !self.watches_room && files.any(|fetch| fetch.has_spare_part(now));
        self.watches_room |= is_new;
        is_new
    }

    /// It said so. What was left for it may be begun again.
    pub(super) fn watched_room(&mut self) {
        self.watches_room = false;
        self.is_changed = true;
    }

    /// Bytes in memory, but for parts, for which the driver found room.
    pub(crate) fn bytes(&self) -> usize {
        self.files.iter().map(Fetch::bytes).sum()
    }

    /// Whether the bucket is being given something.
    pub(crate) fn is_keeping(&self) -> bool {
        self.files.iter().any(Fetch::is_being_kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(file: u8) -> FileToFetch {
        let id = FileId::from_bytes([file; 32]);
        FileToFetch {
            named: NamedFile { id, size: 1 },
            since: file.into(),
            parts: Vec::new(),
        }
    }

    fn page(files: &[u8]) -> Option<FilesToFetch> {
        Some(FilesToFetch {
            files: files.iter().map(|file| wanted(*file)).collect(),
            kept_bytes: 0,
        })
    }

    #[test]
    fn a_file_kept_while_the_store_was_asked_is_not_begun_again() {
        let mut fetching = Fetching {
            files: [2, 3].map(|file| Fetch::new(&wanted(file)).unwrap()).into(),
            ..Fetching::default()
        };
        fetching.reads_page(JobId(1));
        fetching.kept(0);
        fetching.leave(0);
        // What it answers is from before.
        fetching.page_came(JobId(1), page(&[3, 2, 1]), None, 3);
        // The next is kept while it is in line from that answer.
        fetching.kept(0);
        fetching.leave(0);
        assert_eq!(fetching.next_file(), Some(wanted(1)));
        assert_eq!(fetching.next_file(), None);
    }
}
