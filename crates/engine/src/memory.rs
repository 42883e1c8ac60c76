//! What an open space takes in memory, about, and how it does with less.
//!
//! Counted is what grows with use. The numbers are what each thing takes on a 64-bit machine,
//! allocations and room to grow among it; `tests/memory.rs` holds them against the process.

use minca_sync::message::Holds;

use crate::Engine;
use crate::event::Millis;
use crate::peer::Peer;

/// An engine of which nothing is used, with its history of nothing.
const ENGINE: usize = 12 << 10;
/// A connected peer, with what it takes of its rates and lists.
const PEER: usize = 2 << 10;
/// An id noted of a peer: in a list, and in the set that tells it is there.
const NOTED_ID: usize = 128;
/// A session with a peer in which this host initiates.
const SESSION: usize = 400;
/// A collection's name noted of a peer, beside its bytes.
const NAME: usize = 48;
/// A collection with its sum, beside its name.
const COLLECTION: usize = 240;
/// A refusal remembered, in a list and a set.
const REFUSAL: usize = 320;
/// What a message takes once it is read, for each of its bytes: more than most do, since
/// one of short values takes many times its length.
const READ: usize = 4;

/// What an open space takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// All of it, in bytes.
    pub bytes: usize,
    /// Of that, what [`Event::GiveBack`](crate::Event::GiveBack) would free.
    pub spare: usize,
}

impl Engine {
    /// What this space takes in memory, about. Goes through all peers.
    pub fn memory(&self) -> Memory {
        let spare = self.item_sets.spare_bytes() + self.waiting.strangers_memory();
        let kept = ENGINE
            + self.judge.bytes()
            + self.collections.len() * COLLECTION
            + self.collections.name_bytes()
            + self.refusals.len() * REFUSAL
            + self.intake.bytes * READ
            + self.fetching.bytes()
            + self.peers.values().map(|peer| peer.bytes()).sum::<usize>();
        Memory {
            bytes: kept + self.waiting.memory() + self.item_sets.bytes(),
            spare,
        }
    }

    /// Frees idle item caches and strangers' waiting versions.
    pub(crate) fn give_back(&mut self, now: Millis) {
        self.item_sets.close(now);
        self.waiting.evict_strangers();
    }

    /// Bytes of messages being taken in above which no other is begun.
    pub(crate) fn most_intake(&self) -> usize {
        match self.is_short {
            true => 0,
            false => self.config.intake_bytes,
        }
    }

    /// Bytes of items kept for whoever comes to them next.
    pub(crate) fn most_items(&self) -> usize {
        match self.is_short {
            true => 0,
            false => self.config.items_bytes,
        }
    }
}

impl Peer {
    /// What it takes in memory, about.
    pub(crate) fn bytes(&self) -> usize {
        let unhandled: usize = self.inbox.iter().map(|(_, bytes)| bytes).sum();
        let sessions = self.sessions.iter().map(|it| SESSION + it.memory());
        PEER + self.ids_noted() * NOTED_ID
            + self.wants.noted().name_bytes()
            + self.offers.noted.name_bytes()
            + self.name_bytes
            + sessions.sum::<usize>()
            + self
                .reconciling
                .as_ref()
                .map_or(0, |answering| answering.memory())
            + unhandled * READ
            + self.serving.bytes()
            + self.unconfirmed.bytes()
    }

    /// Counts what names take that its hello left here. There may be thousands, too many to be
    /// gone through whenever somebody asks what a space takes.
    pub(crate) fn count_names(&mut self) {
        let late = self.late_hello.as_ref();
        let held = self.holds.iter().chain(late.map(|hello| &hello.holds));
        let held = held.filter_map(|holds| match holds {
            Holds::All => None,
            Holds::Only(names) => Some(names),
        });
        let summed = late.into_iter().flat_map(|hello| hello.sums.keys());
        let lengths = held.flatten().chain(summed).map(|name| name.len());
        let lengths = lengths.chain(self.to_begin.iter().map(String::len));
        self.name_bytes = lengths.map(|length| NAME + length).sum();
    }
}
