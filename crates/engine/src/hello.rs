//! Receiving, answering and scheduling hellos (05 §6.2).
//!
//! A client counts as synced only once it receives matching sums, so every hello is answered and
//! every commit is announced. During a transfer the sums cannot match, and a hello only makes the
//! peer reconcile again for versions that are already in flight. Hellos therefore wait for a pause.

use minca_sync::message::{Hello, MAX_HELLO_COLLECTIONS, Message, is_system, write_hello};
use minca_sync::shallow::Depth;

use crate::Engine;
use crate::collections::MAX_PINNED;
use crate::config::EngineConfig;
use crate::event::{Metric, Millis, PeerId, PeerMessage};
use crate::peer::Peer;

/// Delays and rate limits count a hello once more for every this many collections, which bounds
/// hello traffic in bytes.
const COLLECTIONS_PER_WEIGHT: usize = 50;
/// The same for bytes of collection names, if that gives more.
const NAME_BYTES_PER_WEIGHT: usize = 16 << 10;

/// Hellos sent to a new peer, at most, when the collections do not fit in one.
const MAX_PAGES: usize = 32;

/// Memory for collection names above which those from earlier hellos are dropped.
const MAX_QUEUED_NAME_BYTES: usize = 2 << 20;

/// A slow round trip: how long a peer's next request is expected after a message.
const ROUND_TRIP: Millis = 500;

/// When hellos are to be sent to one peer.
#[derive(Debug)]
pub(crate) struct HelloSchedule {
    /// When the next hello that is not a reply is due.
    announcement: Millis,
    /// Since when a reply has been owed.
    reply: Option<Millis>,
    /// When the current transfer counts as paused, unless it continues.
    busy_until: Millis,
    /// When collections that a full-size hello omits may next be reconciled.
    next_full_comparison: Millis,
    /// When the first hello was sent.
    greeted_at: Option<Millis>,
}

impl HelloSchedule {
    pub(crate) fn new(now: Millis) -> HelloSchedule {
        HelloSchedule {
            announcement: now,
            reply: None,
            busy_until: 0,
            next_full_comparison: 0,
            greeted_at: None,
        }
    }
}

impl Peer {
    /// Schedules a hello for `time`, unless one is due earlier.
    pub(crate) fn hello_by(&mut self, time: Millis) {
        self.hellos.announcement = self.hellos.announcement.min(time);
    }

    /// When a hello is next to be sent, or a throttled one handled.
    pub(crate) fn next_hello_wake(&self, config: &EngineConfig) -> Millis {
        let throttled = self
            .late_hello
            .as_ref()
            .map(|_| self.rates.hellos.free_at());
        let others = throttled.into_iter().chain(self.reply_at(config));
        others.fold(self.announcement_at(config), Millis::min)
    }

    fn announcement_at(&self, config: &EngineConfig) -> Millis {
        self.next_pause(self.hellos.announcement, config.response_timeout)
    }

    fn reply_at(&self, config: &EngineConfig) -> Option<Millis> {
        Some(self.next_pause(self.hellos.reply?, config.level_hello_interval))
    }

    /// The first pause in the transfer from `due` on, at most `max_delay` later.
    fn next_pause(&self, due: Millis, max_delay: Millis) -> Millis {
        let deadline = due.saturating_add(max_delay);
        match self.is_quiet() && self.inbox.is_empty() {
            true => self.hellos.busy_until.clamp(due, deadline),
            false => deadline,
        }
    }
}

impl Engine {
    fn hello_weight(&self) -> u64 {
        let count = self.collections.len();
        let listed = count.min(MAX_HELLO_COLLECTIONS);
        let name_bytes = self.collections.name_bytes() / count.max(1) * listed;
        1 + (listed / COLLECTIONS_PER_WEIGHT).max(name_bytes / NAME_BYTES_PER_WEIGHT) as u64
    }

    /// How long commits are coalesced before a hello announces them.
    pub(crate) fn hello_delay(&self) -> Millis {
        self.config.hello_after_commit * self.hello_weight()
    }

    /// Postpones hellos to a peer whose message is part of a bulk transfer.
    pub(crate) fn note_transfer(&mut self, id: PeerId, message: &PeerMessage, now: Millis) {
        let pause = match message {
            PeerMessage::Sync(Message::Versions(_) | Message::Reconcile(_)) => self.hello_delay(),
            PeerMessage::Sync(Message::Want(_)) => self.hello_delay().max(ROUND_TRIP),
            _ => return,
        };
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.hellos.busy_until = peer.hellos.busy_until.max(now + pause);
        }
    }

    /// Handles a peer's hello. Over the rate limit only the newest is kept, to be handled later;
    /// the peer's other messages do not wait for it.
    pub(crate) fn on_hello(&mut self, id: PeerId, mut hello: Hello, now: Millis) {
        let (initiates, weight) = (self.initiates(id), self.hello_weight());
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.holds = Some(hello.holds.clone());
        peer.depth = hello.depth;
        // The hello that this one replaces may still need its answer.
        hello.reply &= peer.late_hello.take().is_none_or(|late| late.reply);
        if initiates || !hello.reply {
            if peer.rates.hellos.free_at() > now {
                peer.late_hello = Some(hello);
                self.record(Metric::Limited("hello_rate"));
            } else {
                (0..weight).for_each(|_| peer.rates.hellos.charge(1, now));
                self.compare_sums(id, &hello, now);
            }
        }
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.count_names();
        }
    }

    /// Answers a hello and, as initiator, queues the collections that differ.
    fn compare_sums(&mut self, id: PeerId, hello: &Hello, now: Millis) {
        let (initiates, mut differing) = (self.initiates(id), self.differing(hello));
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if !hello.reply {
            // The opening hellos cross, and ours already starts an initiating peer's sessions. A reply
            // right behind it would make the peer repeat them and download everything twice.
            let repeats_greeting = !initiates && hello.depth == Depth::Full;
            let greeted_at = peer.hellos.greeted_at.filter(|_| repeats_greeting);
            let earliest = greeted_at.map_or(now, |at| at + ROUND_TRIP);
            peer.hellos.reply.get_or_insert(earliest.max(now));
        }
        let reply_at = peer.reply_at(&self.config);
        let replies_now = reply_at.is_some_and(|at| at <= now || differing.is_empty());
        if initiates {
            differing.retain(|name| peer.sessions.iter().all(|it| it.collection != *name));
            // A full-size hello may be one page of many, and then says nothing about the rest.
            let is_page = hello.sums.len() >= MAX_HELLO_COLLECTIONS;
            if is_page && now < peer.hellos.next_full_comparison {
                differing.retain(|name| hello.sums.contains_key(name.as_str()));
                let omitted = peer
                    .queued_sessions
                    .iter()
                    .filter(|name| !hello.sums.contains_key(name.as_str()));
                if peer.name_bytes < MAX_QUEUED_NAME_BYTES {
                    differing.extend(omitted.cloned());
                }
            } else {
                peer.hellos.next_full_comparison = now + self.config.hello_interval;
            }
            peer.queued_sessions = differing.into_iter().collect();
        }
        if replies_now {
            self.send_hello(id, true, now);
        }
    }

    /// The collections that both sides hold and whose sums differ or are missing.
    fn differing(&self, hello: &Hello) -> Vec<String> {
        let here = self.filter.holds();
        let holds = |name: &str| hello.holds.includes(name) && here.includes(name);
        let theirs = hello.sums.iter().filter(|(name, sum)| {
            holds(name)
                && (sum.is_none() || self.collections.fingerprint(name, hello.depth) != **sum)
        });
        let unnamed = self
            .collections
            .names()
            .filter(|name| holds(name) && !hello.sums.contains_key(*name));
        theirs
            .map(|(name, _)| name.to_string())
            .chain(unnamed.map(str::to_owned))
            .collect()
    }

    /// Whether this host initiates with a peer: its DID sorts first (05 §6.2).
    pub(crate) fn initiates(&self, id: PeerId) -> bool {
        self.peers.get(&id).is_some_and(|peer| self.node < peer.did)
    }

    /// Sends a hello with the committed sums.
    pub(crate) fn send_hello(&mut self, id: PeerId, reply: bool, now: Millis) {
        let initiates = self.initiates(id);
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if reply {
            peer.hellos.reply = None;
        }
        // The initiator's reply starts no exchange, so it cannot replace an announcement.
        if !(reply && initiates) {
            peer.hellos.announcement = now + self.config.hello_interval;
        }
        // A peer that initiates learns of collections only from hellos, so it gets all pages at first.
        let is_first = peer.hellos.greeted_at.is_none();
        peer.hellos.greeted_at.get_or_insert(now);
        let pages = if is_first && !initiates { MAX_PAGES } else { 1 };
        let depth = peer.depth;
        let mut named = 0;
        for _ in 0..pages {
            let holds = self.filter.holds();
            let sums = self.collections.fingerprints(holds, depth, self.hello_from);
            let system = sums.iter().filter(|(name, _)| is_system(name)).count();
            let system = system.min(MAX_PINNED);
            let rotating = sums.len() - system;
            let hello = self.enveloped(|out| write_hello(out, holds, sums, reply));
            self.hello_from = self.hello_from.wrapping_add(rotating);
            self.send_enveloped(id, hello);
            named += rotating;
            let is_full = self
                .peers
                .get(&id)
                .is_none_or(|peer| peer.backlog > self.config.max_backlog_bytes);
            if is_full || rotating == 0 || system + named >= self.collections.len() {
                break;
            }
        }
    }

    /// Handles a peer's throttled hello, or sends it the hello that is due.
    pub(crate) fn tick_hellos(&mut self, id: PeerId, now: Millis) {
        let is_ingesting = self.pipeline.batch_count(id) > 0;
        let pause = now + self.hello_delay();
        let config = &self.config;
        let peer = self.peers.get_mut(&id);
        let Some(peer) = peer.filter(|peer| peer.next_hello_wake(config) <= now) else {
            return;
        };
        if is_ingesting {
            peer.hellos.busy_until = peer.hellos.busy_until.max(pause);
        }
        let is_allowed = peer.rates.hellos.free_at() <= now;
        if let Some(hello) = peer.late_hello.take_if(|_| is_allowed) {
            self.on_hello(id, hello, now);
            self.to_poll.insert(id);
        } else if peer.reply_at(config).is_some_and(|at| at <= now) {
            self.send_hello(id, true, now);
        } else if peer.announcement_at(config) <= now {
            match peer.backlog > config.max_backlog_bytes {
                true => peer.hellos.announcement = now + config.hello_after_skip,
                false => self.send_hello(id, false, now),
            }
        }
    }
}
