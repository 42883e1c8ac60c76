//! Fetching files: what comes of the plan in `fetching`, step by step.

use minca_record::files::{ChunkList, NamedFile};
use minca_sync::files::FileFetch;
use minca_sync::message::{Asked, FileBytes, FileDone, WantFile, write_want_file};

use super::event::{FileEffect, FileEvent, FileKept};
use super::fetch::{Came, Fetch, Step};
use crate::Engine;
use crate::event::{Count, Effect, JobId, Millis, PeerId, StoreFailure};
use crate::intake::Landing;
use crate::rows::FilesToFetch;

impl Engine {
    /// Goes on with what became of a file.
    pub(crate) fn file_event(&mut self, event: FileEvent, now: Millis) {
        match event {
            FileEvent::Wanted { job, files, room } => self.files_to_fetch(job, files, room, now),
            FileEvent::Withheld { job, versions } => self.withheld_came(job, versions, now),
            FileEvent::List { job, list } => self.chunk_list_read(job, list),
            FileEvent::Room { job } => self.file_room_came(job, now),
            FileEvent::RoomWanted => self.leave_spare_parts(now),
            FileEvent::PartKept { job, outcome } => self.file_part_kept(job, outcome, now),
            FileEvent::Completed { file, outcome } => self.file_completed(&file, outcome, now),
            FileEvent::Read { peer, job, read } => self.file_read(peer, job, read),
        }
    }

    pub(super) fn do_with_file(&mut self, effect: FileEffect) {
        self.effects.push(Effect::File(effect));
    }

    /// Asks for what files lack and has kept what is whole, as far as something changed.
    pub(crate) fn fetch_files(&mut self, now: Millis) {
        // Most are in the bucket, and found there once the space is whole.
        if self.is_read_back || !self.fetching.is_changed || !self.keeping_files.is_over() {
            return;
        }
        self.fetching.is_changed = false;
        self.fetching.owed = None;
        if let Some(limit) = self.taking.fetches_no_files() {
            if self.fetching.leave_all() {
                self.count(Count::Limited(limit));
            }
            return;
        }
        // What was begun goes first.
        for at in 0..self.fetching.files.len() {
            self.fetch_on(at, false, now);
        }
        let mut at = 0;
        loop {
            if at == self.fetching.files.len() {
                if !self.begin_file(now) {
                    break;
                }
                at = self.fetching.files.len() - 1;
            }
            self.fetch_on(at, true, now);
            if !self.is_stuck(at) {
                at += 1;
                continue;
            }
            self.fetching.unmet();
            // What came of a part is there for whoever goes on with it, until others need the room.
            if self.with_file(at, |fetch| fetch.has_chunks()) == Some(true) {
                at += 1;
                continue;
            }
            self.count(Count::File("no_source"));
            self.forget_file(at, now);
        }
        if self.fetching.is_to_watch_room(now) {
            self.do_with_file(FileEffect::WatchRoom);
        }
        if self.may_begin_file(now)
            && self.reading.is_over()
            && let Some(after) = self.fetching.next_page()
        {
            let job = self.next_job();
            self.fetching.reads_page(job);
            let most = self.config.files_per_read;
            self.do_with_file(FileEffect::Wanted { job, after, most });
        }
        let (first, most) = (self.config.files_again_first, self.config.files_again_most);
        self.fetching.come_round(now, first, most);
    }

    /// Whether another file may be begun, if somebody has one. Those that nobody is being asked for
    /// make way for it.
    fn may_begin_file(&self, now: Millis) -> bool {
        let fetching = &self.fetching;
        let has_slot =
            fetching.files.len() < self.config.files_at_once || fetching.idle_file().is_some();
        let has_room = fetching.parts_in_memory() < self.config.file_parts_at_once
            || fetching.files.iter().any(|fetch| fetch.has_spare_part(now));
        has_slot && has_room && fetching.has_free_giver(self.config.file_requests_per_peer)
    }

    /// Begins the next file that somebody is free to be asked for.
    fn begin_file(&mut self, now: Millis) -> bool {
        if !self.may_begin_file(now) {
            return false;
        }
        while let Some(file) = self.fetching.next_file() {
            let is_begun = !file.parts.is_empty();
            if let Some(limit) = self.taking.begins_no_files().filter(|_| !is_begun) {
                self.fetching.unmet();
                self.count(Count::Limited(limit));
                continue;
            }
            let (more, most) = (file.lacks_room_for(), self.config.file_bytes);
            if self.fetching.is_over(more, most, is_begun) {
                self.fetching.has_no_room();
                self.count(Count::File("over_quota"));
                continue;
            }
            let Some(fetch) = Fetch::new(&file) else {
                continue;
            };
            let most = self.config.file_requests_per_peer;
            let is_free = self.fetching.whom_to_ask(&fetch, most, true).is_some();
            if !is_free && self.fetching.may_come(&fetch.place()) {
                self.fetching.leave_file();
                continue;
            }
            if self.fetching.files.len() >= self.config.files_at_once
                && let Some(idle) = self.fetching.idle_file()
            {
                self.fetching.leave_file();
                self.forget_file(idle, now);
            }
            self.fetching.files.push(fetch);
            return true;
        }
        false
    }

    /// Does what can be done now for a file: for parts that there is room for and, if it
    /// `may_begin` others, for the rest.
    fn fetch_on(&mut self, at: usize, may_begin: bool, now: Millis) {
        loop {
            let Some(fetch) = self.fetching.files.get(at) else {
                return;
            };
            let step = fetch.next_step(self.config.parts_per_file);
            let file = fetch.named;
            let most = self.config.file_requests_per_peer;
            let finds_room = matches!(step, Some(Step::TakeRoom(..)));
            let whom = self.fetching.whom_to_ask(fetch, most, finds_room);
            let begins = match step {
                Some(Step::Ask(ref asked)) => *asked == Asked::List || whom.is_none(),
                Some(Step::TakeRoom(..)) | None => true,
                Some(Step::ReadList | Step::Keep(_) | Step::Complete) => false,
            };
            if begins && !may_begin {
                return;
            }
            match (step, whom) {
                (Some(Step::TakeRoom(..)), Some(_))
                    if self.fetching.parts_in_memory() >= self.config.file_parts_at_once =>
                {
                    let mut files = self.fetching.files.iter_mut();
                    let Some(job) = files.find_map(|fetch| fetch.leave_spare_part(now)) else {
                        return;
                    };
                    self.do_with_file(FileEffect::LeaveRoom { job });
                }
                (None, _) | (Some(Step::Ask(..) | Step::TakeRoom(..)), None) => {
                    if let Some(peer) = self.fetching.whom_to_try(at) {
                        self.ask_for_file(at, peer, Asked::List, now);
                    }
                    while let Some((peer, owed)) = self.fetching.whom_to_ask_too(at, now) {
                        self.ask_for_file(at, peer, owed, now);
                    }
                    return;
                }
                (Some(Step::Ask(asked)), Some(peer)) => {
                    self.ask_for_file(at, peer, asked, now);
                }
                (Some(Step::TakeRoom(part, bytes)), Some(peer)) => {
                    let job = self.next_job();
                    self.fetching.waits(peer);
                    self.do_with_file(FileEffect::FindRoom { job, bytes });
                    self.with_file(at, |fetch| fetch.waits_for_room(part, job, peer));
                }
                (Some(Step::ReadList), _) => {
                    let job = self.next_job();
                    self.do_with_file(FileEffect::ReadList { job, file });
                    self.with_file(at, |fetch| fetch.reads_list(job));
                }
                (Some(Step::Keep(part)), _) => {
                    let whole = self.with_file(at, |fetch| fetch.take_part(part)).flatten();
                    let Some(whole) = whole else {
                        return;
                    };
                    self.do_with_file(FileEffect::KeepPart {
                        job: whole.room,
                        file,
                        list: whole.list,
                        part,
                        pieces: whole.pieces,
                    });
                }
                (Some(Step::Complete), _) => {
                    let list = self.with_file(at, Fetch::completes).flatten();
                    let Some(list) = list else {
                        return;
                    };
                    self.do_with_file(FileEffect::Complete { file, list });
                }
            }
        }
    }

    fn with_file<T>(&mut self, at: usize, what: impl FnOnce(&mut Fetch) -> T) -> Option<T> {
        self.fetching.files.get_mut(at).map(what)
    }

    fn ask_for_file(&mut self, at: usize, peer: PeerId, asked: Asked, now: Millis) {
        let id = self.next_request();
        let Some(fetch) = self.fetching.files.get_mut(at) else {
            return;
        };
        let file = fetch.named;
        let want = WantFile {
            id,
            file: file.id,
            asked: asked.clone(),
        };
        let transfer = FileFetch::new(want, file.size);
        fetch.asked(peer, asked.clone(), transfer, id, now);
        self.fetching.record_request(peer, id, now);
        self.send(peer, |out| write_want_file(out, id, &file.id, &asked));
    }

    /// Whether nobody here can bring a file on, now or once they are less busy.
    fn is_stuck(&self, at: usize) -> bool {
        let fetch = self.fetching.files.get(at);
        fetch.is_some_and(|fetch| !fetch.is_busy() && !self.fetching.may_come(&fetch.place()))
    }

    fn forget_file(&mut self, at: usize, now: Millis) {
        let fetch = self.fetching.leave(at);
        for job in fetch.rooms() {
            self.do_with_file(FileEffect::LeaveRoom { job });
        }
        for (peer, id) in fetch.requests() {
            self.fetching.answered(peer, id, now);
        }
        for peer in fetch.peers_waiting() {
            self.fetching.waited(peer);
        }
        self.fetching.is_changed = true;
    }

    /// A peer is gone, or may hear nothing more of the space.
    pub(crate) fn stop_files_with(&mut self, peer: PeerId) {
        self.stop_serving(peer);
        self.fetching.giver_left(peer);
    }

    /// Bytes of a file came. What nobody asked for is dropped.
    pub(crate) fn file_came(&mut self, peer: PeerId, message: FileBytes, now: Millis) {
        let id = message.id;
        self.fetching.heard(peer, now);
        let files = &self.fetching.files;
        let Some(at) = files.iter().position(|fetch| fetch.is_asked(peer, id)) else {
            return;
        };
        let was_somewhere = self.with_file(at, |fetch| fetch.is_somewhere()) == Some(true);
        match self.with_file(at, |fetch| fetch.take(peer, message)) {
            None | Some(Came::Bytes) => {}
            // Only now it is known to take room, which others may have meanwhile.
            Some(Came::Whole)
                if !was_somewhere && self.fetching.is_over(0, self.config.file_bytes, false) =>
            {
                self.fetching.has_no_room();
                self.count(Count::File("over_quota"));
                self.forget_file(at, now);
            }
            Some(Came::Whole) => self.fetching.brought(peer, id, now),
            Some(Came::Garbage) => self.count(Count::File("corrupt")),
        }
    }

    /// A peer said all it has to say to a `want-file`.
    pub(crate) fn file_done(&mut self, peer: PeerId, message: &FileDone, now: Millis) {
        self.fetching.heard(peer, now);
        for fetch in &mut self.fetching.files {
            if let Some(made_progress) = fetch.done(peer, message.id) {
                let file = fetch.place();
                self.fetching.answered(peer, message.id, now);
                if !made_progress {
                    self.fetching.lacks(peer, file);
                }
                return;
            }
        }
    }

    /// What is due: peers given up, and files asked for again.
    pub(crate) fn tick_files(&mut self, now: Millis) {
        let (silence, slowest) = (self.config.silence, self.config.file_chunk_time);
        let rest = self.config.slow_peer_rest;
        let peers = &self.peers;
        let is_held_up = |id: &PeerId| peers.get(id).is_some_and(|peer| !peer.inbox.is_empty());
        let given_up = self
            .fetching
            .give_up(now, silence, slowest, rest, is_held_up);
        for _ in 0..given_up {
            self.count(Count::File("timeout"));
        }
        if self.keeping_files.passed(now) {
            self.fetching.is_changed = true;
        }
        self.fetching.passed(now);
    }

    /// The store said which files are wanted.
    fn files_to_fetch(
        &mut self,
        job: JobId,
        files: Result<FilesToFetch, StoreFailure>,
        room: Option<u64>,
        now: Millis,
    ) {
        let files = self.worked(files, now);
        let most = self.config.files_per_read;
        self.fetching.page_came(job, files, room, most);
    }

    /// The list that is in the bucket beside a file's parts, if it is there.
    fn chunk_list_read(&mut self, job: JobId, list: Option<ChunkList>) {
        for fetch in &mut self.fetching.files {
            if fetch.list_read(job, list.clone()) {
                self.fetching.is_changed = true;
                return;
            }
        }
    }

    /// There is room in memory for a part.
    fn file_room_came(&mut self, job: JobId, now: Millis) {
        let mut files = self.fetching.files.iter_mut();
        match files.find_map(|fetch| fetch.room_came(job, now)) {
            Some(peer) => self.fetching.waited(peer),
            None => self.do_with_file(FileEffect::LeaveRoom { job }),
        }
    }

    /// Others need room, which parts have that nobody brings on, or not fast enough.
    fn leave_spare_parts(&mut self, now: Millis) {
        self.fetching.watched_room();
        // While the bucket takes nothing, room is of no use to others, and nobody is asked for more.
        if !self.keeping_files.is_over() {
            return;
        }
        let files = self.fetching.files.iter_mut();
        let rooms = files.flat_map(|fetch| std::iter::from_fn(move || fetch.leave_spare_part(now)));
        let rooms: Vec<JobId> = rooms.collect();
        for job in rooms {
            self.do_with_file(FileEffect::LeaveRoom { job });
        }
    }

    /// A part is in the bucket, or isn't.
    fn file_part_kept(&mut self, job: JobId, outcome: Result<FileKept, StoreFailure>, now: Millis) {
        let is_kept = matches!(outcome, Ok(FileKept::Yes));
        let mut files = self.fetching.files.iter_mut();
        let Some(at) = files.position(|fetch| fetch.part_kept(job, is_kept)) else {
            return;
        };
        let is_whole = self.with_file(at, |fetch| fetch.has_one_part());
        self.kept_on(at, outcome, is_whole == Some(true), now);
    }

    /// A file is whole in the bucket and counts as kept, or doesn't.
    fn file_completed(
        &mut self,
        file: &NamedFile,
        outcome: Result<FileKept, StoreFailure>,
        now: Millis,
    ) {
        let mut files = self.fetching.files.iter();
        let Some(at) = files.position(|fetch| fetch.named == *file) else {
            return;
        };
        self.with_file(at, Fetch::not_completed);
        self.kept_on(at, outcome, true, now);
    }

    /// Goes on with a file after something of it was put in the bucket, or all of it.
    fn kept_on(
        &mut self,
        at: usize,
        outcome: Result<FileKept, StoreFailure>,
        is_whole: bool,
        now: Millis,
    ) {
        self.fetching.is_changed = true;
        match outcome {
            Ok(FileKept::Yes) => {
                self.keeping_files.worked();
                if is_whole {
                    self.fetching.kept(at);
                    self.count(Count::File("stored"));
                    self.forget_file(at, now);
                }
            }
            // No version names it any more, or another size of it is the file.
            Ok(FileKept::NotWanted) => self.forget_file(at, now),
            Ok(FileKept::Gone) => {
                self.forget_file(at, now);
                self.fetching.look_again();
            }
            Err(StoreFailure::Lost) => self.effects.push(Effect::Abandon),
            Err(StoreFailure::Unavailable | StoreFailure::DoesNotFit) => {
                self.count(Count::File("upload_failed"));
                self.keeping_files.failed(now);
            }
        }
    }

    /// Has the files fetched that versions name which just landed.
    pub(crate) fn files_named(&mut self, landing: &Landing, now: Millis) {
        let batch = &landing.batch;
        if !batch.drop_bodies.is_empty() {
            self.fetching.may_have_room(now);
        }
        if batch.files.is_empty() && batch.released.is_empty() {
            return;
        }
        let mut are_senders_here = batch.released.is_empty();
        for named in &batch.files {
            let senders = landing.stored.iter().filter(|it| it.id() == named.version);
            let mut is_sender_here = false;
            for candidate in senders {
                is_sender_here |= self.fetching.sent_by(candidate.peer, &named.files);
            }
            are_senders_here &= is_sender_here;
        }
        self.fetching.named_anew(are_senders_here);
    }
}
