//! Record sync with one peer (05 §6, §7, §9).
//!
//! The two sides exchange hellos with a sum per collection. The side with the lower DID then
//! reconciles each differing collection ([`sessions`]), sends the versions that the peer lacks
//! ([`batches`]) and requests those that it lacks itself ([`wants`]).
//!
//! Nothing is compared until the peer's list of sums is complete ([`hellos`]). Only earlier
//! releases of the host send a part of their list without saying so. Neither side can then rely on
//! the other to see a difference, so this device reconciles in either order of the DIDs.

mod batches;
mod hellos;
mod refusals;
mod sessions;
mod wants;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_record::version::Version;
use minca_sync::message::{
    Hello, Holds, Joined, MAX_HELLO_COLLECTIONS, MAX_IDS, ReconcileReply, Reconciled, RequestId,
    Want, is_system, write_versions,
};
use minca_sync::sum::Sum;

pub(super) use batches::MAX_BATCH_BYTES;
pub(super) use sessions::respond_to_round;
pub(super) use wants::Wanted;

use super::context::Context;
use super::event::{Event, SyncStatus};
use crate::storage::local_store::LocalStore;
use hellos::Hellos;
use refusals::Refusals;
use sessions::{SessionResult, Sessions};
use wants::Wants;

/// If no `stored` message arrives within this time, the peer is assumed to have finished ingesting
/// the versions sent to it.
const ACK_TIMEOUT_MS: u64 = 5_000;

/// The memory limit for the collections that only earlier excerpts have named, which the peer can
/// invent.
const MAX_EARLIER_NAME_BYTES: usize = 4 << 20;

/// The memory that a collection name takes in addition to its bytes.
const NAME_OVERHEAD_BYTES: usize = 64;

/// The state of record sync with one peer.
#[derive(Debug, Default)]
pub(super) struct RecordSync {
    /// The collections that the peer holds. `None` before its first hello.
    holds: Option<Holds>,
    /// A collection that this device has and that the peer does not hold.
    not_held: Option<Box<str>>,
    /// Collections that are known to differ.
    differing: BTreeSet<Box<str>>,
    /// Those of `differing` in which the peer lacks only unacknowledged versions, and has no
    /// others.
    trailing: BTreeSet<Box<str>>,
    /// Collections whose session, or the requests that follow it, have not finished.
    in_progress: BTreeSet<Box<str>>,
    /// Collections whose session or requests failed. They are not level until a hello compares them
    /// again.
    aborted: BTreeSet<Box<str>>,
    /// Whether a memory limit has dropped some of the peer's versions, or requests for them. The
    /// peer is not level until a hello compares all collections again.
    has_dropped: bool,
    /// Whether the peer may have versions that the compared sums did not include.
    is_restoring: bool,
    /// Whether the peer's last hello said that it is restoring.
    is_peer_restoring: bool,
    /// Whether any of its hellos did.
    has_peer_restored: bool,
    hellos: Hellos,
    sessions: Sessions,
    /// The results of the sessions that have ended. They wait for those of other small collections,
    /// to share messages with them, at most until the next tick.
    found: Vec<SessionResult>,
    wants: Wants,
    refusals: Refusals,
    /// Versions sent but not yet acknowledged, with their collections.
    unacknowledged: BTreeMap<ContentId, Box<str>>,
    /// Those of `unacknowledged` that were sent before the last [`mark`](RecordSync::mark).
    marked: HashSet<ContentId>,
    /// When versions were last sent after a session, or last acknowledged.
    last_transfer_at: u64,
}

impl RecordSync {
    pub(super) fn status(&self) -> SyncStatus {
        if self.is_restoring {
            SyncStatus::Restoring
        } else {
            self.status_so_far()
        }
    }

    /// Returns whether this device has the access changes that the peer's last hello summed.
    pub(super) fn has_access_history(&self) -> bool {
        let is_level = |name: &&str| {
            !self.differing.contains(*name)
                && !self.in_progress.contains(*name)
                && !self.aborted.contains(*name)
        };
        self.holds.is_some() && !self.has_dropped && ACCESS_COLLECTIONS.iter().all(is_level)
    }

    /// Returns the status for the versions that a restoring peer has loaded so far.
    pub(super) fn status_so_far(&self) -> SyncStatus {
        let is_idle = self.sessions.is_empty() && self.found.is_empty() && self.wants.is_empty();
        match self.unacknowledged.len() {
            _ if self.holds.is_none() => SyncStatus::NoHello,
            _ if !is_idle || !self.differing.is_subset(&self.trailing) => SyncStatus::InProgress,
            _ if !self.aborted.is_empty() || self.has_dropped => SyncStatus::InProgress,
            0 if self.not_held.is_some() => SyncStatus::NotHeld,
            0 => SyncStatus::Level,
            count => SyncStatus::Unacknowledged(count),
        }
    }

    pub(super) fn collection_not_held(&self) -> Option<&str> {
        self.not_held.as_deref()
    }

    pub(super) fn unacknowledged_count(&self) -> usize {
        self.unacknowledged.len()
    }

    pub(super) fn mark(&mut self) {
        self.marked = self.unacknowledged.keys().copied().collect();
    }

    pub(super) fn marked_count(&self) -> usize {
        self.marked.len()
    }

    /// Whether the peer is known to be a node of upstream.
    pub(super) fn is_upstream(&self) -> bool {
        self.hellos.is_upstream()
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.sessions.is_empty() || !self.wants.is_empty() || !self.in_progress.is_empty()
    }

    pub(super) fn await_hello(&mut self) {
        self.holds = None;
    }

    /// Returns whether to push a version to the peer, and if so records it as unacknowledged.
    /// Before its first hello, the peer is assumed to hold every collection.
    pub(super) fn track_push(&mut self, version: &Version, cx: &mut Context) -> bool {
        let collection = version.collection();
        let is_held = self
            .holds
            .as_ref()
            .is_none_or(|holds| holds.includes(collection));
        if is_held {
            self.unacknowledged.insert(version.id(), collection.into());
            cx.progress.note_sent(version.id());
        } else {
            self.not_held = Some(collection.into());
        }
        is_held
    }

    /// Sends versions in batches, the access changes and keys first.
    pub(super) fn push_batches(&mut self, versions: &[Version], cx: &mut Context) {
        let held = versions
            .iter()
            .filter(|version| self.track_push(version, cx));
        let (system, records): (Vec<&Version>, _) =
            held.partition(|version| is_system(version.collection()));
        for versions in [system, records] {
            for (_, batch) in batches::split_newest_first(&versions, cx.max_batch_bytes) {
                cx.send(|out| write_versions(out, None, batch.iter().map(Vec::as_slice)));
            }
        }
    }

    /// Sends this device's sums, which the peer answers with its own.
    pub(super) fn send_hello(&mut self, store: &LocalStore, cx: &mut Context) {
        self.hellos.send(false, store, cx);
    }

    /// Handles the peer's hello, or one of its pages.
    pub(super) fn on_hello(&mut self, hello: Hello, store: &mut LocalStore, cx: &mut Context) {
        match self.hellos.receive(hello, store) {
            Joined::Pending => {}
            Joined::Incomplete => {
                self.await_hello();
                self.hellos.request(store, cx);
            }
            Joined::Hello {
                hello,
                is_truncated,
            } => {
                self.compare_sums(hello, store, cx);
                self.has_dropped |= is_truncated;
                if self.hellos.owes_list() {
                    self.hellos.send(false, store, cx);
                }
            }
        }
    }

    /// Compares the peer's sums with ours and starts reconciling the collections that differ (05
    /// §6.2).
    fn compare_sums(&mut self, hello: Hello, store: &mut LocalStore, cx: &mut Context) {
        // A host admits nobody before it has restored the access history.
        let needs_records = !matches!(cx.holds, Holds::Only(names) if names.is_empty());
        // A session that began during the restore compares only a part of the versions.
        self.is_restoring &= !self.in_progress.is_empty();
        self.is_peer_restoring = hello.is_restoring && needs_records;
        self.is_restoring |= self.is_peer_restoring;
        self.has_peer_restored |= self.is_peer_restoring;

        let mut names: BTreeSet<Box<str>> = hello.sums.keys().cloned().collect();
        names.extend(store.sums().map(|(name, _)| Box::from(name)));
        let is_excerpt = is_unmarked_excerpt(&hello);
        let has_dropped_names = is_excerpt && !self.add_earlier_names(&mut names);
        // Such a host lists every collection only when a device connects.
        let misses_restored = is_excerpt && self.has_peer_restored && !self.is_peer_restoring;
        names.retain(|name| cx.holds.includes(name) && hello.holds.includes(name));
        let initiates = cx.local < cx.peer
            || (!hello.extent.is_stated() && names.len() >= MAX_HELLO_COLLECTIONS);
        let pending = cx.pending.sent_by(cx.peer);
        let if_stored = self.refusals.sums_if_stored(store, pending);
        let (mut level, mut differing): (BTreeSet<_>, _) = names.into_iter().partition(|name| {
            let sums = [Some(store.sum(name)), if_stored.get(&**name).copied()];
            let mut sums = sums.into_iter().flatten().filter(|sum| sum.count() > 0);
            sums.any(|sum| hello.sums.get(name) == Some(&Some(sum.fingerprint())))
        });
        let trailing = self.trailing_collections(&hello, if_stored, store);

        // Equal sums acknowledge every version that they include (05 §9).
        let confirmations = store.confirmations();
        let unconfirmed_in = |name: &str| confirmations.versions_not_at(&cx.peer, name);
        let in_level = level.iter().flat_map(|name| unconfirmed_in(name));
        let in_trailing = trailing
            .iter()
            .flat_map(|name| unconfirmed_in(name))
            .filter(|id| !self.unacknowledged.contains_key(id));
        confirm_own(in_level.chain(in_trailing).collect(), store, cx);

        if initiates && is_excerpt && self.holds.is_none() && differing.is_empty() {
            // More excerpts may be in transit. The peer's answer to a session arrives after all of
            // them.
            differing.extend(level.pop_first());
        }
        self.not_held = store
            .sums()
            .find(|(name, sum)| sum.count() > 0 && !hello.holds.includes(name))
            .map(|(name, _)| Box::from(name));
        // The peer never acknowledges a version of a collection that it does not hold.
        self.unacknowledged.retain(|id, collection| {
            if level.contains(collection) {
                cx.progress.note_acknowledged(id);
            }
            hello.holds.includes(collection) && !level.contains(collection)
        });
        self.marked
            .retain(|id| self.unacknowledged.contains_key(id));
        self.trailing = trailing;
        self.holds = Some(hello.holds);
        // Sessions in progress continue regardless of the new sums.
        self.differing = differing;
        // A collection that is still in progress gets no new session from this hello.
        self.aborted
            .retain(|name| self.differing.contains(name) && self.in_progress.contains(name));
        self.has_dropped &= !self.in_progress.is_empty();
        self.has_dropped |= has_dropped_names || misses_restored;
        if self.differing.is_empty() || initiates {
            let unstarted = self.differing.difference(&self.in_progress);
            self.sessions.set_queue(unstarted.cloned());
            self.start_sessions(store, cx);
        } else if !hello.reply && !self.hellos.owes_list() {
            self.hellos.send(true, store, cx);
        }
    }

    /// Returns the collections whose sums match once the unacknowledged versions are left out. The
    /// sums of a device that writes without pause never match otherwise. `sums` overrides those of
    /// the store.
    fn trailing_collections<'a>(
        &'a self,
        hello: &Hello,
        mut sums: HashMap<&'a str, Sum>,
        store: &LocalStore,
    ) -> BTreeSet<Box<str>> {
        for (id, name) in &self.unacknowledged {
            let sum = sums.entry(name).or_insert_with(|| store.sum(name));
            sum.remove(id.digest());
        }
        sums.retain(|name, sum| match hello.sums.get(*name) {
            Some(fingerprint) => *fingerprint == Some(sum.fingerprint()),
            None => sum.count() == 0 && !is_unmarked_excerpt(hello),
        });
        sums.into_keys().map(Box::from).collect()
    }

    /// Adds the collections that earlier hellos found to differ. Returns whether all of them fit.
    fn add_earlier_names(&self, names: &mut BTreeSet<Box<str>>) -> bool {
        let mut bytes = 0;
        for name in &self.differing {
            if !names.contains(name) {
                bytes += name.len() + NAME_OVERHEAD_BYTES;
                if bytes > MAX_EARLIER_NAME_BYTES {
                    return false;
                }
                names.insert(name.clone());
            }
        }
        true
    }

    /// Handles the peer's acknowledgement of versions.
    pub(super) fn on_stored(
        &mut self,
        ids: Vec<ContentId>,
        store: &mut LocalStore,
        cx: &mut Context,
    ) {
        self.last_transfer_at = cx.now;
        for id in &ids {
            let was_awaited = self.unacknowledged.remove(id).is_some();
            self.marked.remove(id);
            // Only `progress` knows the versions that answered a `want`.
            if cx.progress.note_acknowledged(id) || was_awaited {
                cx.outbox.gains.note_acknowledged(*id);
            }
        }
        self.start_sessions(store, cx);
        confirm_own(ids, store, cx);
    }

    /// Handles the peer's response to a reconciliation round.
    pub(super) fn on_reconciled(
        &mut self,
        response: Reconciled,
        store: &mut LocalStore,
        cx: &mut Context,
    ) {
        let is_not_held = response.reply == ReconcileReply::NotHeld;
        if let Some(result) = self.sessions.on_response(response, store, cx) {
            if is_not_held && result.is_aborted {
                // The peer's sums show whether the collection is level.
                self.hellos.request(store, cx);
            }
            let unconfirmed = store
                .confirmations()
                .versions_not_at(&cx.peer, &result.collection);
            // The session also acknowledges the versions that it found at the peer (05 §9).
            confirm_own(result.shared_among(unconfirmed, store), store, cx);
            self.end_session(result, store, cx);
        }
        if !self.found.is_empty() && !self.sessions.expects_results() {
            self.transfer_differences(store, cx);
        }
    }

    /// See [`Wants::on_response`].
    pub(super) fn on_want_response(
        &mut self,
        id: RequestId,
        batch: &mut Vec<Value>,
    ) -> Option<Vec<Wanted>> {
        self.wants.on_response(id, batch)
    }

    /// See [`Wants::request`].
    pub(super) fn request(&mut self, wanted: impl IntoIterator<Item = Wanted>, cx: &mut Context) {
        self.has_dropped |= self.wants.request(wanted, cx);
    }

    /// Records that a pending version from the peer was evicted.
    pub(super) fn mark_evicted(&mut self) {
        self.has_dropped = true;
    }

    /// Records that a version from the peer was refused when the history had `history_len` changes.
    /// Until the history grows, it is requested again only for a successor, because the peer may
    /// then have it as a stub.
    pub(super) fn mark_refused(&mut self, id: ContentId, collection: Box<str>, history_len: usize) {
        self.refusals.insert(id, collection, history_len);
    }

    /// Reconciles again if the history grew after a refusal, since a new change may have struck the
    /// definition that caused it.
    pub(super) fn retry_refused(
        &mut self,
        history_len: usize,
        store: &LocalStore,
        cx: &mut Context,
    ) {
        if self.status_so_far() != SyncStatus::InProgress && self.refusals.is_stale(history_len) {
            self.refusals = Refusals::default();
            self.hellos.send(false, store, cx);
        }
    }

    /// Aborts the sessions and `want`s that have timed out, and starts queued ones.
    pub(super) fn tick(&mut self, store: &mut LocalStore, cx: &mut Context) {
        for collection in self.wants.expire(cx) {
            self.note_aborted(collection, cx);
        }
        for result in self.sessions.expire(cx) {
            self.end_session(result, store, cx);
        }
        self.transfer_differences(store, cx);
        self.start_sessions(store, cx);
        if self.status_so_far() == SyncStatus::Level {
            cx.progress.on_level();
        }
    }

    /// Marks collections as level once their session and requests have finished. After the last
    /// one, sends a single hello. It needs a reply only if a restore has ended meanwhile.
    pub(super) fn finish_collections(&mut self, store: &LocalStore, cx: &mut Context) {
        let count_before = self.in_progress.len();
        self.in_progress.retain(|name| {
            let is_busy = self.sessions.is_running(name)
                || self.found.iter().any(|found| found.collection == *name)
                || self.wants.has_collection(name);
            if !is_busy {
                self.differing.remove(name);
            }
            is_busy
        });
        if count_before > 0 && self.in_progress.is_empty() && !self.sessions.has_queued() {
            let needs_reply = self.is_restoring && !self.is_peer_restoring;
            self.hellos.send(!needs_reply, store, cx);
        }
    }

    fn note_aborted(&mut self, collection: Box<str>, cx: &mut Context) {
        self.aborted.insert(collection.clone());
        let peer = cx.peer;
        cx.outbox.emit(Event::Aborted { peer, collection });
    }

    fn start_sessions(&mut self, store: &mut LocalStore, cx: &mut Context) {
        let is_ingesting = cx.now.saturating_sub(self.last_transfer_at) < ACK_TIMEOUT_MS;
        let is_ingesting_system =
            || is_ingesting && self.unacknowledged.values().any(|name| is_system(name));
        let started = self.sessions.start(is_ingesting_system, store, cx);
        self.in_progress.extend(started);
    }

    /// Keeps what a session has found for the next transfer. That includes the partial results of a
    /// failed session.
    fn end_session(&mut self, result: SessionResult, store: &mut LocalStore, cx: &mut Context) {
        if result.is_aborted {
            self.note_aborted(result.collection.clone(), cx);
        }
        // The other collections wait for the transfers of these.
        let is_urgent = is_system(&result.collection);
        self.found.push(result);
        let sizes = self
            .found
            .iter()
            .map(|found| found.have.len() + found.need.len());
        if is_urgent || sizes.map(|size| size.max(1)).sum::<usize>() >= MAX_IDS {
            self.transfer_differences(store, cx);
        }
        self.start_sessions(store, cx);
    }

    /// Sends the versions that the peer lacks and requests those that this device lacks, newest
    /// first in each collection.
    fn transfer_differences(&mut self, store: &LocalStore, cx: &mut Context) {
        let found = std::mem::take(&mut self.found);
        let have = found.iter().rev().flat_map(|found| &found.have);
        let have = have.filter(|id| !cx.progress.take_in_transit(id, cx.now));
        let have: Vec<_> = have.filter_map(|id| store.get(id)).collect();
        for version in &have {
            self.unacknowledged
                .insert(version.id(), version.collection().into());
        }
        for (ids, batch) in batches::split_newest_first(&have, cx.max_batch_bytes) {
            self.last_transfer_at = cx.now;
            for id in ids {
                cx.progress.note_sent(id);
            }
            cx.send(|out| write_versions(out, None, batch.iter().map(Vec::as_slice)));
        }

        let pending = cx.pending;
        let wanted = found.into_iter().map(|found| {
            let need = found.need.into_iter().rev().filter(|id| {
                !store.contains(id) && !pending.contains(id) && !self.refusals.contains(id)
            });
            (found.collection.into(), need.collect())
        });
        let wanted: Vec<Wanted> = wanted.collect();
        self.request(wanted, cx);
        self.finish_collections(store, cx);
    }
}

/// Records that the peer has those of `ids` that this device signed.
fn confirm_own(mut ids: Vec<ContentId>, store: &LocalStore, cx: &mut Context) {
    ids.retain(|id| store.is_own(id));
    if store.confirmations().confirm_versions(&ids, cx.peer) {
        cx.outbox.gains.note_new_data();
    }
}

/// Whether a hello may list only a part of its sender's collections without saying so.
fn is_unmarked_excerpt(hello: &Hello) -> bool {
    !hello.extent.is_stated() && hello.sums.len() >= MAX_HELLO_COLLECTIONS
}

/// Responds to a `want` with the requested versions that are stored and not in transit.
pub(super) fn respond_to_want(want: &Want, store: &LocalStore, cx: &mut Context) {
    let mut ids = Vec::new();
    let available = want
        .ids
        .iter()
        .filter(|id| !cx.progress.take_in_transit(id, cx.now))
        .filter_map(|id| store.get(id))
        .inspect(|version| ids.push(version.id()));
    let batch = batches::want_response(available, cx.max_batch_bytes);
    for id in ids.into_iter().take(batch.len()) {
        cx.progress.note_requested(id);
    }
    cx.send(|out| write_versions(out, Some(want.id), batch.iter().map(Vec::as_slice)));
}
