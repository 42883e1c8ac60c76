//! Validates, stores and acknowledges versions received from peers (05 §8).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::version::{VerifiedVersion, Version};
use minca_sync::message::{Holds, MAX_STORED_IDS, prepare_batch, write_stored};

use super::conflicts::track_lost_edits;
use super::context::Outbox;
use super::event::Event;
use super::gatekeeper::{Decision, Dependency, Gatekeeper, Refusal, claimed_id};
use super::pending::{PendingBuffer, PendingVersion};
use super::records::Wanted;
use super::reductions::ReductionSet;
use crate::storage::local_store::{DatabaseError, LocalStore, to_stub};

/// The follow-up work after a batch.
#[derive(Default)]
pub(super) struct IngestOutcome {
    /// Missing ancestors of the batch's pending versions, with their collections.
    pub(super) missing: Vec<Wanted>,
    /// The sender, claimed id and claimed collection of each refused version.
    pub(super) refused: Vec<(Did, ContentId, Box<str>)>,
    /// The senders of the pending versions that were evicted.
    pub(super) evicted_from: BTreeSet<Did>,
}

/// The ingestion of one inbound batch.
pub(super) struct Ingest<'a> {
    /// This device's session DID, as it appears in a version's `author`.
    author: &'a str,
    gatekeeper: &'a Gatekeeper,
    pending: &'a mut PendingBuffer,
    store: &'a mut LocalStore,
    outbox: &'a mut Outbox,
    /// Versions to acknowledge, including those that were already stored, grouped by sender.
    accepted: BTreeMap<Did, Vec<ContentId>>,
    /// Newly stored versions, by sender.
    new: BTreeMap<Did, Vec<ContentId>>,
    /// Pending versions whose dependency has arrived. They are decoded one at a time.
    unblocked: VecDeque<PendingVersion>,
    /// Whether an access change was added since the versions that wait for any were last judged.
    has_new_change: bool,
    /// Computed on demand, and again after an access change.
    own_reductions: Option<ReductionSet<'a>>,
    /// Computed like `own_reductions`.
    departures: Option<ReductionSet<'a>>,
    outcome: IngestOutcome,
}

impl<'a> Ingest<'a> {
    pub(super) fn new(
        author: &'a str,
        gatekeeper: &'a Gatekeeper,
        pending: &'a mut PendingBuffer,
        store: &'a mut LocalStore,
        outbox: &'a mut Outbox,
    ) -> Ingest<'a> {
        Ingest {
            author,
            gatekeeper,
            pending,
            store,
            outbox,
            accepted: BTreeMap::new(),
            new: BTreeMap::new(),
            unblocked: VecDeque::new(),
            has_new_change: false,
            own_reductions: None,
            departures: None,
            outcome: IngestOutcome::default(),
        }
    }

    /// Ingests the batch in the order of 05 §8. Accepted versions, including pending ones that they
    /// unblock, are committed and then acknowledged.
    pub(super) fn run(
        mut self,
        from: Did,
        batch: Vec<Value>,
        holds: &Holds,
    ) -> Result<IngestOutcome, DatabaseError> {
        for object in prepare_batch(batch, holds) {
            let id = claimed_id(&object);
            let collection: Box<str> = object.str_member("collection").unwrap_or_default().into();
            match self.gatekeeper.check(object) {
                Ok(verified) => self.receive(verified, from),
                Err(reason) => self.refuse(from, id, collection, reason),
            }
        }
        // A retry after every change would multiply the work for versions that anyone can sign.
        while std::mem::take(&mut self.has_new_change) {
            self.unblock(Dependency::AnyAccessChange);
            self.judge_unblocked();
        }
        self.store.commit()?;
        for (to, ids) in self.accepted {
            for ids in ids.chunks(MAX_STORED_IDS) {
                self.outbox.send(to, |out| write_stored(out, ids));
            }
        }
        for (from, ids) in self.new {
            self.outbox.emit(Event::Ingested { from, ids });
        }
        let is_missing = |id: &ContentId| !self.store.contains(id) && !self.pending.contains(id);
        for (_, ids) in &mut self.outcome.missing {
            ids.retain(is_missing);
        }
        Ok(self.outcome)
    }

    /// Judges a version of the batch, and then each pending version that this unblocks.
    fn receive(&mut self, verified: VerifiedVersion, from: Did) {
        // The signature alone proves that the line position is taken, whatever the decision.
        let id = verified.version.id();
        let author = verified.version.author();
        if author.as_str() == Some(self.author) && !self.store.contains(&id) {
            self.outbox.emit(Event::DeviceKeyReused { id });
        }
        self.judge(verified, BTreeSet::from([from]));
        self.judge_unblocked();
    }

    fn unblock(&mut self, dependency: Dependency) {
        self.unblocked.extend(self.pending.take(dependency));
    }

    fn judge_unblocked(&mut self) {
        while let Some(pending) = self.unblocked.pop_front() {
            if let Some((verified, senders)) = pending.decode() {
                self.judge(verified, senders);
            }
        }
    }

    /// Stages, defers or refuses a version.
    fn judge(&mut self, mut verified: VerifiedVersion, senders: BTreeSet<Did>) {
        match self.gatekeeper.judge(&verified, self.store) {
            Decision::Refuse(reason) => {
                let version = &verified.version;
                let id = verified.version.id();
                self.store.gaps().mark_refused(id);
                for sender in &senders {
                    self.refuse(*sender, Some(id), version.collection().into(), reason);
                }
                // A successor needs only the stub, which is judged separately (03 §5.2).
                let has_stub = !(version.is_stub() || version.retain() || version.deleted());
                if has_stub && self.pending.has_successor_of(id) {
                    verified.version = to_stub(version);
                    self.judge(verified, senders);
                }
            }
            Decision::Wait {
                dependency,
                missing,
            } => {
                if !missing.is_empty() {
                    let collection = verified.version.collection();
                    self.outcome.missing.push((collection.into(), missing));
                }
                let is_named = |account: &Did| self.gatekeeper.history().is_named(account);
                let evicted_from = self.pending.add(&verified, senders, dependency, is_named);
                self.outcome.evicted_from.extend(evicted_from);
            }
            Decision::Accept => self.accept(verified, senders),
        }
    }

    /// Stages an accepted version, and unblocks the versions that waited for it.
    fn accept(&mut self, verified: VerifiedVersion, senders: BTreeSet<Did>) {
        let id = verified.version.id();
        if !self.store.contains(&id) {
            self.unblock(Dependency::Version(id));
        }
        if self.gatekeeper.add_to_history(&verified) {
            self.has_new_change = true;
            self.own_reductions = None;
            self.departures = None;
        }
        self.keep_displaced_body(&verified.version);
        self.keep_concurrent_write(&verified.version);
        track_lost_edits(self.store, self.gatekeeper.space(), &verified.version);
        let is_new = self.store.stage(verified.version);
        for sender in senders {
            self.accepted.entry(sender).or_default().push(id);
            if is_new {
                self.new.entry(sender).or_default().push(id);
            }
        }
    }

    /// Keeps the body that staging `incoming` would drop, if this device has withdrawn the version that displaces it.
    /// A departure leaves no such device, so the device that wrote the body keeps it.
    fn keep_displaced_body(&mut self, incoming: &Version) {
        let Some((displaced, by)) = self.store.displacement(incoming) else {
            return;
        };
        let store = &*self.store;
        let hides = |reductions: &ReductionSet<'_>| {
            reductions.withdraws(&by, store) && !reductions.withdraws(&displaced, store)
        };
        let own = || ReductionSet::own(self.gatekeeper, store);
        let departures = || ReductionSet::departures(self.gatekeeper, store);
        if hides(self.own_reductions.get_or_insert_with(own))
            || (store.is_own(&displaced.id())
                && hides(self.departures.get_or_insert_with(departures)))
        {
            self.store.rescue_log_mut().keep(displaced);
        }
    }

    /// Keeps this device's write if `incoming` is concurrent, and is withdrawn or follows a withdrawn version. Such
    /// a branch can win by its length alone, and no other device may have the write.
    fn keep_concurrent_write(&mut self, incoming: &Version) {
        let store = &*self.store;
        let whole = store.whole_versions_at(incoming.key()).next();
        let Some(own) = whole.filter(|version| store.is_own(&version.id())) else {
            return;
        };
        let ancestors = store.ancestors(incoming);
        let follows_own = ancestors
            .take_while(|version| version.seq() >= own.seq())
            .any(|version| version.id() == own.id());
        if follows_own
            || store.contains(&incoming.id())
            || store.rescue_log().get(&own.id()).is_some()
        {
            return;
        }
        let reductions = ReductionSet::all(self.gatekeeper, store);
        let is_withdrawn = |version: &Version| reductions.withdraws(version, store);
        let previous = store.ancestors(incoming).next();
        if !is_withdrawn(&own)
            && (is_withdrawn(incoming) || previous.is_some_and(|version| is_withdrawn(&version)))
        {
            self.store.rescue_log_mut().keep(own);
        }
    }

    fn refuse(&mut self, from: Did, id: Option<ContentId>, collection: Box<str>, reason: Refusal) {
        self.outcome
            .refused
            .extend(id.map(|id| (from, id, collection)));
        self.outbox.emit(Event::Refused { from, id, reason });
    }
}
