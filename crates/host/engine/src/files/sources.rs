//! Peers as sources of files: their requests in flight, their timeouts, the files they lack, and
//! the choice of which one to ask (05 §16.6).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use minca_record::files::{FileId, FileRef};
use minca_sync::message::RequestId;

use super::fetch::{Fetch, FileKey};
use crate::connection::RESPONSE_TIMEOUT;
use crate::event::{Millis, PeerId};

/// A peer that takes longer to deliver one chunk times out.
const CHUNK_TIMEOUT: Millis = 60_000;

/// How long a peer that timed out is not asked for files.
const SLOW_PEER_COOLDOWN: Millis = 300_000;

/// Maximum recent senders to remember. The sender of a version is a preferred source of its files.
const MAX_SENDERS: usize = 256;

/// Missing files recorded per peer. At this limit the peer is not asked again until the next round,
/// which continues with other files.
const MAX_MISSING: usize = 4_096;

/// The number of oldest missing files that the next round requests again, because files between
/// them may have been skipped.
const ROUND_OVERLAP: usize = 64;

/// A peer that may be asked for files.
#[derive(Debug, Default)]
struct FileSource {
    /// Requests in flight, in the order in which the peer replies.
    requests: Vec<RequestId>,
    /// When the peer last sent any file message.
    last_activity: Millis,
    /// When the oldest request last completed a chunk, or became the oldest.
    last_progress: Millis,
    /// Request slots reserved for parts that await upload budget.
    reserved_slots: usize,
    /// The scan during which the peer connected or was last busy.
    last_busy_scan: u64,
    /// Files that the peer did not have in this round.
    missing: BTreeSet<FileKey>,
    /// The range covered by earlier rounds that overflowed `missing`. It is skipped until all other
    /// files have been tried.
    skipped: Option<RangeInclusive<FileKey>>,
    /// Set after a timeout.
    cooldown_until: Option<Millis>,
}

impl FileSource {
    fn may_have(&self, file: &FileKey) -> bool {
        let is_skipped = |skipped: &RangeInclusive<FileKey>| skipped.contains(file);
        self.cooldown_until.is_none()
            && self.missing.len() < MAX_MISSING
            && !self.missing.contains(file)
            && !self.skipped.as_ref().is_some_and(is_skipped)
    }

    /// Starts a new round: from where the last one overflowed, or else from the newest file.
    fn start_round(&mut self) {
        let missing = std::mem::take(&mut self.missing);
        let skipped = self.skipped.take();
        if missing.len() < MAX_MISSING {
            return;
        }
        let newest = missing
            .last()
            .max(skipped.as_ref().map(RangeInclusive::end));
        let reached = missing.iter().nth(ROUND_OVERLAP);
        self.skipped = reached.zip(newest).map(|(from, to)| *from..=*to);
    }

    /// Whether the peer has fewer than `max` requests. Reserved slots count only if `needs_budget`,
    /// so a part that holds budget never waits for one that does not.
    fn has_free_slot(&self, max: usize, needs_budget: bool) -> bool {
        let reserved = if needs_budget { self.reserved_slots } else { 0 };
        self.requests.len() + reserved < max
    }

    /// When the peer times out. All requests share the deadline, because the peer replies in order.
    fn deadline(&self) -> Option<Millis> {
        let silent_at = self.last_activity + RESPONSE_TIMEOUT;
        let stalled_at = self.last_progress + CHUNK_TIMEOUT;
        (!self.requests.is_empty()).then_some(silent_at.min(stalled_at))
    }
}

/// The peers that may be asked for files.
#[derive(Debug, Default)]
pub(super) struct Sources {
    /// Boxed, because a B-tree node has eleven slots and most spaces have one peer.
    sources: BTreeMap<PeerId, Box<FileSource>>,
    /// The peers that recently sent a version naming a file, oldest first.
    senders: VecDeque<(FileId, PeerId)>,
    /// The number of times the scan was repeated for skipped files.
    scan: u64,
}

impl Sources {
    pub(super) fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    pub(super) fn has_requests(&self, peer: PeerId) -> bool {
        (self.sources.get(&peer)).is_some_and(|source| !source.requests.is_empty())
    }

    /// Returns whether the peer is new.
    pub(super) fn add(&mut self, peer: PeerId) -> bool {
        let is_new = !self.sources.contains_key(&peer);
        if is_new {
            self.sources.insert(peer, Box::default());
            self.mark_busy(peer);
        }
        is_new
    }

    /// Returns whether the peer was a source.
    pub(super) fn remove(&mut self, peer: PeerId) -> bool {
        let was_source = self.sources.remove(&peer).is_some();
        if was_source {
            self.senders.retain(|(_, sender)| *sender != peer);
        }
        was_source
    }

    /// Records that `peer` sent a version naming `files`. Returns whether it is a source.
    pub(super) fn record_sender(&mut self, peer: PeerId, files: &[FileRef]) -> bool {
        self.senders
            .extend(files.iter().map(|file| (file.id, peer)));
        self.senders
            .drain(..self.senders.len().saturating_sub(MAX_SENDERS));
        self.mark_busy(peer).is_some()
    }

    pub(super) fn next_scan(&mut self) {
        self.scan += 1;
    }

    /// Makes sources that were idle for a whole scan count as free again.
    pub(super) fn reconsider_idle(&mut self) {
        for source in self.sources.values_mut() {
            source.last_busy_scan = self.scan;
        }
    }

    /// Lets every source be asked again for the files it lacked.
    pub(super) fn start_round(&mut self) {
        self.sources
            .values_mut()
            .for_each(|source| source.start_round());
    }

    /// Whether a source has fewer than `max` requests. A source that stayed idle for a whole scan
    /// has none of the files, and does not count.
    pub(super) fn has_free(&self, max: usize) -> bool {
        self.sources.values().any(|source| {
            source.cooldown_until.is_none()
                && source.has_free_slot(max, true)
                && self.scan <= source.last_busy_scan + 1
        })
    }

    /// Whether any peer, busy or not, may have the file.
    pub(super) fn may_have(&self, fetch: &Fetch) -> bool {
        self.sources
            .values()
            .any(|source| source.may_have(&fetch.key()))
    }

    /// Picks a peer with fewer than `max` requests.
    ///
    /// Peers that delivered part of the file or sent the version naming it are preferred, even if
    /// that means waiting for them. `needs_budget` is whether upload budget must be reserved first.
    pub(super) fn select(&self, fetch: &Fetch, max: usize, needs_budget: bool) -> Option<PeerId> {
        let file = fetch.key();
        let senders = self
            .senders
            .iter()
            .rev()
            .filter(|(file, _)| *file == fetch.file().id);
        let preferred = fetch.sources().chain(senders.map(|(_, peer)| *peer));
        let preferred = preferred.filter_map(|peer| self.sources.get_key_value(&peer));
        let mut preferred = preferred
            .filter(|(_, source)| source.may_have(&file))
            .peekable();
        let selected = match preferred.peek() {
            Some(_) => preferred.find(|(_, source)| source.has_free_slot(max, needs_budget)),
            None => {
                let mut all = self.sources.iter();
                all.find(|(_, source)| {
                    source.has_free_slot(max, needs_budget) && source.may_have(&file)
                })
            }
        };
        selected.map(|(peer, _)| *peer)
    }

    /// Picks a peer to probe with a request for the chunk list, so that a multi-part file can be
    /// fetched from several sources.
    pub(super) fn select_probe(&self, fetch: &Fetch) -> Option<PeerId> {
        let mut peers = self.sources.keys().copied();
        peers.find(|peer| {
            self.is_idle_source(*peer, fetch)
                && !self.senders.contains(&(fetch.file().id, *peer))
                && !fetch.involves(*peer)
        })
    }

    /// Picks an idle peer that already delivered part of the file, for a hedged request.
    pub(super) fn select_hedge(&self, fetch: &Fetch) -> Option<PeerId> {
        fetch
            .sources()
            .find(|peer| self.is_idle_source(*peer, fetch))
    }

    fn is_idle_source(&self, peer: PeerId, fetch: &Fetch) -> bool {
        let source = self.sources.get(&peer);
        source.is_some_and(|source| source.has_free_slot(1, true) && source.may_have(&fetch.key()))
    }

    pub(super) fn record_request(&mut self, peer: PeerId, id: RequestId, now: Millis) {
        if let Some(source) = self.mark_busy(peer) {
            if source.requests.is_empty() {
                (source.last_activity, source.last_progress) = (now, now);
            }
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
        if let Some(source) = self.sources.get_mut(&peer)
            && source.requests.first() == Some(&id)
        {
            source.last_progress = now;
        }
    }

    /// Ends a request. The chunk timeout of the next one starts now.
    pub(super) fn finish_request(&mut self, peer: PeerId, id: RequestId, now: Millis) {
        self.record_progress(peer, id, now);
        if let Some(source) = self.mark_busy(peer) {
            source.requests.retain(|request| *request != id);
        }
    }

    /// Reserves one of a peer's request slots for a part that awaits budget.
    pub(super) fn reserve_slot(&mut self, peer: PeerId) {
        if let Some(source) = self.mark_busy(peer) {
            source.reserved_slots += 1;
        }
    }

    pub(super) fn release_slot(&mut self, peer: PeerId) {
        if let Some(source) = self.mark_busy(peer) {
            source.reserved_slots = source.reserved_slots.saturating_sub(1);
        }
    }

    /// Records that a peer lacks a file, so that it is not asked again in this round.
    pub(super) fn mark_missing(&mut self, peer: PeerId, file: FileKey) {
        if let Some(source) = self.sources.get_mut(&peer) {
            source.missing.insert(file);
        }
    }

    fn mark_busy(&mut self, peer: PeerId) -> Option<&mut FileSource> {
        let source = self.sources.get_mut(&peer)?;
        source.last_busy_scan = self.scan;
        Some(source)
    }

    pub(super) fn next_wake(&self) -> Option<Millis> {
        let sources = self.sources.values();
        let timers = sources.flat_map(|source| [source.deadline(), source.cooldown_until]);
        timers.flatten().min()
    }

    /// Starts a cooldown for the sources that timed out, and returns them. It is short if the host
    /// has unhandled input from the peer, which may be the cause (04 §7.2).
    pub(super) fn expire(
        &mut self,
        has_input: impl Fn(PeerId) -> bool,
        now: Millis,
    ) -> Vec<PeerId> {
        let mut expired = Vec::new();
        for (peer, source) in &mut self.sources {
            if source.deadline().is_some_and(|at| at <= now) {
                let cooldown = if has_input(*peer) {
                    RESPONSE_TIMEOUT
                } else {
                    SLOW_PEER_COOLDOWN
                };
                source.cooldown_until = Some(now + cooldown);
                source.requests.clear();
                expired.push(*peer);
            }
        }
        expired
    }

    /// Ends the cooldowns that have elapsed, and returns whether there were any.
    pub(super) fn end_cooldowns(&mut self, now: Millis) -> bool {
        let sources = self.sources.values_mut();
        let ended =
            sources.filter_map(|source| source.cooldown_until.take_if(|until| *until <= now));
        ended.count() > 0
    }
}
