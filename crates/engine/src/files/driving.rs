//! Drives file fetches: turns the fetcher's state into requests and effects.

use minca_record::files::{ChunkList, FileRef};
use minca_sync::files::FileFetch;
use minca_sync::message::{FileBytes, FileDone, PartSelection, WantFile, write_want_file};

use super::event::{FileEffect, FileEvent, UploadOutcome};
use super::fetch::{Fetch, Progress, Step};
use crate::Engine;
use crate::event::{Effect, JobId, Metric, Millis, PeerId, StoreFailure};
use crate::pipeline::InFlightCommit;
use crate::rows::PendingFiles;

impl Engine {
    /// Dispatches the result of a file operation.
    pub(crate) fn file_event(&mut self, event: FileEvent, now: Millis) {
        match event {
            FileEvent::PendingListed {
                job,
                files,
                remaining_quota,
            } => self.on_pending_files(job, files, remaining_quota, now),
            FileEvent::WithheldRead { job, versions } => self.on_withheld_read(job, versions, now),
            FileEvent::ChunkListRead { job, list } => self.on_chunk_list(job, list),
            FileEvent::BudgetReserved { job } => self.on_budget_reserved(job, now),
            FileEvent::BudgetContended => self.release_spare_parts(now),
            FileEvent::PartUploaded { job, outcome } => self.on_part_uploaded(job, outcome, now),
            FileEvent::UploadCompleted { file, outcome } => {
                self.on_upload_completed(&file, outcome, now)
            }
            FileEvent::Read { peer, job, read } => self.file_read(peer, job, read),
        }
    }

    pub(super) fn emit_file_effect(&mut self, effect: FileEffect) {
        self.effects.push(Effect::File(effect));
    }

    /// Requests missing chunks and uploads complete parts, if anything changed.
    pub(crate) fn fetch_files(&mut self, now: Millis) {
        // A restore finds most files in the bucket.
        if self.is_restoring || !self.fetcher.is_dirty || !self.upload_backoff.is_ready() {
            return;
        }
        self.fetcher.is_dirty = false;
        self.fetcher.hedge_at = None;
        if let Some(limit) = self.filter.file_block() {
            if self.fetcher.abandon_scan() {
                self.record(Metric::Limited(limit));
            }
            return;
        }
        // Parts that are already started go first.
        for index in 0..self.fetcher.files.len() {
            self.advance_fetch(index, false, now);
        }
        let mut index = 0;
        loop {
            if index == self.fetcher.files.len() {
                if !self.start_file(now) {
                    break;
                }
                index = self.fetcher.files.len() - 1;
            }
            self.advance_fetch(index, true, now);
            if !self.is_stuck(index) {
                index += 1;
                continue;
            }
            self.fetcher.defer();
            // Keep a partial part for the next source, until its budget is needed elsewhere.
            if self.with_file(index, |fetch| fetch.has_chunks()) == Some(true) {
                index += 1;
                continue;
            }
            self.record(Metric::File("no_source"));
            self.remove_fetch(index, now);
        }
        if self.fetcher.start_budget_watch(now) {
            self.emit_file_effect(FileEffect::WatchBudget);
        }
        if self.can_start_file(now)
            && self.read_backoff.is_ready()
            && let Some(after) = self.fetcher.next_page()
        {
            let job = self.next_job();
            self.fetcher.start_page_read(job);
            let max = self.config.files_per_read;
            self.emit_file_effect(FileEffect::ListPending { job, after, max });
        }
        let (initial, max) = (self.config.file_rescan_initial, self.config.file_rescan_max);
        self.fetcher.schedule_rescan(now, initial, max);
    }

    /// Whether another file may be started. Idle fetches make way for it.
    fn can_start_file(&self, now: Millis) -> bool {
        let fetching = &self.fetcher;
        let has_slot = fetching.files.len() < self.config.max_concurrent_files
            || fetching.idle_fetch().is_some();
        let has_room = fetching.buffered_parts() < self.config.max_buffered_parts
            || fetching.files.iter().any(|fetch| fetch.has_spare_part(now));
        has_slot && has_room && fetching.has_free_source(self.config.file_requests_per_peer)
    }

    /// Starts the next file for which a source is available.
    fn start_file(&mut self, now: Millis) -> bool {
        if !self.can_start_file(now) {
            return false;
        }
        while let Some(file) = self.fetcher.next_file() {
            let is_started = !file.stored_parts.is_empty();
            if let Some(limit) = self.filter.new_file_block().filter(|_| !is_started) {
                self.fetcher.defer();
                self.record(Metric::Limited(limit));
                continue;
            }
            let (more, max) = (file.remaining_bytes(), self.config.file_quota);
            if self.fetcher.exceeds_quota(more, max, is_started) {
                self.fetcher.defer_over_quota();
                self.record(Metric::File("over_quota"));
                continue;
            }
            let Some(fetch) = Fetch::new(&file) else {
                continue;
            };
            let max = self.config.file_requests_per_peer;
            let is_free = self.fetcher.select_source(&fetch, max, true).is_some();
            if !is_free && self.fetcher.has_possible_source(&fetch.key()) {
                self.fetcher.skip_file();
                continue;
            }
            if self.fetcher.files.len() >= self.config.max_concurrent_files
                && let Some(idle) = self.fetcher.idle_fetch()
            {
                self.fetcher.skip_file();
                self.remove_fetch(idle, now);
            }
            self.fetcher.files.push(fetch);
            return true;
        }
        false
    }

    /// Advances one fetch. Unless `may_start`, only parts that already hold budget are advanced.
    fn advance_fetch(&mut self, index: usize, may_start: bool, now: Millis) {
        loop {
            let Some(fetch) = self.fetcher.files.get(index) else {
                return;
            };
            let step = fetch.next_step(self.config.parts_per_file);
            let file = fetch.named;
            let max = self.config.file_requests_per_peer;
            let needs_budget = matches!(step, Some(Step::Reserve(..)));
            let source = self.fetcher.select_source(fetch, max, needs_budget);
            let is_start = match step {
                Some(Step::Request(ref parts)) => *parts == PartSelection::List || source.is_none(),
                Some(Step::Reserve(..)) | None => true,
                Some(Step::ReadList | Step::Upload(_) | Step::Complete) => false,
            };
            if is_start && !may_start {
                return;
            }
            match (step, source) {
                (Some(Step::Reserve(..)), Some(_))
                    if self.fetcher.buffered_parts() >= self.config.max_buffered_parts =>
                {
                    let mut files = self.fetcher.files.iter_mut();
                    let Some(job) = files.find_map(|fetch| fetch.evict_spare_part(now)) else {
                        return;
                    };
                    self.emit_file_effect(FileEffect::ReleaseBudget { job });
                }
                (None, _) | (Some(Step::Request(..) | Step::Reserve(..)), None) => {
                    if let Some(peer) = self.fetcher.select_probe(index) {
                        self.request_file(index, peer, PartSelection::List, now);
                    }
                    while let Some((peer, owed)) = self.fetcher.select_hedge(index, now) {
                        self.request_file(index, peer, owed, now);
                    }
                    return;
                }
                (Some(Step::Request(parts)), Some(peer)) => {
                    self.request_file(index, peer, parts, now);
                }
                (Some(Step::Reserve(part, bytes)), Some(peer)) => {
                    let job = self.next_job();
                    self.fetcher.reserve_slot(peer);
                    self.emit_file_effect(FileEffect::ReserveBudget { job, bytes });
                    self.with_file(index, |fetch| fetch.start_reservation(part, job, peer));
                }
                (Some(Step::ReadList), _) => {
                    let job = self.next_job();
                    self.emit_file_effect(FileEffect::ReadChunkList { job, file });
                    self.with_file(index, |fetch| fetch.start_list_read(job));
                }
                (Some(Step::Upload(part)), _) => {
                    let complete = self
                        .with_file(index, |fetch| fetch.start_upload(part))
                        .flatten();
                    let Some(complete) = complete else {
                        return;
                    };
                    self.emit_file_effect(FileEffect::UploadPart {
                        job: complete.reservation,
                        file,
                        list: complete.list,
                        part,
                        pieces: complete.pieces,
                    });
                }
                (Some(Step::Complete), _) => {
                    let list = self.with_file(index, Fetch::start_completion).flatten();
                    let Some(list) = list else {
                        return;
                    };
                    self.emit_file_effect(FileEffect::CompleteUpload { file, list });
                }
            }
        }
    }

    fn with_file<T>(&mut self, index: usize, update: impl FnOnce(&mut Fetch) -> T) -> Option<T> {
        self.fetcher.files.get_mut(index).map(update)
    }

    fn request_file(&mut self, index: usize, peer: PeerId, parts: PartSelection, now: Millis) {
        let id = self.next_request();
        let Some(fetch) = self.fetcher.files.get_mut(index) else {
            return;
        };
        let file = fetch.named;
        let want = WantFile {
            id,
            file: file.id,
            selection: parts.clone(),
        };
        let transfer = FileFetch::new(want, file.size);
        fetch.record_request(peer, parts.clone(), transfer, id, now);
        self.fetcher.record_request(peer, id, now);
        self.send(peer, |out| write_want_file(out, id, &file.id, &parts));
    }

    /// Whether no connected peer can supply the file, now or once it is less busy.
    fn is_stuck(&self, index: usize) -> bool {
        let fetch = self.fetcher.files.get(index);
        fetch.is_some_and(|fetch| {
            !fetch.is_busy() && !self.fetcher.has_possible_source(&fetch.key())
        })
    }

    fn remove_fetch(&mut self, index: usize, now: Millis) {
        let fetch = self.fetcher.take_fetch(index);
        for job in fetch.reservations() {
            self.emit_file_effect(FileEffect::ReleaseBudget { job });
        }
        for (peer, id) in fetch.requests() {
            self.fetcher.finish_request(peer, id, now);
        }
        for peer in fetch.reserved_peers() {
            self.fetcher.release_slot(peer);
        }
        self.fetcher.is_dirty = true;
    }

    /// Cancels the transfers of a peer that disconnected or lost read access.
    pub(crate) fn stop_files_with(&mut self, peer: PeerId) {
        self.stop_serving(peer);
        self.fetcher.remove_source(peer);
    }

    /// Handles a `file` message. Unsolicited data is dropped.
    pub(crate) fn on_file_bytes(&mut self, peer: PeerId, message: FileBytes, now: Millis) {
        let id = message.id;
        self.fetcher.record_activity(peer, now);
        let files = &self.fetcher.files;
        let Some(index) = files.iter().position(|fetch| fetch.has_request(peer, id)) else {
            return;
        };
        let was_available = self.with_file(index, |fetch| fetch.has_progress()) == Some(true);
        match self.with_file(index, |fetch| fetch.receive(peer, message)) {
            None | Some(Progress::Partial) => {}
            // A file counts against the quota only once a source is known, so check again.
            Some(Progress::Verified)
                if !was_available
                    && self.fetcher.exceeds_quota(0, self.config.file_quota, false) =>
            {
                self.fetcher.defer_over_quota();
                self.record(Metric::File("over_quota"));
                self.remove_fetch(index, now);
            }
            Some(Progress::Verified) => self.fetcher.record_progress(peer, id, now),
            Some(Progress::Corrupt) => self.record(Metric::File("corrupt")),
        }
    }

    /// Handles the end of a reply to `want-file`.
    pub(crate) fn on_file_done(&mut self, peer: PeerId, message: &FileDone, now: Millis) {
        self.fetcher.record_activity(peer, now);
        for fetch in &mut self.fetcher.files {
            if let Some(made_progress) = fetch.finish_request(peer, message.id) {
                let file = fetch.key();
                self.fetcher.finish_request(peer, message.id, now);
                if !made_progress {
                    self.fetcher.mark_missing(peer, file);
                }
                return;
            }
        }
    }

    /// Times out slow sources and starts due rescans.
    pub(crate) fn tick_files(&mut self, now: Millis) {
        let (response_timeout, chunk_timeout) =
            (self.config.response_timeout, self.config.chunk_timeout);
        let cooldown = self.config.slow_peer_cooldown;
        let peers = &self.peers;
        let has_queued_input =
            |id: &PeerId| peers.get(id).is_some_and(|peer| !peer.inbox.is_empty());
        let timeouts = self.fetcher.expire_sources(
            now,
            response_timeout,
            chunk_timeout,
            cooldown,
            has_queued_input,
        );
        for _ in 0..timeouts {
            self.record(Metric::File("timeout"));
        }
        if self.upload_backoff.expire(now) {
            self.fetcher.is_dirty = true;
        }
        self.fetcher.run_timers(now);
    }

    fn on_pending_files(
        &mut self,
        job: JobId,
        files: Result<PendingFiles, StoreFailure>,
        remaining_quota: Option<u64>,
        now: Millis,
    ) {
        let files = self.check_read(files, now);
        let max = self.config.files_per_read;
        self.fetcher
            .finish_page_read(job, files, remaining_quota, max);
    }

    fn on_chunk_list(&mut self, job: JobId, list: Option<ChunkList>) {
        for fetch in &mut self.fetcher.files {
            if fetch.finish_list_read(job, list.clone()) {
                self.fetcher.is_dirty = true;
                return;
            }
        }
    }

    fn on_budget_reserved(&mut self, job: JobId, now: Millis) {
        let mut files = self.fetcher.files.iter_mut();
        match files.find_map(|fetch| fetch.finish_reservation(job, now)) {
            Some(peer) => self.fetcher.release_slot(peer),
            None => self.emit_file_effect(FileEffect::ReleaseBudget { job }),
        }
    }

    /// Releases the budget of idle or slow parts, because other spaces are waiting for it.
    fn release_spare_parts(&mut self, now: Millis) {
        self.fetcher.end_budget_watch();
        // While uploads fail, the budget is of no use to others, and no more chunks are requested.
        if !self.upload_backoff.is_ready() {
            return;
        }
        let files = self.fetcher.files.iter_mut();
        let reservations =
            files.flat_map(|fetch| std::iter::from_fn(move || fetch.evict_spare_part(now)));
        let reservations: Vec<JobId> = reservations.collect();
        for job in reservations {
            self.emit_file_effect(FileEffect::ReleaseBudget { job });
        }
    }

    fn on_part_uploaded(
        &mut self,
        job: JobId,
        outcome: Result<UploadOutcome, StoreFailure>,
        now: Millis,
    ) {
        let is_stored = matches!(outcome, Ok(UploadOutcome::Stored));
        let mut files = self.fetcher.files.iter_mut();
        let Some(index) = files.position(|fetch| fetch.finish_upload(job, is_stored)) else {
            return;
        };
        let is_whole = self.with_file(index, |fetch| fetch.is_single_part());
        self.apply_upload_outcome(index, outcome, is_whole == Some(true), now);
    }

    fn on_upload_completed(
        &mut self,
        file: &FileRef,
        outcome: Result<UploadOutcome, StoreFailure>,
        now: Millis,
    ) {
        let mut files = self.fetcher.files.iter();
        let Some(index) = files.position(|fetch| fetch.named == *file) else {
            return;
        };
        self.with_file(index, Fetch::end_completion);
        self.apply_upload_outcome(index, outcome, true, now);
    }

    /// Applies the outcome of uploading a part or completing a file.
    fn apply_upload_outcome(
        &mut self,
        index: usize,
        outcome: Result<UploadOutcome, StoreFailure>,
        is_whole: bool,
        now: Millis,
    ) {
        self.fetcher.is_dirty = true;
        match outcome {
            Ok(UploadOutcome::Stored) => {
                self.upload_backoff.reset();
                if is_whole {
                    self.fetcher.mark_stored(index);
                    self.record(Metric::File("stored"));
                    self.remove_fetch(index, now);
                }
            }
            // No version names the file any more, or its real size is different.
            Ok(UploadOutcome::NotWanted) => self.remove_fetch(index, now),
            Ok(UploadOutcome::Expired) => {
                self.remove_fetch(index, now);
                self.fetcher.rescan();
            }
            Err(StoreFailure::NotOwner) => self.effects.push(Effect::Abandon),
            Err(StoreFailure::Unavailable | StoreFailure::Conflict) => {
                self.record(Metric::File("upload_failed"));
                self.upload_backoff.record_failure(now);
            }
        }
    }

    /// Schedules the files named by the versions that were just committed.
    pub(crate) fn on_files_named(&mut self, commit: &InFlightCommit, now: Millis) {
        let batch = &commit.batch;
        if !batch.drop_bodies.is_empty() {
            self.fetcher.on_quota_freed(now);
        }
        if batch.files.is_empty() && batch.released.is_empty() {
            return;
        }
        let mut are_senders_connected = batch.released.is_empty();
        for named in &batch.files {
            let senders = commit.stored.iter().filter(|it| it.id() == named.version);
            let mut is_sender_connected = false;
            for candidate in senders {
                is_sender_connected |= self.fetcher.record_sender(candidate.peer, &named.files);
            }
            are_senders_connected &= is_sender_connected;
        }
        self.fetcher.on_new_files(are_senders_connected);
    }
}
