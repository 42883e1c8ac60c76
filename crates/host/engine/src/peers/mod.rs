//! The connected peers of a space: their inboxes, and the fan-out of committed versions.
//!
//! Invariants:
//!
//! - A peer's messages are handled in arrival order. Messages of versions are pipelined; any other
//!   message waits until the versions before it are ingested, so a hello cannot overtake them
//!   (05 §6.1). The exceptions are file messages, which bypass the inbox, and access changes, which
//!   may overtake throttled requests.
//! - Overload delays messages and never drops them. They stay in the inbox, their bytes are not
//!   returned as credit, and so the front-end stops reading the socket (04 §7.2).
//! - A peer that is slowed or has a full send backlog gets no pushes, but a hello later.
//! - A peer without read access receives nothing but the acknowledgements for the message in which
//!   it changed access (04 §6.3).

mod inbox;
mod slots;
mod tickets;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::message::{write_push_update, write_stored};

pub(crate) use inbox::{Inbox, InboxEntry, has_versions};
pub(crate) use slots::IngestSlots;
pub(crate) use tickets::TicketIssuer;

use crate::access::Judge;
use crate::config::EngineConfig;
use crate::connection::{Connection, Connections, encode};
use crate::event::{Metric, Millis, PeerId, Principal};
use crate::files::Downloads;
use crate::ingest::{BatchId, Candidate, Commit};
use crate::limits::CpuLimiter;
use crate::memory;
use crate::outbox::Outbox;
use crate::reconcile::{HELLO_AFTER_SKIP, ItemSets, PeerSync};

/// Ids per `stored`. A receiver considers at most 2,000 (05 §4).
const MAX_STORED_IDS: usize = 1_000;

/// Keeps the hellos and reconciliations of a slowed team within its minimum rate.
const SLOWED_HELLO_DELAY: Millis = 15_000;

/// The per-peer state of each component. The parts are independent and can be borrowed together.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) connection: Connection,
    pub(crate) inbox: Inbox,
    pub(crate) sync: PeerSync,
    pub(crate) downloads: Downloads,
    pub(crate) tickets: TicketIssuer,
    /// Whether the peer has sent a sync message, or has come with a ticket.
    pub(crate) has_spoken: bool,
    /// The peer's last message with a committed access change.
    last_access_change: Option<BatchId>,
}

impl Peer {
    /// Whether the peer's next message must wait for a response or a `who` check.
    pub(crate) fn is_blocked(&self) -> bool {
        self.sync.is_responding() || self.connection.presence().is_blocked()
    }

    /// A slowed peer gets its hello later, and then fetches only the last of many edits.
    fn hello_by(&mut self, time: Millis) {
        let delay = if self.connection.is_slowed() {
            SLOWED_HELLO_DELAY
        } else {
            0
        };
        self.sync.hello_by(time + delay);
    }

    fn next_wake(&self) -> Option<Millis> {
        let timers = if self.connection.is_open() {
            [
                Some(self.sync.next_wake(!self.inbox.is_empty())),
                self.downloads.next_wake(),
            ]
        } else {
            [self.connection.presence().next_wake(), None]
        };
        timers
            .into_iter()
            .flatten()
            .chain(self.inbox.next_wake())
            .min()
    }
}

/// The peers of one space.
#[derive(Debug)]
pub(crate) struct Peers {
    config: Arc<EngineConfig>,
    /// The string of the host's DID, which every message contains.
    host: String,
    /// Boxed, because a B-tree node has eleven slots and most spaces have one peer.
    peers: BTreeMap<PeerId, Box<Peer>>,
    changed: Changed,
    /// The earliest timer as of the end of the last event, and its peer.
    earliest: Option<(Millis, PeerId)>,
}

/// The peers that the current event may have changed. Most events concern one peer, and must not
/// cost a scan over all: a thousand downloads cause thousands of events a second.
#[derive(Clone, Copy, Debug, Default)]
enum Changed {
    #[default]
    None,
    One(PeerId),
    Any,
}

impl Changed {
    fn add(&mut self, id: PeerId) {
        *self = match *self {
            Changed::None => Changed::One(id),
            Changed::One(only) if only == id => Changed::One(id),
            Changed::One(_) | Changed::Any => Changed::Any,
        };
    }
}

impl Peers {
    pub(crate) fn new(host: Did, config: Arc<EngineConfig>) -> Peers {
        let peers = BTreeMap::new();
        Peers {
            config,
            host: host.to_string(),
            peers,
            changed: Changed::None,
            earliest: None,
        }
    }

    pub(crate) fn insert(
        &mut self,
        id: PeerId,
        connection: Connection,
        sync: PeerSync,
        tickets: TicketIssuer,
    ) {
        let peer = Peer {
            connection,
            inbox: Inbox::new(Arc::clone(&self.config)),
            sync,
            downloads: Downloads::new(&self.config),
            has_spoken: tickets.is_issued(),
            tickets,
            last_access_change: None,
        };
        self.changed.add(id);
        self.peers.insert(id, Box::new(peer));
    }

    pub(crate) fn remove(&mut self, id: PeerId) -> Option<Box<Peer>> {
        self.changed.add(id);
        self.peers.remove(&id)
    }

    pub(crate) fn get(&self, id: PeerId) -> Option<&Peer> {
        self.peers.get(&id).map(|peer| &**peer)
    }

    pub(crate) fn get_mut(&mut self, id: PeerId) -> Option<&mut Peer> {
        self.changed.add(id);
        self.peers.get_mut(&id).map(|peer| &mut **peer)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (PeerId, &mut Peer)> {
        self.changed = Changed::Any;
        self.peers.iter_mut().map(|(id, peer)| (*id, &mut **peer))
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = PeerId> {
        self.peers.keys().copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.peers.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// Whether a peer has unhandled messages in its inbox.
    pub(crate) fn has_input(&self, id: PeerId) -> bool {
        self.get(id).is_some_and(|peer| !peer.inbox.is_empty())
    }

    /// The earliest timer of any peer, as of the last [`Peers::finish_event`].
    pub(crate) fn next_wake(&self) -> Option<Millis> {
        self.earliest.map(|(at, _)| at)
    }

    /// Calls `update` for each peer that the current event may have changed, and brings
    /// [`Peers::next_wake`] up to date.
    pub(crate) fn finish_event(&mut self, mut update: impl FnMut(PeerId, &mut Peer)) {
        match std::mem::take(&mut self.changed) {
            Changed::None => {}
            Changed::One(id) => {
                let mut timer = None;
                if let Some(peer) = self.peers.get_mut(&id) {
                    update(id, peer);
                    timer = peer.next_wake().map(|at| (at, id));
                }
                self.earliest = match self.earliest {
                    Some((_, owner)) if owner == id && timer != self.earliest => {
                        self.find_earliest()
                    }
                    earliest => earliest.into_iter().chain(timer).min(),
                };
            }
            Changed::Any => {
                for (id, peer) in &mut self.peers {
                    update(*id, peer);
                }
                self.earliest = self.find_earliest();
            }
        }
        // In a large space, this check would be the scan that it is meant to save.
        debug_assert!(self.len() > 64 || self.earliest == self.find_earliest());
    }

    fn find_earliest(&self) -> Option<(Millis, PeerId)> {
        let peers = self.peers.iter();
        let timers = peers.filter_map(|(id, peer)| Some((peer.next_wake()?, *id)));
        timers.min()
    }

    pub(crate) fn tracked_ids(&self) -> usize {
        self.peers
            .values()
            .map(|peer| peer.sync.tracked_ids())
            .sum()
    }

    /// Approximate memory use in bytes.
    pub(crate) fn memory(&self) -> usize {
        let peers = self.peers.values();
        let heap =
            peers.map(|peer| peer.inbox.memory() + peer.sync.memory() + peer.downloads.memory());
        self.len() * memory::PEER + heap.sum::<usize>()
    }

    /// The part of [`Peers::memory`] that open file requests take.
    pub(crate) fn download_memory(&self) -> usize {
        let peers = self.peers.values();
        peers.map(|peer| peer.downloads.memory()).sum()
    }

    /// Charges a peer that may have disconnected since the work started.
    pub(crate) fn charge(&self, id: PeerId, micros: u64, judge: &Judge, cpu: &mut CpuLimiter) {
        let principal = match self.get(id) {
            Some(peer) => peer.connection.principal(judge),
            None => cpu.departed_principal(id).unwrap_or(Principal::HOST),
        };
        cpu.charge(principal, micros);
    }

    /// Schedules a hello to every peer for `time`, unless one is due earlier.
    pub(crate) fn hello_by(&mut self, time: Millis) {
        for (_, peer) in self.iter_mut() {
            peer.hello_by(time);
        }
    }

    /// Schedules the hellos that announce a commit.
    pub(crate) fn announce_commit(&mut self, sets: &ItemSets, now: Millis) {
        for (_, peer) in self.iter_mut() {
            peer.hello_by(now + peer.sync.announcement_delay(sets));
        }
    }

    /// Sends `stored` to the senders of committed versions (05 §4).
    pub(crate) fn acknowledge(&mut self, stored: &[Candidate], now: Millis, out: &mut Outbox) {
        for (id, peer) in &mut self.peers {
            if peer.sync.on_stored(stored.iter().map(Candidate::id)) {
                out.wake(*id);
            }
        }

        for change in stored
            .iter()
            .filter(|candidate| candidate.is_access_change())
        {
            if let Some(peer) = self.get_mut(change.sender.peer) {
                peer.last_access_change = change.batch;
            }
        }

        let mut by_peer: BTreeMap<PeerId, Vec<ContentId>> = BTreeMap::new();
        // One sample per message, so that a bulk upload does not outweigh everyone's live writes.
        let mut sampled = HashSet::new();
        for candidate in stored
            .iter()
            .filter(|candidate| candidate.sender.peer != PeerId::BUCKET)
        {
            if let Some(peer) = self.get(candidate.sender.peer)
                && (peer.connection.is_open() || candidate.batch == peer.last_access_change)
            {
                by_peer
                    .entry(candidate.sender.peer)
                    .or_default()
                    .push(candidate.id());
            }
            if sampled.insert(candidate.batch) {
                out.record(Metric::AckLatency(
                    now.saturating_sub(candidate.received_at),
                ));
            }
        }

        for (peer, ids) in by_peer {
            for ids in ids.chunks(MAX_STORED_IDS) {
                let message = encode(&self.host, |buffer| write_stored(buffer, ids));
                if let Some(connection) = self.connection(peer) {
                    connection.send_unchecked(message, out);
                }
            }
        }
    }

    /// Pushes each new version to the peers that hold its collection, except its senders. Returns
    /// whether there was any.
    ///
    /// Restored versions do not count: most devices have them, and the others find them through
    /// the hello that ends the restore.
    pub(crate) fn forward(&mut self, commit: &Commit, now: Millis, out: &mut Outbox) -> bool {
        let mut senders: HashMap<ContentId, HashSet<PeerId>> = HashMap::new();
        for candidate in commit.stored() {
            senders
                .entry(candidate.id())
                .or_default()
                .insert(candidate.sender.peer);
        }

        let mut has_new = false;
        for row in commit
            .rows()
            .filter(|row| !commit.batch().in_bucket.contains(&row.id))
        {
            has_new = true;
            self.changed = Changed::Any;
            let senders = senders.get(&row.id);
            let mut message = None;
            for (id, peer) in &mut self.peers {
                let is_sender = senders.is_some_and(|senders| senders.contains(id));
                if is_sender || !peer.connection.is_open() || !peer.sync.holds(&row.collection) {
                    continue;
                }
                if peer.connection.is_slowed() {
                    continue;
                }
                if peer.connection.is_backlogged(&self.config) {
                    peer.sync.hello_by(now + HELLO_AFTER_SKIP);
                    out.record_limit("send_backlog");
                    continue;
                }

                let push = || {
                    encode(&self.host, |buffer| {
                        write_push_update(buffer, &row.encode())
                    })
                };
                peer.connection
                    .send_unchecked(message.get_or_insert_with(push).clone(), out);
            }
        }
        has_new
    }
}

impl Connections for Peers {
    fn connection(&mut self, id: PeerId) -> Option<&mut Connection> {
        self.get_mut(id).map(|peer| &mut peer.connection)
    }
}
