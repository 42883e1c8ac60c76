//! Peers as sources of files: the files they lack, their cooldowns, and the choice of which one to
//! ask (05 §16.6).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use minca_record::files::{FileId, FileRef};
use minca_sync::message::RequestId;

use super::fetch::{Fetch, FileKey};
use super::requests::Requests;
use super::size_class::{PerClass, SizeClass};
use crate::connection::RESPONSE_TIMEOUT;
use crate::event::{Millis, PeerId};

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
    requests: Requests,
    /// The scan during which the peer connected or was last busy.
    last_busy_scan: PerClass<u64>,
    /// Files that the peer did not have in this round.
    missing: BTreeSet<FileKey>,
    /// The range covered by earlier rounds that overflowed `missing`. It is skipped until all other
    /// files have been tried.
    skipped: Option<RangeInclusive<FileKey>>,
    /// Set after a timeout.
    cooldown: Option<Cooldown>,
}

/// The time after a timeout, in which a peer is not asked for files.
#[derive(Debug)]
struct Cooldown {
    until: Millis,
    /// The requests that timed out. A peer that answers them all was only delayed, so its cooldown
    /// ends early.
    unanswered: Vec<RequestId>,
}

impl FileSource {
    fn may_have(&self, file: &FileKey) -> bool {
        let is_skipped = |skipped: &RangeInclusive<FileKey>| skipped.contains(file);
        self.cooldown.is_none()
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
}

/// The peers that may be asked for files.
#[derive(Debug, Default)]
pub(super) struct Sources {
    /// Boxed, because a B-tree node has eleven slots and most spaces have one peer.
    sources: BTreeMap<PeerId, Box<FileSource>>,
    /// The peers that recently sent a version naming a file, oldest first.
    senders: VecDeque<(FileId, PeerId)>,
    /// Includes every source with an open request or a cooldown, so that the others cost no time.
    with_timers: BTreeSet<PeerId>,
    /// The number of times the scan was repeated for skipped files.
    scans: PerClass<u64>,
}

impl Sources {
    pub(super) fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    pub(super) fn has_requests(&self, peer: PeerId) -> bool {
        self.sources
            .get(&peer)
            .is_some_and(|source| !source.requests.is_empty())
    }

    /// Returns whether the peer is new.
    pub(super) fn add(&mut self, peer: PeerId) -> bool {
        let is_new = !self.sources.contains_key(&peer);
        if is_new {
            self.sources.insert(peer, Box::default());
            for class in SizeClass::ALL {
                self.mark_busy(peer, class);
            }
        }
        is_new
    }

    /// Returns whether the peer was a source.
    pub(super) fn remove(&mut self, peer: PeerId) -> bool {
        let was_source = self.sources.remove(&peer).is_some();
        if was_source {
            self.with_timers.remove(&peer);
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
        for file in files {
            self.mark_busy(peer, SizeClass::of(file.size));
        }
        self.sources.contains_key(&peer)
    }

    pub(super) fn next_scan(&mut self, class: SizeClass) {
        self.scans[class] += 1;
    }

    /// Makes sources that were idle for a whole scan count as free again.
    pub(super) fn reconsider_idle(&mut self, class: SizeClass) {
        for source in self.sources.values_mut() {
            source.last_busy_scan[class] = self.scans[class];
        }
    }

    /// Lets every source be asked again for the files it lacked.
    pub(super) fn start_round(&mut self) {
        self.sources
            .values_mut()
            .for_each(|source| source.start_round());
    }

    /// Whether a source has room for a new file of this class. A source that stayed idle for a
    /// whole scan has none of the files, and does not count.
    pub(super) fn has_free(&self, class: SizeClass) -> bool {
        self.sources.values().any(|source| {
            source.cooldown.is_none()
                && source.requests.has_room(class, true)
                && self.scans[class] <= source.last_busy_scan[class] + 1
        })
    }

    /// Whether any peer, busy or not, may have the file.
    pub(super) fn may_have(&self, fetch: &Fetch) -> bool {
        self.sources
            .values()
            .any(|source| source.may_have(&fetch.key()))
    }

    /// Whether a peer that has delivered part of the file can still be asked for the rest.
    pub(super) fn can_continue(&self, fetch: &Fetch) -> bool {
        let mut sources = fetch.sources().filter_map(|peer| self.sources.get(&peer));
        sources.any(|source| source.may_have(&fetch.key()))
    }

    /// Picks a peer that has room for a request.
    ///
    /// Peers that delivered part of the file or sent the version naming it are preferred, even if
    /// that means waiting for them. `needs_budget` is whether upload budget must be reserved first.
    pub(super) fn select(&self, fetch: &Fetch, needs_budget: bool) -> Option<PeerId> {
        let file = fetch.key();
        let has_room = |source: &FileSource| source.requests.has_room(fetch.class(), needs_budget);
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
            Some(_) => preferred.find(|(_, source)| has_room(source)),
            None => {
                let mut all = self.sources.iter();
                all.find(|(_, source)| has_room(source) && source.may_have(&file))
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

    /// Picks an idle peer that already delivered part of the file, for a hedged request. Nobody has
    /// delivered part of a file of one chunk, so the peer that last named a file is tried instead.
    pub(super) fn select_hedge(&self, fetch: &Fetch) -> Option<PeerId> {
        let last_sender = self.senders.back().map(|(_, peer)| *peer);
        let last_sender = last_sender.filter(|_| fetch.class() == SizeClass::SingleChunk);
        let mut candidates = fetch.sources().chain(last_sender);
        candidates.find(|peer| self.is_idle_source(*peer, fetch))
    }

    fn is_idle_source(&self, peer: PeerId, fetch: &Fetch) -> bool {
        let source = self.sources.get(&peer);
        source.is_some_and(|source| {
            source.requests.is_idle(fetch.class()) && source.may_have(&fetch.key())
        })
    }

    /// Records a request for up to `bytes` of a file of this class.
    pub(super) fn record_request(
        &mut self,
        peer: PeerId,
        id: RequestId,
        class: SizeClass,
        bytes: u64,
        now: Millis,
    ) {
        if let Some(source) = self.mark_busy(peer, class) {
            source.requests.add(id, class, bytes, now);
            self.with_timers.insert(peer);
        }
    }

    /// The unanswered requests of a peer that is a source.
    pub(super) fn requests(&mut self, peer: PeerId) -> Option<&mut Requests> {
        Some(&mut self.sources.get_mut(&peer)?.requests)
    }

    /// Ends a request, and returns whether it was open.
    pub(super) fn finish_request(&mut self, peer: PeerId, id: RequestId, now: Millis) -> bool {
        let Some(source) = self.sources.get_mut(&peer) else {
            return false;
        };
        if let Some(cooldown) = &mut source.cooldown {
            cooldown.unanswered.retain(|request| *request != id);
            if cooldown.unanswered.is_empty() {
                cooldown.until = now;
            }
        }

        let class = source.requests.on_done(id, now);
        class.is_some_and(|class| self.mark_busy(peer, class).is_some())
    }

    /// Keeps room in a peer's window for a part of `bytes` that awaits budget.
    pub(super) fn reserve_room(&mut self, peer: PeerId, class: SizeClass, bytes: u64) {
        if let Some(source) = self.mark_busy(peer, class) {
            source.requests.reserve(class, bytes);
        }
    }

    /// Undoes [`Sources::reserve_room`].
    pub(super) fn release_room(&mut self, peer: PeerId, class: SizeClass, bytes: u64) {
        if let Some(source) = self.mark_busy(peer, class) {
            source.requests.release(class, bytes);
        }
    }

    /// Records that a peer lacks a file, so that it is not asked again in this round.
    pub(super) fn mark_missing(&mut self, peer: PeerId, file: FileKey) {
        if let Some(source) = self.sources.get_mut(&peer) {
            source.missing.insert(file);
        }
    }

    fn mark_busy(&mut self, peer: PeerId, class: SizeClass) -> Option<&mut FileSource> {
        let source = self.sources.get_mut(&peer)?;
        source.last_busy_scan[class] = self.scans[class];
        Some(source)
    }

    pub(super) fn next_wake(&self) -> Option<Millis> {
        let peers = self.with_timers.iter();
        let sources = peers.filter_map(|peer| self.sources.get(peer));
        let timers = sources.flat_map(|source| {
            let cooldown = source.cooldown.as_ref().map(|cooldown| cooldown.until);
            [source.requests.next_wake(), cooldown]
        });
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
            if let Some(unanswered) = source.requests.expire(now) {
                let duration = if has_input(*peer) {
                    RESPONSE_TIMEOUT
                } else {
                    SLOW_PEER_COOLDOWN
                };
                let until = now + duration;
                source.cooldown = Some(Cooldown { until, unanswered });
                expired.push(*peer);
            }
            if source.requests.is_empty() && source.cooldown.is_none() {
                self.with_timers.remove(peer);
            }
        }
        expired
    }

    /// Ends the cooldowns that have elapsed, and returns whether there were any.
    pub(super) fn end_cooldowns(&mut self, now: Millis) -> bool {
        let sources = self.sources.values_mut();
        let ended =
            sources.filter_map(|source| source.cooldown.take_if(|cooldown| cooldown.until <= now));
        ended.count() > 0
    }
}
