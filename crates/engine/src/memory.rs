//! Estimates the memory of an open space, and reduces it under pressure.
//!
//! The constants are sizes on a 64-bit machine, including allocator overhead and spare capacity.
//! The `memory` tests compare them with real allocations.

use minca_sync::message::Holds;

use crate::Engine;
use crate::event::Millis;
use crate::peer::Peer;

/// An idle engine with an empty history.
const ENGINE: usize = 12 << 10;
/// A connected peer.
const PEER: usize = 2 << 10;
/// A tracked id, in a list and in a set.
const TRACKED_ID: usize = 128;
/// A session that the host initiated.
const SESSION: usize = 400;
/// A collection name held for a peer, excluding its bytes.
const NAME: usize = 48;
/// A collection and its sums, excluding its name.
const COLLECTION: usize = 240;
/// A cached refusal.
const REFUSAL: usize = 320;
/// Memory per byte of a parsed message. Above average, since short values expand many times.
const PARSED_BYTE: usize = 4;

/// The estimated memory use of an open space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryEstimate {
    /// Total bytes.
    pub bytes: usize,
    /// The bytes that [`Event::ReleaseMemory`](crate::Event::ReleaseMemory) would free.
    pub reclaimable: usize,
}

impl Engine {
    /// Estimates the space's memory use, in time linear in the number of peers.
    pub fn memory(&self) -> MemoryEstimate {
        let spare = self.item_sets.reclaimable_bytes() + self.waiting.strangers_memory();
        let kept = ENGINE
            + self.judge.memory()
            + self.collections.len() * COLLECTION
            + self.collections.name_bytes()
            + self.refusals.len() * REFUSAL
            + self.pipeline.bytes * PARSED_BYTE
            + self.fetcher.memory()
            + self.peers.values().map(|peer| peer.bytes()).sum::<usize>();
        MemoryEstimate {
            bytes: kept + self.waiting.memory() + self.item_sets.bytes(),
            reclaimable: spare,
        }
    }

    /// Frees idle item caches and strangers' waiting versions.
    pub(crate) fn release_memory(&mut self, now: Millis) {
        self.item_sets.evict_unused(now);
        self.waiting.evict_strangers();
    }

    /// No further message is started while more bytes than this are being ingested.
    pub(crate) fn ingest_limit(&self) -> usize {
        match self.is_under_pressure {
            true => 0,
            false => self.config.ingest_bytes,
        }
    }

    /// The current size limit of the item cache.
    pub(crate) fn item_cache_limit(&self) -> usize {
        match self.is_under_pressure {
            true => 0,
            false => self.config.item_cache_bytes,
        }
    }
}

impl Peer {
    /// Approximate memory use in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let unhandled: usize = self.inbox.iter().map(|(_, bytes)| bytes).sum();
        let sessions = self.sessions.iter().map(|it| SESSION + it.memory());
        PEER + self.tracked_ids() * TRACKED_ID
            + self.wants.ids().name_bytes()
            + self.offers.ids.name_bytes()
            + self.name_bytes
            + sessions.sum::<usize>()
            + self
                .reconciling
                .as_ref()
                .map_or(0, |answering| answering.memory())
            + unhandled * PARSED_BYTE
            + self.serving.bytes()
            + self.unconfirmed.bytes()
    }

    /// Recomputes `name_bytes`. It is cached because a hello can have thousands of names.
    pub(crate) fn count_names(&mut self) {
        let late = self.late_hello.as_ref();
        let held = self.holds.iter().chain(late.map(|hello| &hello.holds));
        let held = held.filter_map(|holds| match holds {
            Holds::All => None,
            Holds::Only(names) => Some(names),
        });
        let summed = late.into_iter().flat_map(|hello| hello.sums.keys());
        let lengths = held.flatten().chain(summed).map(|name| name.len());
        let lengths = lengths.chain(self.queued_sessions.iter().map(String::len));
        self.name_bytes = lengths.map(|length| NAME + length).sum();
    }
}
