//! Validates, stores and acknowledges versions received from peers (05 §8).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::version::VerifiedVersion;
use minca_sync::message::{Holds, MAX_STORED_IDS, is_system, prepare_batch, write_stored};

use super::context::Outbox;
use super::event::Event;
use super::gatekeeper::{Decision, Dependency, Gatekeeper, Refusal, claimed_id};
use super::lost_edits;
use super::pending::{PendingBuffer, PendingVersion};
use super::records::Wanted;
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
    author: String,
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
    outcome: IngestOutcome,
}

impl<'a> Ingest<'a> {
    pub(super) fn new(
        local: Did,
        gatekeeper: &'a Gatekeeper,
        pending: &'a mut PendingBuffer,
        store: &'a mut LocalStore,
        outbox: &'a mut Outbox,
    ) -> Ingest<'a> {
        Ingest {
            author: local.to_string(),
            gatekeeper,
            pending,
            store,
            outbox,
            accepted: BTreeMap::new(),
            new: BTreeMap::new(),
            unblocked: VecDeque::new(),
            has_new_change: false,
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
        let mut batch = prepare_batch(batch, holds);
        // A reduction must precede the edits that it withdraws, or they erase the bodies that they
        // replace.
        batch.sort_by_key(|object| !object.str_member("collection").is_some_and(is_system));
        for object in batch {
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
            self.outbox.gains.note_new_data();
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
        if author.as_str() == Some(&self.author) && !self.store.contains(&id) {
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
        self.has_new_change |= self.gatekeeper.add_to_history(&verified);
        let is_new = lost_edits::stage(self.store, self.gatekeeper, verified.version, false);
        for sender in senders {
            self.accepted.entry(sender).or_default().push(id);
            if is_new {
                self.new.entry(sender).or_default().push(id);
            }
        }
    }

    fn refuse(&mut self, from: Did, id: Option<ContentId>, collection: Box<str>, reason: Refusal) {
        self.outcome
            .refused
            .extend(id.map(|id| (from, id, collection)));
        self.outbox.emit(Event::Refused { from, id, reason });
    }
}
