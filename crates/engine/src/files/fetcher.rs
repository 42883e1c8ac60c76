//! Schedules the fetching of a space's files (05 §16.6).
//!
//! The store lists pending files in pages, newest first. Each file is requested from one peer at a
//! time, starting with the sender of the version that names it. A file that no connected peer has
//! is skipped, and retried when a peer connects or after a backoff.

use std::collections::{BTreeMap, VecDeque};

use minca_record::files::{FileId, FileRef};
use minca_sync::message::RequestId;

use super::fetch::Fetch;
use super::source::{FileKey, FileSource};
use crate::event::{JobId, Millis, PeerId};
use crate::rows::{PendingFile, PendingFiles};

/// Senders of file-naming versions to remember as preferred sources.
const MAX_SENDERS: usize = 256;

/// The active fetches of a space, and their possible sources.
#[derive(Debug, Default)]
pub(crate) struct Fetcher {
    pub(super) files: Vec<Fetch>,
    /// Listed files that have not been started.
    queue: VecDeque<PendingFile>,
    listing: Listing,
    /// Files stored while a page was being read. The page may still list them.
    stored_during_read: Vec<FileRef>,
    /// The number of times the listing was repeated for skipped files.
    scans: u64,
    /// This scan skipped files because their possible sources were busy.
    has_skipped: bool,
    /// Boxed, because a B-tree node has eleven slots and most spaces have one peer.
    pub(super) sources: BTreeMap<PeerId, Box<FileSource>>,
    pub(super) senders: VecDeque<(FileId, PeerId)>,
    /// Bytes of stored files and parts, as the store last reported.
    stored_bytes: u64,
    /// The limit on `stored_bytes` that follows from the subscribers' quotas.
    max_bytes: Option<u64>,
    /// The state changed, so further progress may be possible.
    pub(crate) is_dirty: bool,
    /// Some pending files could not be fetched.
    has_deferred: bool,
    /// Some pending files exceed the quota.
    is_over_quota: bool,
    /// When all pending files are requested again.
    rescan_at: Option<Millis>,
    rescan_delay: Millis,
    /// New files became pending after `rescan_at` was set.
    has_new_files: bool,
    /// When newly connected peers are asked for the deferred files.
    new_peer_scan_at: Option<Millis>,
    /// When a hedged request is next due.
    pub(super) hedge_at: Option<Millis>,
    /// `WatchBudget` is in flight.
    is_watching_budget: bool,
}

/// Peers that connect within this window share one scan.
const NEW_PEER_DEBOUNCE: Millis = 1_000;

/// Maximum rescan interval while over quota, since other spaces may free some.
const QUOTA_POLL_INTERVAL: Millis = 10 * 60 * 1_000;

/// Delay before a rescan after bodies were dropped, which frequent edits do constantly.
const QUOTA_FREED_DEBOUNCE: Millis = 10 * 1_000;

/// Progress through the store's list of pending files.
#[derive(Debug, Default)]
enum Listing {
    #[default]
    Done,
    /// The next page starts after this file.
    More(Option<PendingFile>),
    /// A page is being read. The flag is set if the scan must restart afterwards.
    Reading(JobId, bool),
}

impl Fetcher {
    /// Restarts the scan and considers every source again.
    pub(crate) fn rescan(&mut self) {
        for source in self.sources.values_mut() {
            source.last_busy_scan = self.scans;
        }
        self.restart_scan();
    }

    /// Restarts the scan from the newest file.
    fn restart_scan(&mut self) {
        self.queue.clear();
        self.has_skipped = false;
        self.is_dirty = true;
        self.listing = match self.listing {
            Listing::Reading(job, _) => Listing::Reading(job, true),
            _ => Listing::More(None),
        };
    }

    /// Abandons the scan. Returns whether pending files may remain.
    pub(super) fn abandon_scan(&mut self) -> bool {
        let listing = std::mem::take(&mut self.listing);
        !matches!(listing, Listing::Done)
    }

    /// The cursor of the next page, if one should be read.
    pub(super) fn next_page(&mut self) -> Option<Option<PendingFile>> {
        if !self.queue.is_empty() {
            return None;
        }
        if self.has_skipped && matches!(self.listing, Listing::Done) {
            self.scans += 1;
            self.restart_scan();
        }
        match &self.listing {
            Listing::More(after) => Some(after.clone()),
            _ => None,
        }
    }

    /// Whether a source has fewer than `max` requests. A source that stayed idle for a whole scan
    /// has none of the files, and does not count.
    pub(super) fn has_free_source(&self, max: usize) -> bool {
        self.sources.values().any(|source| {
            source.cooldown_until.is_none()
                && source.has_free_slot(max, true)
                && self.scans <= source.last_busy_scan + 1
        })
    }

    /// Records that a file was skipped because its possible sources are busy.
    pub(super) fn skip_file(&mut self) {
        self.has_skipped = true;
    }

    /// The index of a fetch with nothing in flight, preferably one without buffered chunks.
    pub(super) fn idle_fetch(&self) -> Option<usize> {
        let files = self.files.iter().enumerate();
        let idle = files.filter(|(_, fetch)| !fetch.is_busy());
        let idle = idle.min_by_key(|(_, fetch)| fetch.has_chunks());
        idle.map(|(index, _)| index)
    }

    pub(super) fn start_page_read(&mut self, job: JobId) {
        self.listing = Listing::Reading(job, false);
        self.stored_during_read.clear();
    }

    /// Applies a page of pending files. A page of `max` files may have a successor.
    pub(super) fn finish_page_read(
        &mut self,
        job: JobId,
        page: Option<PendingFiles>,
        quota: Option<u64>,
        max: usize,
    ) {
        let Listing::Reading(reading, is_stale) = self.listing else {
            return;
        };
        if reading != job {
            return;
        }
        self.is_dirty = true;
        let Some(page) = page.filter(|_| !is_stale) else {
            self.listing = Listing::More(None);
            return;
        };
        self.stored_bytes = page.stored_bytes;
        self.max_bytes = quota.map(|quota| page.stored_bytes.saturating_add(quota));
        for fetch in &mut self.files {
            fetch.counted_bytes = fetch.stored_bytes();
        }
        let last = page.files.last().cloned();
        self.listing = match page.files.len() < max {
            true => Listing::Done,
            false => Listing::More(last),
        };
        let files = page.files.into_iter();
        let is_wanted = |file: &PendingFile| !self.stored_during_read.contains(&file.named);
        self.queue.extend(files.filter(is_wanted));
    }

    /// The next listed file that is not already being fetched.
    pub(super) fn next_file(&mut self) -> Option<PendingFile> {
        while let Some(file) = self.queue.pop_front() {
            if self.files.iter().all(|fetch| fetch.named != file.named) {
                return Some(file);
            }
        }
        None
    }

    /// Whether `additional` bytes would exceed `max` or the subscribers' quota.
    ///
    /// Only fetches that have made progress count, so an unavailable file blocks no other. A file
    /// that `is_started` passed the subscribers' quota earlier and is exempt from it.
    pub(super) fn exceeds_quota(
        &self,
        additional: u64,
        max: Option<u64>,
        is_started: bool,
    ) -> bool {
        let fetched = self.files.iter().filter(|fetch| fetch.has_progress());
        let fetched = fetched.map(Fetch::remaining_bytes);
        let bytes = fetched.fold(self.stored_bytes, u64::saturating_add);
        let bytes = bytes.saturating_add(additional);
        let quota = self.max_bytes.filter(|_| !is_started);
        max.is_some_and(|max| bytes > max) || quota.is_some_and(|quota| bytes > quota)
    }

    /// Removes a fetch. Its uploaded parts count as usage until the store next reports it.
    pub(super) fn take_fetch(&mut self, index: usize) -> Fetch {
        let fetch = self.files.swap_remove(index);
        let additional = fetch.stored_bytes().saturating_sub(fetch.counted_bytes);
        self.stored_bytes = self.stored_bytes.saturating_add(additional);
        fetch
    }

    /// Records that a file is stored, so that stale pages cannot start it again.
    pub(super) fn mark_stored(&mut self, index: usize) {
        let Some(named) = self.files.get(index).map(|fetch| fetch.named) else {
            return;
        };
        self.queue.retain(|file| file.named != named);
        if matches!(self.listing, Listing::Reading(..)) {
            self.stored_during_read.push(named);
        }
    }

    /// Records that a pending file cannot be fetched now.
    pub(super) fn defer(&mut self) {
        if !self.has_deferred {
            self.has_deferred = true;
            self.rescan_at = None;
        }
    }

    pub(super) fn defer_over_quota(&mut self) {
        self.is_over_quota = true;
        self.defer();
    }

    /// Schedules a rescan if dropped bodies may have freed needed quota.
    pub(super) fn on_quota_freed(&mut self, now: Millis) {
        if self.is_over_quota {
            let due = now + QUOTA_FREED_DEBOUNCE;
            self.rescan_at = Some(self.rescan_at.map_or(due, |rescan_at| rescan_at.min(due)));
        }
    }

    /// Restarts the scan for newly named files. If their senders are connected, other peers are
    /// asked only when a sender lacks its file.
    pub(super) fn on_new_files(&mut self, are_senders_connected: bool) {
        self.rescan_delay = 0;
        self.has_new_files = true;
        match are_senders_connected {
            true => self.restart_scan(),
            false => self.rescan(),
        }
    }

    /// Schedules the next rescan, with backoff while files are deferred. Rescans continue otherwise
    /// too, because a stored file may turn out to be damaged. An earlier deadline is kept.
    pub(super) fn schedule_rescan(&mut self, now: Millis, initial: Millis, max: Millis) {
        if self.rescan_at.is_some() && !std::mem::take(&mut self.has_new_files) {
            return;
        }
        let max = match self.is_over_quota {
            true => max.min(QUOTA_POLL_INTERVAL),
            false => max,
        };
        self.rescan_delay = match self.has_deferred {
            true => (self.rescan_delay * 2).clamp(initial, max),
            false => 0,
        };
        let after = if self.has_deferred {
            self.rescan_delay
        } else {
            max
        };
        let due = now + after;
        self.rescan_at = Some(self.rescan_at.map_or(due, |rescan_at| rescan_at.min(due)));
    }

    /// When the next timer fires.
    pub(crate) fn next_wake(
        &self,
        response_timeout: Millis,
        chunk_timeout: Millis,
    ) -> Option<Millis> {
        if self.sources.is_empty() {
            return None;
        }
        let sources = self.sources.values();
        sources
            .flat_map(|source| {
                let deadline = source.deadline(response_timeout, chunk_timeout);
                [deadline, source.cooldown_until]
            })
            .flatten()
            .chain(self.rescan_at)
            .chain(self.new_peer_scan_at)
            .chain(self.hedge_at)
            .min()
    }

    /// Runs the timers that are due.
    pub(super) fn run_timers(&mut self, now: Millis) {
        if self
            .rescan_at
            .take_if(|rescan_at| *rescan_at <= now)
            .is_some()
        {
            for source in self.sources.values_mut() {
                source.start_round();
            }
            (self.has_deferred, self.is_over_quota) = (false, false);
            self.rescan();
        }
        self.is_dirty |= self.hedge_at.take_if(|due| *due <= now).is_some();
        let mut is_due = self.new_peer_scan_at.take_if(|due| *due <= now).is_some();
        for source in self.sources.values_mut() {
            let cooled_down = source.cooldown_until.take_if(|until| *until <= now);
            is_due |= cooled_down.is_some();
        }
        if is_due {
            self.rescan();
        }
    }

    pub(crate) fn add_source(&mut self, peer: PeerId, now: Millis) {
        if self.sources.contains_key(&peer) {
            return;
        }
        self.sources
            .insert(peer, Box::new(FileSource::new(self.scans)));
        self.is_dirty = true;
        if self.has_deferred && self.new_peer_scan_at.is_none() {
            self.new_peer_scan_at = Some(now + NEW_PEER_DEBOUNCE);
        }
    }

    /// Removes a peer that disconnected or lost read access.
    pub(crate) fn remove_source(&mut self, peer: PeerId) {
        if self.sources.remove(&peer).is_some() {
            // Its files may now be requested from other peers.
            if self.has_skipped || !self.queue.is_empty() || !matches!(self.listing, Listing::Done)
            {
                self.rescan();
            }
            self.is_dirty = true;
            self.senders.retain(|(_, sender)| *sender != peer);
            for fetch in &mut self.files {
                fetch.cancel_requests(peer);
            }
        }
    }

    /// Records that `peer` sent a version naming `files`. Returns whether it is a source.
    pub(super) fn record_sender(&mut self, peer: PeerId, files: &[FileRef]) -> bool {
        for file in files {
            if self.senders.len() == MAX_SENDERS {
                self.senders.pop_front();
            }
            self.senders.push_back((file.id, peer));
        }
        let source = self.sources.get_mut(&peer);
        source
            .map(|source| source.last_busy_scan = self.scans)
            .is_some()
    }

    /// Records a `want-file` sent to `peer`.
    pub(super) fn record_request(&mut self, peer: PeerId, id: RequestId, now: Millis) {
        if let Some(source) = self.sources.get_mut(&peer) {
            if source.requests.is_empty() {
                (source.last_activity, source.last_progress) = (now, now);
            }
            source.last_busy_scan = self.scans;
            source.requests.push(id);
        }
    }

    /// Restarts a peer's response timeout, even if its data is no longer wanted.
    pub(super) fn record_activity(&mut self, peer: PeerId, now: Millis) {
        if let Some(source) = self.sources.get_mut(&peer) {
            source.last_activity = now;
        }
    }

    /// Records a verified chunk or list. Only progress on the oldest request restarts the chunk
    /// timeout.
    pub(super) fn record_progress(&mut self, peer: PeerId, id: RequestId, now: Millis) {
        self.is_dirty = true;
        let source = self.sources.get_mut(&peer);
        if let Some(source) = source.filter(|source| source.requests.first() == Some(&id)) {
            source.last_progress = now;
        }
    }

    /// Reserves one of a peer's request slots for a part that awaits budget.
    pub(super) fn reserve_slot(&mut self, peer: PeerId) {
        if let Some(source) = self.sources.get_mut(&peer) {
            source.last_busy_scan = self.scans;
            source.reserved_slots += 1;
        }
    }

    pub(super) fn release_slot(&mut self, peer: PeerId) {
        self.is_dirty = true;
        if let Some(source) = self.sources.get_mut(&peer) {
            source.last_busy_scan = self.scans;
            source.reserved_slots = source.reserved_slots.saturating_sub(1);
        }
    }

    /// Ends a request. The chunk timeout of the next one starts now.
    pub(super) fn finish_request(&mut self, peer: PeerId, id: RequestId, now: Millis) {
        self.record_progress(peer, id, now);
        if let Some(source) = self.sources.get_mut(&peer) {
            source.last_busy_scan = self.scans;
            source.requests.retain(|request| *request != id);
        }
    }

    /// Records that a peer lacks a file, so that it is not asked again in this round.
    pub(super) fn mark_missing(&mut self, peer: PeerId, file: FileKey) {
        if let Some(source) = self.sources.get_mut(&peer) {
            source.mark_missing(file);
        }
    }

    /// Cancels the requests of sources that timed out, and returns how many sources did.
    ///
    /// Each gets a `cooldown`. If the host has not yet handled all of the peer's input, the
    /// cooldown is only `response_timeout` (04 §7.2).
    pub(super) fn expire_sources(
        &mut self,
        now: Millis,
        response_timeout: Millis,
        chunk_timeout: Millis,
        cooldown: Millis,
        has_queued_input: impl Fn(&PeerId) -> bool,
    ) -> usize {
        let mut timeouts = 0;
        for (peer, source) in &mut self.sources {
            let index = source.deadline(response_timeout, chunk_timeout);
            if index.is_some_and(|index| index <= now) {
                source.requests.clear();
                let cooldown = if has_queued_input(peer) {
                    response_timeout
                } else {
                    cooldown
                };
                source.cooldown_until = Some(now + cooldown);
                for fetch in &mut self.files {
                    fetch.cancel_requests(*peer);
                }
                timeouts += 1;
            }
        }
        if timeouts > 0 {
            self.rescan();
        }
        timeouts
    }

    /// Parts that hold or await upload budget.
    pub(super) fn buffered_parts(&self) -> usize {
        self.files.iter().map(Fetch::buffered_parts).sum()
    }

    /// Starts watching for budget contention if a part is spare. Returns whether it started.
    pub(super) fn start_budget_watch(&mut self, now: Millis) -> bool {
        let mut files = self.files.iter();
        let is_new = !self.is_watching_budget && files.any(|fetch| fetch.has_spare_part(now));
        self.is_watching_budget |= is_new;
        is_new
    }

    /// Ends the watch. Evicted parts may then be started again.
    pub(super) fn end_budget_watch(&mut self) {
        self.is_watching_budget = false;
        self.is_dirty = true;
    }

    /// Memory use in bytes, excluding parts, which the upload budget covers.
    pub(crate) fn memory(&self) -> usize {
        self.files.iter().map(Fetch::memory).sum()
    }

    pub(crate) fn is_uploading(&self) -> bool {
        self.files.iter().any(Fetch::is_uploading)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending(file: u8) -> PendingFile {
        let id = FileId::from_bytes([file; 32]);
        PendingFile {
            named: FileRef { id, size: 1 },
            wanted_since: file.into(),
            stored_parts: Vec::new(),
        }
    }

    fn page(files: &[u8]) -> Option<PendingFiles> {
        Some(PendingFiles {
            files: files.iter().map(|file| pending(*file)).collect(),
            stored_bytes: 0,
        })
    }

    #[test]
    fn a_file_stored_during_a_page_read_is_not_fetched_again() {
        let mut fetcher = Fetcher {
            files: [2, 3]
                .map(|file| Fetch::new(&pending(file)).unwrap())
                .into(),
            ..Fetcher::default()
        };
        fetcher.start_page_read(JobId(1));
        fetcher.mark_stored(0);
        fetcher.take_fetch(0);
        // The page predates the upload.
        fetcher.finish_page_read(JobId(1), page(&[3, 2, 1]), None, 3);
        // The next file is stored while it is queued from that page.
        fetcher.mark_stored(0);
        fetcher.take_fetch(0);
        assert_eq!(fetcher.next_file(), Some(pending(1)));
        assert_eq!(fetcher.next_file(), None);
    }
}
