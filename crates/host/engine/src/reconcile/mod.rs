//! Finds and transfers the differences between the host and its peers (05 §6).
//!
//! [`ItemSets`] is the host's side of every comparison: the sums of all collections, and a cache of
//! their items. [`PeerSync`] is the exchange with one peer:
//!
//! ```text
//! hello ─▶ sums differ ─▶ session (Negentropy) ─┬▶ wants:  request what the host lacks ─┬▶ hello
//!                                               └▶ offers: send what the peer lacks ────┘
//! ```
//!
//! The side whose DID sorts first initiates (`initiator`); the other only responds (`responder`).
//!
//! Invariants:
//!
//! - Sums and items cover committed rows only. Runs are read while no commit is in flight, and
//!   items that a read returns ahead of the sums are filtered out.
//! - A collection is not reconciled again while its previous differences are in transit, so a slow
//!   peer is sent nothing twice. That includes the versions that a peer without items has yet to
//!   request (`first_downloads`).
//! - The ids tracked for one peer are bounded. A session that finds more ends early, and a later
//!   one finds the rest.
//! - The host never completes a request in a way that confirms a write it has not stored
//!   (`confirmation`).
//! - A hello is complete, or says that it is not, or is not sent (`listing`).
//! - A partial copy's own requests cause no loop (`gaps`) and few duplicates (`deliveries`).
//! - An app gets its access changes first, and in an order that it can take in (`history_offers`).
//! - Records of another sync version are offered again ever less often (`refusals`).
//! - During a restore, sessions that could cause an upload stay queued for up to a minute. The
//!   peer's own requests for those collections stay open, so they confirm nothing.
//! - A peer does not time out while the host has unhandled input from it (04 §7.2).

mod collections;
mod confirmation;
mod deliveries;
mod first_downloads;
mod gaps;
mod hello;
mod history_offers;
mod id_set;
mod initiator;
mod item_cache;
mod item_sets;
mod listing;
mod offers;
mod priority;
mod refusals;
mod responder;
mod reversal;
mod session;
mod versions_message;
mod wants;

use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::protocol::Protocol;
use rows::StoredVersion;

use confirmation::{Unstored, Withheld};
use deliveries::Deliveries;
use first_downloads::FirstDownloads;
use gaps::Gaps;
use hello::Hellos;
pub(crate) use hello::{Comparison, HELLO_AFTER_SKIP};
use initiator::Sessions;
pub(crate) use item_sets::ItemSets;
use offers::Offers;
use refusals::Refusals;
use responder::{Response, SlowedWants};
use reversal::{Discards, Reversals};
pub(crate) use wants::MessageSizes;
use wants::WantQueue;

use crate::access::Judge;
use crate::config::EngineConfig;
use crate::connection::{PeerIo, RESPONSE_TIMEOUT};
use crate::event::Millis;
use crate::ingest::Ingest;
use crate::memory;
use crate::reads::StoreReads;

/// The sync state of one peer. It is dropped on disconnect (05 §6.1).
#[derive(Debug)]
pub(crate) struct PeerSync {
    config: Arc<EngineConfig>,
    hellos: Hellos,
    sessions: Sessions,
    wants: WantQueue,
    offers: Offers,
    response: Response,
    slowed_wants: SlowedWants,
    unstored: Unstored,
    withheld: Withheld,
    discards: Discards,
    reversals: Reversals,
    first_downloads: FirstDownloads,
    gaps: Gaps,
    deliveries: Deliveries,
    refusals: Refusals,
    /// The sync version of the peer's last hello.
    protocol: Protocol,
    /// Memory used by collection names in the peer's hellos. Cached, because there can be thousands.
    name_bytes: usize,
}

impl PeerSync {
    pub(crate) fn new(config: Arc<EngineConfig>, sizes: &MessageSizes, now: Millis) -> PeerSync {
        PeerSync {
            hellos: Hellos::new(config.hellos_per_minute, now),
            sessions: Sessions::default(),
            wants: WantQueue::new(sizes.ids_per_want()),
            offers: Offers::default(),
            response: Response::None,
            slowed_wants: SlowedWants::default(),
            unstored: Unstored::default(),
            withheld: Withheld::default(),
            discards: Discards::default(),
            reversals: Reversals::default(),
            first_downloads: FirstDownloads::default(),
            gaps: Gaps::default(),
            deliveries: Deliveries::default(),
            refusals: Refusals::default(),
            protocol: Protocol::LATEST,
            name_bytes: 0,
            config,
        }
    }

    /// Sends every request, offer and hello that has become possible.
    pub(crate) fn poll(
        &mut self,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
        reads: &mut StoreReads,
        judge: &Judge,
    ) {
        self.send_hello_pages(io, sets, ingest);
        for (request, collection) in self.first_downloads.take_released() {
            self.reverse_session(request, &collection, sets);
        }
        self.start_sessions(io, sets, ingest);
        let is_ingesting = ingest.is_ingesting_from(io.id());
        // Otherwise the missing dependencies may still arrive without a request.
        if !is_ingesting && !self.sessions.has_active() {
            let did = io.did();
            self.trace_dependencies(io, ingest);
            let is_needed = |id| ingest.waiting().needs(&id) && !ingest.was_refused(did, id);
            self.wants.queue_dependencies(is_needed);
        }
        let only_full = self.sessions.expects_results();
        self.wants.send(only_full, io, &self.config);
        let has_message = !only_full || self.offers.ids().len() >= self.config.ids_per_request;
        // The generations of an app's history span its collections.
        let is_gathering = !self.interests().checks_files && self.sessions.is_comparing_history();
        if has_message && !is_gathering {
            self.offers.poll(io, reads, judge, &self.config);
        }
        self.slowed_wants
            .poll(io.is_backlogged(&self.config), io, reads);
        let is_level = !is_ingesting && self.is_quiet();
        // A client that gets its answer counts as synced, so its waiting versions are stored first.
        if is_level && !ingest.is_retrying_for(io.id()) {
            self.reversals.complete(&self.discards, io);
        }
        self.release_wants(io, ingest);
        self.send_level_hello(is_level, io, sets, ingest);
    }

    /// Runs the timers of transfers. `has_input` is whether the peer's inbox has messages.
    pub(crate) fn tick(
        &mut self,
        has_input: bool,
        io: &mut PeerIo<'_>,
        sets: &ItemSets,
        ingest: &Ingest,
    ) {
        self.expire_requests(has_input, io, sets, ingest);
        self.expire_first_downloads(has_input, io);
        self.offers.tick(io);
        self.withheld.expire(io.now());
        self.hellos.tick_level(io, &self.config);
    }

    /// When [`PeerSync::tick`] or [`PeerSync::tick_hellos`] is next due.
    pub(crate) fn next_wake(&self, has_input: bool) -> Millis {
        let requests = self
            .sessions
            .awaited_since()
            .chain(self.wants.waiting_since());
        let timeouts = requests.map(|since| since + RESPONSE_TIMEOUT);
        let timers = timeouts.chain(self.offers.next_wake());
        let timers = timers.chain(self.wants.late_until());
        let timers = timers.chain(self.hellos.level_at());
        let timers = timers.chain(self.first_downloads.idle_at());
        let timers = timers.chain(self.withheld.next_expiry());
        timers.fold(self.next_hello_wake(has_input), Millis::min)
    }

    /// Replaces the noted ids that are waiting versions with the absent versions that they need.
    fn trace_dependencies(&mut self, io: &mut PeerIo<'_>, ingest: &Ingest) {
        let waiting = ingest.waiting();
        let stalled = self.wants.take_dependencies(|id| waiting.contains(id));
        if stalled.is_empty() {
            return;
        }
        let (mut absent, edges) = waiting.absent_dependencies(stalled);
        io.charge(self.config.costs.round(edges * size_of::<ContentId>()));
        absent.retain(|id| !self.discards.includes(id));
        self.wants.note_dependencies(absent);
    }

    /// Remembers missing dependencies, to be requested once the peer is quiet (05 §8).
    pub(crate) fn note_dependencies(&mut self, ids: Vec<ContentId>) {
        self.wants.note_dependencies(ids);
    }

    /// Records whether a quota discarded a version that the peer sent.
    pub(crate) fn record_outcome(&mut self, id: ContentId, collection: &str, is_discarded: bool) {
        self.discards.record(id, collection, is_discarded);
    }

    /// Forgets the discarded versions, which the next reconciliation finds again.
    pub(crate) fn on_quota_freed(&mut self, now: Millis) {
        // The open requests of any other peer can still be completed.
        if !self.discards.is_empty() {
            self.discards = Discards::default();
            self.reversals = Reversals::default();
        }
        self.hello_by(now + HELLO_AFTER_SKIP);
    }

    /// Whether the peer has asked for a version that it cannot get.
    pub(crate) fn has_gap(&self) -> bool {
        !self.gaps.is_empty()
    }

    pub(crate) fn on_credit(&mut self, bytes: usize) {
        self.offers.on_credit(bytes);
    }

    /// Cancels all transfers with a peer that lost read access.
    pub(crate) fn cancel_transfers(&mut self) {
        self.sessions = Sessions::default();
        self.wants.clear();
        self.offers = Offers::default();
        self.refusals = Refusals::default();
        self.first_downloads = FirstDownloads::default();
        self.hellos.cancel();
        self.count_names();
    }

    /// The number of ids in sessions, wants and offers.
    pub(crate) fn tracked_ids(&self) -> usize {
        self.sessions.tracked_ids() + self.wants.ids().len() + self.offers.ids().len()
    }

    /// Approximate heap memory in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.tracked_ids() * memory::TRACKED_ID
            + self.wants.ids().name_bytes()
            + self.offers.ids().name_bytes()
            + self.name_bytes
            + self.sessions.memory()
            + self.response.memory()
            + self.slowed_wants.memory()
            + self.hellos.page_memory()
            + self.unstored.memory()
            + self.withheld.memory()
            + self.discards.memory()
            + self.reversals.memory()
            + self.first_downloads.memory()
            + self.gaps.memory()
            + self.deliveries.memory()
            + self.refusals.memory()
    }

    /// Whether another engine could take the peer over: neither side waits for a reply, and no
    /// state is needed to avoid confirming a discarded write.
    pub(crate) fn is_between_exchanges(&self) -> bool {
        self.is_quiet()
            && !self.is_responding()
            && !self.wants.has_expired()
            && self.slowed_wants.is_empty()
            && !self.hellos.is_between_pages()
            && self.withheld.is_empty()
            && self.discards.is_empty()
            && self.reversals.is_empty()
            && !self.first_downloads.is_running()
    }

    /// Whether no session, want or offer is pending (05 §6.5).
    fn is_quiet(&self) -> bool {
        self.sessions.is_empty() && self.wants.ids().is_empty() && self.offers.ids().is_empty()
    }

    /// Returns the `versions` of a read that the peer is to be sent, in sending order.
    fn select_versions<'a>(
        &mut self,
        versions: &'a [StoredVersion],
        now: Millis,
    ) -> Vec<&'a StoredVersion> {
        let is_system = |version: &StoredVersion| version.collection.starts_with("sys.");
        if self.hellos.follows_lines() && !versions.iter().all(is_system) {
            self.deliveries.select(versions, now)
        } else {
            versions.iter().collect()
        }
    }

    fn count_names(&mut self) {
        let names = self.hellos.names();
        self.name_bytes = names.map(|name| memory::NAME + name.len()).sum();
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use minca_sync::message::{Extent, Hello, Holds, Message};
    use minca_sync::shallow::Depth;

    use super::*;
    use crate::fixtures::{Bench, idle_ingest};

    #[test]
    fn a_hello_over_the_rate_limit_is_answered_late() {
        let config = Arc::new(EngineConfig {
            hellos_per_minute: 1,
            ..EngineConfig::default()
        });
        let mut bench = Bench::new(&config);
        let ingest = &idle_ingest(&config);
        let sets = &mut ItemSets::new(Vec::new(), Arc::clone(&config));
        let mut sync = PeerSync::new(Arc::clone(&config), &MessageSizes::new(&config), 0);
        sync.send_hello(false, &mut bench.io(0), sets, ingest);
        bench.sent();

        for replies in [1, 0] {
            let hello = Hello {
                checks_files: false,
                is_restoring: false,
                protocol: Protocol::LATEST,
                extent: Extent::Unstated,
                holds: Holds::All,
                sums: Default::default(),
                reply: false,
                depth: Depth::Full,
            };
            sync.on_hello(hello, false, &mut bench.io(0), sets, ingest);
            assert_eq!(bench.sent().len(), replies);
        }
        assert_eq!(sync.next_wake(false), 60_000);
        sync.tick_hellos(false, &mut bench.io(60_000), sets, ingest);
        assert_matches!(&bench.sent()[..], [Message::Hello(hello)] if hello.reply);
    }
}
