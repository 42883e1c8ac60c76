//! Schedules the fetching of a space's files (05 §16.6).
//!
//! The pending files of each [`SizeClass`] are started in the order of its [`Listing`], as far as
//! sources, memory and quota allow. Handlers only update the state and mark it as dirty;
//! [`Fetcher::poll`] then starts whatever has become possible.

use std::collections::VecDeque;
use std::sync::Arc;

use limits::Backoff;
use minca_record::files::{ChunkList, FileId, FileRef};
use minca_sync::message::{FileBytes, FileDone, PartSelection, write_want_file};

use super::fetch::{Fetch, Progress, Step};
use super::listing::Listing;
use super::rescan::{Deferred, RescanTimer};
use super::size_class::{PerClass, SizeClass};
use super::sources::Sources;
use crate::config::EngineConfig;
use crate::connection::Connections;
use crate::event::{
    Effect, FileEffect, JobId, Metric, Millis, PeerId, StoreFailure, UploadOutcome,
};
use crate::ingest::{Commit, IngestFilter};
use crate::outbox::Outbox;
use crate::reads::StoreReads;
use rows::{PendingFiles, part_bytes};

/// Maximum files of several chunks that are fetched concurrently.
const MAX_MULTI_CHUNK_FILES: usize = 32;

/// Maximum parts of those files that hold or await upload budget.
const MAX_BUFFERED_PARTS: usize = 8;

/// Maximum files of one chunk that are fetched concurrently. They fill the windows of eight peers.
const MAX_SINGLE_CHUNK_FILES: usize = 256;

/// No file of one chunk is started while this many are on their way to the bucket.
const MAX_SINGLE_CHUNK_UPLOADS: usize = 32;

/// Initial backoff after a failed upload to the bucket.
const UPLOAD_RETRY_INITIAL: Millis = 10_000;

/// Maximum backoff after a failed upload.
const UPLOAD_RETRY_MAX: Millis = 900_000;

/// How many files are remembered whose turn has ended. A reply that waits for a forgotten one times
/// out.
const MAX_SETTLED_FILES: usize = 256;

/// Page size for listing pending files.
const FILES_PER_READ: usize = 64;

/// The active fetches of a space, and their possible sources.
#[derive(Debug)]
pub(crate) struct Fetcher {
    config: Arc<EngineConfig>,
    fetches: Vec<Fetch>,
    sources: Sources,
    listings: PerClass<Listing>,
    /// The files whose turn has ended since the fetcher was last idle, newest first.
    settled: VecDeque<FileId>,
    rescan: RescanTimer,
    upload_backoff: Backoff,
    /// Bytes of stored files and parts, as the store last reported.
    stored_bytes: u64,
    /// The limit on `stored_bytes` that follows from the subscribers' quotas.
    max_bytes: Option<u64>,
    /// When a hedged request is next due.
    hedge_at: Option<Millis>,
    /// The state changed, so further progress may be possible.
    is_dirty: bool,
    /// No chunk is requested or uploaded, because an upload has failed or the policy blocks files.
    is_paused: bool,
    /// `WatchBudget` is in flight.
    is_watching_budget: bool,
}

impl Fetcher {
    pub(crate) fn new(config: Arc<EngineConfig>) -> Fetcher {
        Fetcher {
            fetches: Vec::new(),
            sources: Sources::default(),
            listings: PerClass::default(),
            settled: VecDeque::new(),
            rescan: RescanTimer::new(),
            upload_backoff: Backoff::new(UPLOAD_RETRY_INITIAL, UPLOAD_RETRY_MAX),
            stored_bytes: 0,
            max_bytes: None,
            hedge_at: None,
            is_dirty: false,
            is_paused: false,
            is_watching_budget: false,
            config,
        }
    }

    /// Memory use in bytes, excluding parts, which the upload budget covers.
    pub(crate) fn memory(&self) -> usize {
        let settled = self.settled.capacity() * size_of::<FileId>();
        self.fetches.iter().map(Fetch::memory).sum::<usize>() + settled
    }

    pub(crate) fn is_uploading(&self) -> bool {
        self.fetches.iter().any(Fetch::is_uploading)
    }

    /// Whether the host may soon have `file`: it is being fetched from a peer that may have it, is
    /// being stored, or may be queued behind other files that are.
    pub(crate) fn is_arriving(&self, file: &FileId) -> bool {
        let advances =
            |fetch: &Fetch| fetch.is_busy() || (!self.is_paused && self.sources.may_have(fetch));
        let mut own = self
            .fetches
            .iter()
            .filter(|fetch| fetch.file().id == *file)
            .peekable();
        if own.peek().is_some() {
            return own.any(advances);
        }

        // The queue is in the store, so any file may be in it whose turn has not come.
        let is_listing = SizeClass::ALL
            .iter()
            .any(|class| self.listings[*class].is_reading_any());
        !self.is_paused
            && !self.is_scan_complete()
            && (is_listing || self.fetches.iter().any(Fetch::is_busy))
            && !self.settled.contains(file)
    }

    /// Records that a file's turn has ended, whether or not the file was stored.
    fn settle(&mut self, file: FileId) {
        self.settled.retain(|other| *other != file);
        self.settled.push_front(file);
        self.settled.truncate(MAX_SETTLED_FILES);
    }

    /// Whether a `want-file` to this peer is unanswered.
    pub(crate) fn awaits(&self, peer: PeerId) -> bool {
        self.sources.has_requests(peer)
    }

    /// Whether no file is being fetched, or waits for a source or for quota.
    pub(crate) fn is_finished(&self) -> bool {
        self.fetches.is_empty() && self.is_scan_complete() && !self.rescan.has_deferred()
    }

    fn is_scan_complete(&self) -> bool {
        let mut classes = SizeClass::ALL.into_iter();
        classes.all(|class| self.listings[class].is_complete())
    }

    /// Makes the next [`Fetcher::poll`] look for work.
    pub(crate) fn wake(&mut self) {
        self.is_dirty = true;
    }

    /// Restarts the scans and considers every source again.
    pub(crate) fn rescan(&mut self) {
        for class in SizeClass::ALL {
            self.sources.reconsider_idle(class);
            self.restart_scan(class);
        }
    }

    fn restart_scan(&mut self, class: SizeClass) {
        self.listings[class].restart();
        self.is_dirty = true;
    }

    /// Adds a peer with read access, unless it is a source already.
    pub(crate) fn add_source(&mut self, peer: PeerId, now: Millis) {
        if self.sources.add(peer) {
            self.rescan.on_new_peer(now);
            self.is_dirty = true;
        }
    }

    /// Removes a peer that disconnected or lost read access.
    pub(crate) fn remove_source(&mut self, peer: PeerId) {
        if self.sources.remove(peer) {
            // Its files may now be requested from other peers.
            if !self.is_scan_complete() {
                self.rescan();
            }
            self.cancel_requests(peer);
        }
    }

    fn cancel_requests(&mut self, peer: PeerId) {
        self.fetches
            .iter_mut()
            .for_each(|fetch| fetch.cancel_requests(peer));
        self.is_dirty = true;
    }

    /// Schedules the files named by the versions that were just committed.
    pub(crate) fn on_commit(&mut self, commit: &Commit, now: Millis) {
        let batch = commit.batch();
        if !batch.drop_bodies.is_empty() {
            self.rescan.on_quota_freed(now);
        }

        if batch.files.is_empty() && batch.released.is_empty() {
            return;
        }

        let mut are_senders_connected = batch.released.is_empty();
        for entry in &batch.files {
            let mut is_connected = false;
            for candidate in commit
                .stored()
                .iter()
                .filter(|stored| stored.id() == entry.version)
            {
                is_connected |= self
                    .sources
                    .record_sender(candidate.sender.peer, &entry.files);
            }
            are_senders_connected &= is_connected;
        }

        self.rescan.on_new_files();
        // If the senders are connected, other peers are asked only when a sender lacks its file.
        if !are_senders_connected {
            return self.rescan();
        }
        for file in batch.files.iter().flat_map(|entry| &entry.files) {
            self.restart_scan(SizeClass::of(file.size));
        }
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        let timers = [
            self.sources.next_wake(),
            self.rescan.next_wake(),
            self.hedge_at,
        ];
        let timers = timers.into_iter().filter(|_| !self.sources.is_empty());
        timers
            .chain([self.upload_backoff.retry_at()])
            .flatten()
            .min()
    }

    /// Times out slow sources and starts due rescans. `has_input` is whether a peer's inbox has
    /// messages.
    pub(crate) fn tick(
        &mut self,
        has_input: impl Fn(PeerId) -> bool,
        now: Millis,
        out: &mut Outbox,
    ) {
        for peer in self.sources.expire(has_input, now) {
            out.record(Metric::File("timeout"));
            self.cancel_requests(peer);
            self.rescan();
        }
        self.is_dirty |= self.upload_backoff.expire(now);
        self.is_dirty |= self.hedge_at.take_if(|at| *at <= now).is_some();
        if self.rescan.take_rescan(now) {
            self.sources.start_round();
            self.rescan();
        }
        let has_new_peers = self.rescan.take_new_peers(now);
        if self.sources.end_cooldowns(now) || has_new_peers {
            self.rescan();
        }
    }

    /// Requests missing chunks and uploads complete parts, if anything changed.
    pub(crate) fn poll(
        &mut self,
        filter: &IngestFilter,
        reads: &StoreReads,
        peers: &mut impl Connections,
        now: Millis,
        out: &mut Outbox,
    ) {
        if !self.is_dirty {
            return;
        }
        if !self.upload_backoff.is_ready() {
            return self.pause(now, out);
        }
        self.is_dirty = false;
        self.hedge_at = None;
        if let Some(limit) = filter.file_block() {
            let had_pages = SizeClass::ALL.map(|class| self.listings[class].abandon());
            if had_pages.contains(&true) {
                out.record_limit(limit);
            }
            return self.pause(now, out);
        }
        self.is_paused = false;

        // Parts that are already started go first.
        for index in 0..self.fetches.len() {
            self.advance(index, false, peers, now, out);
        }
        let mut index = 0;
        while index < self.fetches.len() || self.start_file(now, out) {
            // Starting a file may have removed an idle fetch.
            index = index.min(self.fetches.len() - 1);
            self.advance(index, true, peers, now, out);
            if !self.remove_if_idle(index, out) {
                index += 1;
            }
        }

        self.watch_budget(now, out);
        for class in SizeClass::ALL {
            if self.can_start_file(class, now) && reads.is_ready() {
                self.read_page(class, out);
            }
        }
        self.rescan.schedule(now);
        if self.fetches.is_empty() && self.is_scan_complete() {
            self.settled = VecDeque::new();
        }
    }

    /// Gives up budget while nothing can be uploaded, because the cause may concern only this
    /// space. Idle fetches of one chunk are removed at once. A larger part takes longer to fetch
    /// again, so it is kept until another space waits for its budget.
    fn pause(&mut self, now: Millis, out: &mut Outbox) {
        self.is_paused = true;

        let is_idle = |fetch: &Fetch| fetch.class() == SizeClass::SingleChunk && !fetch.is_busy();
        while let Some(index) = self.fetches.iter().position(is_idle) {
            self.remove(index, out);
            self.listings[SizeClass::SingleChunk].restart();
        }

        self.watch_budget(now, out);
    }

    /// Asks to be told when other spaces wait for the budget, if a part could give up its own.
    fn watch_budget(&mut self, now: Millis, out: &mut Outbox) {
        if !self.is_watching_budget && self.spare_part(now).is_some() {
            self.is_watching_budget = true;
            out.push_file(FileEffect::WatchBudget);
        }
    }

    /// Removes a fetch that has nothing in flight and nothing worth keeping. Returns whether it
    /// did.
    fn remove_if_idle(&mut self, index: usize, out: &mut Outbox) -> bool {
        let fetch = &self.fetches[index];
        if fetch.is_busy() {
            return false;
        }

        if self.sources.may_have(fetch) {
            if fetch.class() == SizeClass::MultiChunk {
                return false;
            }
            // Its budget would be held at the pace of a busy peer.
            self.listings[SizeClass::SingleChunk].mark_skipped();
        } else {
            self.rescan.defer(Deferred::Unavailable);
            // Keep a partial part for the next source, until its budget is needed elsewhere.
            if fetch.has_chunks() {
                return false;
            }
            out.record(Metric::File("no_source"));
            self.settle(fetch.file().id);
        }
        self.remove(index, out);
        true
    }

    fn read_page(&mut self, class: SizeClass, out: &mut Outbox) {
        if self.listings[class].needs_repeat() {
            self.sources.next_scan(class);
            self.restart_scan(class);
        }
        if let Some((job, after)) = self.listings[class].start_read(|| out.next_job()) {
            let max = FILES_PER_READ;
            out.push_file(FileEffect::ListPending { job, after, max });
        }
    }

    /// The fetches of one class, with their indices.
    fn fetches_of(&self, class: SizeClass) -> impl Iterator<Item = (usize, &Fetch)> {
        let fetches = self.fetches.iter().enumerate();
        fetches.filter(move |(_, fetch)| fetch.class() == class)
    }

    /// Whether another file of this class may be started. Idle fetches make way for it.
    fn can_start_file(&self, class: SizeClass, now: Millis) -> bool {
        self.sources.has_free(class)
            && (!self.has_max_files(class) || self.idle_fetch(class).is_some())
            && (!self.is_buffer_full(class) || self.can_evict_part(class, now))
    }

    fn has_max_files(&self, class: SizeClass) -> bool {
        let max = match class {
            SizeClass::SingleChunk => MAX_SINGLE_CHUNK_FILES,
            SizeClass::MultiChunk => MAX_MULTI_CHUNK_FILES,
        };
        self.fetches_of(class).count() >= max
    }

    /// The index of a fetch with nothing in flight, preferably one without buffered chunks.
    fn idle_fetch(&self, class: SizeClass) -> Option<usize> {
        let idle = self.fetches_of(class).filter(|(_, fetch)| !fetch.is_busy());
        idle.min_by_key(|(_, fetch)| fetch.has_chunks())
            .map(|(index, _)| index)
    }

    /// Whether the space may reserve no more upload budget of this class.
    fn is_buffer_full(&self, class: SizeClass) -> bool {
        let fetches = self.fetches_of(class).map(|(_, fetch)| fetch);
        match class {
            // A slow peer's files do not count, so that they delay no other peer's.
            SizeClass::SingleChunk => {
                fetches.filter(|fetch| fetch.is_uploading()).count() >= MAX_SINGLE_CHUNK_UPLOADS
            }
            SizeClass::MultiChunk => {
                fetches.map(Fetch::buffered_parts).sum::<usize>() >= MAX_BUFFERED_PARTS
            }
        }
    }

    fn can_evict_part(&self, class: SizeClass, now: Millis) -> bool {
        class == SizeClass::MultiChunk && self.spare_part(now).is_some()
    }

    /// A part that could give up its budget: the index of its fetch, and its own. A file of one
    /// chunk has none, because it holds budget only while it is being transferred.
    fn spare_part(&self, now: Millis) -> Option<(usize, u32)> {
        let mut fetches = self.fetches_of(SizeClass::MultiChunk);
        fetches.find_map(|(index, fetch)| {
            let part = if self.is_paused {
                fetch.filling_part()?
            } else {
                fetch.spare_part(self.sources.can_continue(fetch), now)?
            };
            Some((index, part))
        })
    }

    /// Appends a fetch for the next listed file that can start, and returns whether there was one.
    fn start_file(&mut self, now: Millis, out: &mut Outbox) -> bool {
        let mut classes = SizeClass::ALL.into_iter();
        classes.any(|class| self.can_start_file(class, now) && self.start_listed(class, out))
    }

    fn start_listed(&mut self, class: SizeClass, out: &mut Outbox) -> bool {
        while let Some(file) = self.listings[class].pop() {
            if self
                .fetches
                .iter()
                .any(|fetch| fetch.file() == file.file_ref)
            {
                continue;
            }
            let is_started = !file.stored_parts.is_empty();
            if self.exceeds_quota(file.remaining_bytes(), is_started) {
                self.defer_over_quota(file.file_ref.id, out);
                continue;
            }
            let Some(fetch) = Fetch::new(&file) else {
                continue;
            };
            if self.sources.select(&fetch, true).is_none() && self.sources.may_have(&fetch) {
                self.listings[class].mark_skipped();
                continue;
            }

            if self.has_max_files(class)
                && let Some(idle) = self.idle_fetch(class)
            {
                self.listings[class].mark_skipped();
                self.remove(idle, out);
            }
            self.fetches.push(fetch);
            return true;
        }
        false
    }

    /// Whether `additional` bytes would exceed the space's or the subscribers' quota.
    ///
    /// Only fetches that have made progress count, so an unavailable file blocks no other. If
    /// `is_started`, the file already passed the subscribers' quota check and is exempt from it.
    fn exceeds_quota(&self, additional: u64, is_started: bool) -> bool {
        let active = self.fetches.iter().filter(|fetch| fetch.has_progress());
        let pending = active.map(Fetch::remaining_bytes).chain([additional]);
        let bytes = pending.fold(self.stored_bytes, u64::saturating_add);
        let quotas = [
            self.config.file_quota,
            self.max_bytes.filter(|_| !is_started),
        ];
        quotas.into_iter().flatten().any(|quota| bytes > quota)
    }

    fn defer_over_quota(&mut self, file: FileId, out: &mut Outbox) {
        self.settle(file);
        self.rescan.defer(Deferred::OverQuota);
        out.record(Metric::File("over_quota"));
    }

    /// Advances one fetch. Unless `may_start`, only parts that already hold budget are advanced.
    fn advance(
        &mut self,
        index: usize,
        may_start: bool,
        peers: &mut impl Connections,
        now: Millis,
        out: &mut Outbox,
    ) {
        loop {
            let fetch = &mut self.fetches[index];
            let file = fetch.file();
            let class = fetch.class();
            let step = fetch.next_step(self.config.parts_per_file);
            let source = match step {
                Some(Step::Request(_)) => self.sources.select(fetch, false),
                Some(Step::Reserve(_)) if may_start => self.sources.select(fetch, true),
                _ => None,
            };

            match (step, source) {
                (Some(Step::ReadList), _) => {
                    let job = out.next_job();
                    fetch.start_list_read(job);
                    out.push_file(FileEffect::ReadChunkList { job, file });
                }
                (Some(Step::Upload(part)), _) => match fetch.start_upload(part) {
                    Some(upload) => out.push_file(upload),
                    None => return,
                },
                (Some(Step::Complete), _) => match fetch.start_completion() {
                    Some(list) => out.push_file(FileEffect::CompleteUpload { file, list }),
                    None => return,
                },
                (Some(Step::Request(parts)), Some(peer))
                    if may_start || parts != PartSelection::List =>
                {
                    self.request(index, peer, parts, peers, now, out);
                }
                _ if !may_start => return,
                (Some(Step::Reserve(part)), Some(peer)) => {
                    if !self.is_buffer_full(class) {
                        self.reserve(index, part, peer, out);
                    } else if class == SizeClass::SingleChunk || !self.evict_spare_part(now, out) {
                        return;
                    }
                }
                _ => return self.use_idle_sources(index, peers, now, out),
            }
        }
    }

    /// Asks for the budget of a part, and keeps room for the part in the peer's window.
    fn reserve(&mut self, index: usize, part: u32, peer: PeerId, out: &mut Outbox) {
        let job = out.next_job();
        let fetch = &mut self.fetches[index];
        let class = fetch.class();
        let bytes = part_bytes(&fetch.file(), part);

        fetch.start_reservation(part, job, peer);
        self.sources.reserve_room(peer, class, bytes);
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        out.push_file(FileEffect::ReserveBudget { job, class, bytes });
    }

    /// Probes for a further source, and hedges overdue chunks so that a slow peer cannot stall a
    /// part.
    fn use_idle_sources(
        &mut self,
        index: usize,
        peers: &mut impl Connections,
        now: Millis,
        out: &mut Outbox,
    ) {
        if self.fetches[index].can_probe()
            && let Some(peer) = self.sources.select_probe(&self.fetches[index])
        {
            self.request(index, peer, PartSelection::List, peers, now, out);
        }
        while let Some((due, chunks)) = self.fetches[index].next_hedge()
            && let Some(peer) = self.sources.select_hedge(&self.fetches[index])
        {
            if due > now {
                self.hedge_at = Some(self.hedge_at.map_or(due, |at| at.min(due)));
                return;
            }
            self.request(index, peer, chunks, peers, now, out);
        }
    }

    fn request(
        &mut self,
        index: usize,
        peer: PeerId,
        parts: PartSelection,
        peers: &mut impl Connections,
        now: Millis,
        out: &mut Outbox,
    ) {
        let id = out.next_request();
        let fetch = &mut self.fetches[index];
        let write = |buffer: &mut Vec<u8>| write_want_file(buffer, id, &fetch.file().id, &parts);
        let connection = peers.connection(peer);
        let backlog = connection.map_or(0, |connection| connection.send_urgent(write, out));

        let bytes = fetch.request_bytes();
        self.sources
            .record_request(peer, id, fetch.class(), bytes, now);
        fetch.record_request(peer, id, parts, now);
        self.allow_for_message(peer, backlog, now);
    }

    /// Releases the budget of one idle or slow part, and returns whether there was one.
    fn evict_spare_part(&mut self, now: Millis, out: &mut Outbox) -> bool {
        let spare = self.spare_part(now);
        let job = spare.and_then(|(index, part)| self.fetches[index].evict_part(part));
        if let Some(job) = job {
            out.push_file(FileEffect::ReleaseBudget { job });
        }
        job.is_some()
    }

    /// Drops a fetch. Its uploaded parts count as usage until the store next reports it. Its
    /// requests stay in their peers' windows, because the peers still answer them.
    fn remove(&mut self, index: usize, out: &mut Outbox) {
        let fetch = self.fetches.swap_remove(index);
        self.stored_bytes = self.stored_bytes.saturating_add(fetch.uncounted_bytes());
        for job in fetch.reservations() {
            out.push_file(FileEffect::ReleaseBudget { job });
        }
        for (part, peer) in fetch.reserving_parts() {
            let bytes = part_bytes(&fetch.file(), part);
            self.sources.release_room(peer, fetch.class(), bytes);
        }
        self.is_dirty = true;
    }

    /// Handles a `file` message. Unsolicited data is dropped.
    pub(crate) fn on_bytes(
        &mut self,
        peer: PeerId,
        message: FileBytes,
        now: Millis,
        out: &mut Outbox,
    ) {
        let id = message.id;
        if let Some(requests) = self.sources.requests(peer) {
            requests.on_bytes(id, message.bytes.len() as u64, now);
        }

        let Some(index) = self
            .fetches
            .iter()
            .position(|fetch| fetch.has_request(peer, id))
        else {
            return;
        };
        let had_progress = self.fetches[index].has_progress();
        match self.fetches[index].receive(peer, message, out) {
            Progress::Partial => {}
            // A file counts against the quota only once a source is known, so check again.
            Progress::Verified if !had_progress && self.exceeds_quota(0, false) => {
                self.defer_over_quota(self.fetches[index].file().id, out);
                self.remove(index, out);
            }
            Progress::Verified => {
                if let Some(requests) = self.sources.requests(peer) {
                    requests.on_verified(id, now);
                }
                self.is_dirty = true;
            }
            Progress::Corrupt => out.record(Metric::File("corrupt")),
        }
    }

    /// Handles the end of a reply to `want-file`.
    pub(crate) fn on_done(&mut self, peer: PeerId, message: &FileDone, now: Millis) {
        self.is_dirty |= self.sources.finish_request(peer, message.id, now);
        for fetch in &mut self.fetches {
            if fetch.finish_request(peer, message.id) == Some(false) {
                self.sources.mark_missing(peer, fetch.key());
            }
        }
    }

    /// Gives a peer more time, because a message of up to `bytes` bytes may be blocking its link.
    pub(crate) fn allow_for_message(&mut self, peer: PeerId, bytes: usize, now: Millis) {
        if let Some(requests) = self.sources.requests(peer) {
            requests.allow_for_message(bytes as u64, now);
        }
    }

    /// Applies the result of [`FileEffect::ListPending`]; `page` is `None` if it failed.
    pub(crate) fn on_page(&mut self, job: JobId, page: Option<PendingFiles>, quota: Option<u64>) {
        let mut classes = SizeClass::ALL.into_iter();
        let Some(class) = classes.find(|class| self.listings[*class].is_reading(job)) else {
            return;
        };
        self.is_dirty = true;
        if let Some(stored_bytes) = self.listings[class].finish_read(page, FILES_PER_READ, class) {
            self.stored_bytes = stored_bytes;
            self.max_bytes = quota.map(|remaining| stored_bytes.saturating_add(remaining));
            self.fetches.iter_mut().for_each(Fetch::mark_counted);
        }
    }

    pub(crate) fn on_chunk_list(&mut self, job: JobId, list: Option<ChunkList>) {
        let mut fetches = self.fetches.iter_mut();
        self.is_dirty |= fetches.any(|fetch| fetch.finish_list_read(job, list.clone()));
    }

    pub(crate) fn on_budget_reserved(&mut self, job: JobId, now: Millis, out: &mut Outbox) {
        for fetch in &mut self.fetches {
            if let Some((part, peer)) = fetch.finish_reservation(job, now) {
                let bytes = part_bytes(&fetch.file(), part);
                self.sources.release_room(peer, fetch.class(), bytes);
                self.is_dirty = true;
                return;
            }
        }
        out.push_file(FileEffect::ReleaseBudget { job });
    }

    /// Applies the result of [`FileEffect::BufferChunk`]. A part that has lost a chunk starts again.
    pub(crate) fn on_chunk_buffered(&mut self, job: JobId, is_kept: bool, out: &mut Outbox) {
        for fetch in &mut self.fetches {
            if let Some(part) = fetch.finish_buffering(job) {
                if !is_kept && let Some(job) = fetch.evict_part(part) {
                    out.push_file(FileEffect::ReleaseBudget { job });
                }
                self.is_dirty = true;
                return;
            }
        }
    }

    /// Releases the budget of idle or slow parts, because other spaces are waiting for it.
    pub(crate) fn on_budget_contended(&mut self, now: Millis, out: &mut Outbox) {
        self.is_watching_budget = false;
        self.is_dirty = true;
        while self.evict_spare_part(now, out) {}
    }

    pub(crate) fn on_part_uploaded(
        &mut self,
        job: JobId,
        outcome: Result<UploadOutcome, StoreFailure>,
        now: Millis,
        out: &mut Outbox,
    ) {
        let is_stored = outcome == Ok(UploadOutcome::Stored);
        let mut fetches = self.fetches.iter_mut();
        if let Some(index) = fetches.position(|fetch| fetch.finish_upload(job, is_stored)) {
            let is_last = self.fetches[index].is_single_part();
            self.apply_outcome(index, outcome, is_last, now, out);
        }
    }

    pub(crate) fn on_upload_completed(
        &mut self,
        file: FileRef,
        outcome: Result<UploadOutcome, StoreFailure>,
        now: Millis,
        out: &mut Outbox,
    ) {
        if let Some(index) = self.fetches.iter().position(|fetch| fetch.file() == file) {
            self.fetches[index].end_completion();
            self.apply_outcome(index, outcome, true, now, out);
        }
    }

    /// Applies the outcome of an upload. `is_last` is whether it completes the file.
    fn apply_outcome(
        &mut self,
        index: usize,
        outcome: Result<UploadOutcome, StoreFailure>,
        is_last: bool,
        now: Millis,
        out: &mut Outbox,
    ) {
        self.is_dirty = true;
        match outcome {
            Ok(UploadOutcome::Stored) => {
                self.upload_backoff.reset();
                if is_last {
                    let fetch = &self.fetches[index];
                    self.listings[fetch.class()].mark_stored(fetch.file());
                    out.push(Effect::FileStored(fetch.file().id));
                    self.settle(fetch.file().id);
                    out.record(Metric::File("stored"));
                    self.remove(index, out);
                }
            }
            // No version names the file any more, or its real size is different.
            Ok(UploadOutcome::NotWanted) => self.remove(index, out),
            Ok(UploadOutcome::Expired) => {
                self.remove(index, out);
                self.rescan();
            }
            Err(StoreFailure::NotOwner) => out.push(Effect::Abandon),
            Err(StoreFailure::Unavailable | StoreFailure::Conflict | StoreFailure::Full) => {
                out.record(Metric::File("upload_failed"));
                self.upload_backoff.record_failure(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use minca_record::files::FileId;
    use minca_sync::message::Message;

    use super::*;
    use crate::fixtures::{Bench, PEER, effects};
    use rows::{IngestPolicy, PendingFile};

    fn poll(fetcher: &mut Fetcher, bench: &mut Bench) {
        let filter = IngestFilter::new(IngestPolicy::default());
        fetcher.poll(
            &filter,
            &bench.reads,
            &mut bench.connection,
            0,
            &mut bench.out,
        );
    }

    #[test]
    fn budget_is_reserved_before_a_request_and_released_when_the_source_leaves() {
        let mut bench = Bench::new(&EngineConfig::default());
        let mut fetcher = Fetcher::new(Arc::default());
        fetcher.add_source(PEER, 0);
        fetcher.rescan();
        poll(&mut fetcher, &mut bench);
        // The first scan is the one for files of one chunk.
        let [Effect::File(FileEffect::ListPending { job, .. }), _] = effects(&mut bench.out)[..]
        else {
            panic!("expected ListPending");
        };

        let id = FileId::from_bytes([1; 32]);
        let files = vec![PendingFile {
            file_ref: FileRef { id, size: 10 },
            wanted_since: 0,
            stored_parts: Vec::new(),
        }];
        fetcher.on_page(
            job,
            Some(PendingFiles {
                files,
                stored_bytes: 0,
            }),
            None,
        );
        poll(&mut fetcher, &mut bench);
        let [Effect::File(FileEffect::ReserveBudget { job, bytes: 10, .. })] =
            effects(&mut bench.out)[..]
        else {
            panic!("expected only ReserveBudget");
        };

        fetcher.on_budget_reserved(job, 0, &mut bench.out);
        poll(&mut fetcher, &mut bench);
        assert_matches!(&bench.sent()[..], [Message::WantFile(want)] if want.file == id);

        fetcher.remove_source(PEER);
        poll(&mut fetcher, &mut bench);
        let last = effects(&mut bench.out).pop();
        assert_matches!(last, Some(Effect::File(FileEffect::ReleaseBudget { job: released })) if released == job);
    }
}
