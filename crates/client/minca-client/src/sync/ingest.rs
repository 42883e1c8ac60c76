//! Validates, stores and acknowledges versions received from peers (05 §8).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::version::VerifiedVersion;
use minca_sync::message::{Holds, MAX_STORED_IDS, prepare_batch, write_stored};

use super::context::Outbox;
use super::event::Event;
use super::gatekeeper::{Decision, Dependency, Gatekeeper, Refusal, claimed_id};
use super::pending::PendingBuffer;
use super::records::Wanted;
use crate::storage::local_store::{JournalError, LocalStore, to_stub};

/// The follow-up work after a batch.
#[derive(Default)]
pub(super) struct IngestOutcome {
    /// Missing ancestors of the batch's pending versions, with their collections.
    pub(super) missing: Vec<Wanted>,
    /// The sender, claimed id and claimed collection of each refused version.
    pub(super) refused: Vec<(Did, ContentId, Box<str>)>,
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
    ) -> Result<IngestOutcome, JournalError> {
        for object in prepare_batch(batch, holds) {
            let id = claimed_id(&object);
            let collection: Box<str> = object.str_member("collection").unwrap_or_default().into();
            match self.gatekeeper.check(object) {
                Ok(verified) => self.judge(verified, from),
                Err(reason) => self.refuse(from, id, collection, reason),
            }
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
        self.outcome.missing.retain(|(_, id)| is_missing(id));
        Ok(self.outcome)
    }

    /// Stages, defers or refuses a version. Repeats for each pending version that this unblocks.
    fn judge(&mut self, verified: VerifiedVersion, from: Did) {
        // The signature alone proves that the line position is taken, whatever the decision.
        let id = verified.version.id();
        let author = verified.version.author();
        if author.as_str() == Some(self.author) && !self.store.contains(&id) {
            self.outbox.emit(Event::DeviceKeyReused { id });
        }
        let mut queue = VecDeque::from([(verified, BTreeSet::from([from]))]);
        while let Some((mut verified, senders)) = queue.pop_front() {
            match self.gatekeeper.judge(&verified, self.store) {
                Decision::Refuse(reason) => {
                    let version = &verified.version;
                    let id = verified.version.id();
                    for sender in &senders {
                        self.refuse(*sender, Some(id), version.collection().into(), reason);
                    }
                    // A successor needs only the stub, which is judged separately (03 §5.2).
                    let has_stub = !(version.is_stub() || version.retain() || version.deleted());
                    if has_stub && self.pending.has_successor_of(id) {
                        verified.version = to_stub(version);
                        queue.push_back((verified, senders));
                    }
                }
                Decision::Wait {
                    dependency,
                    missing,
                } => {
                    let collection = verified.version.collection();
                    let missing = missing.into_iter().map(|id| (collection.into(), id));
                    self.outcome.missing.extend(missing);
                    self.pending.add(verified, senders, dependency);
                }
                Decision::Accept => {
                    for dependency in self.accept(verified, senders) {
                        for unblocked in self.pending.take(dependency) {
                            queue.push_back((unblocked.verified, unblocked.senders));
                        }
                    }
                }
            }
        }
    }

    /// Stages an accepted version and returns the dependencies that it satisfies.
    fn accept(&mut self, verified: VerifiedVersion, senders: BTreeSet<Did>) -> Vec<Dependency> {
        let id = verified.version.id();
        let mut satisfied = Vec::new();
        if !self.store.contains(&id) {
            satisfied.push(Dependency::Version(id));
        }
        if self.gatekeeper.add_to_history(&verified) {
            satisfied.push(Dependency::AnyAccessChange);
        }
        let is_new = self.store.stage(verified.version);
        for sender in senders {
            self.accepted.entry(sender).or_default().push(id);
            if is_new {
                self.new.entry(sender).or_default().push(id);
            }
        }
        satisfied
    }

    fn refuse(&mut self, from: Did, id: Option<ContentId>, collection: Box<str>, reason: Refusal) {
        self.outcome
            .refused
            .extend(id.map(|id| (from, id, collection)));
        self.outbox.emit(Event::Refused { from, id, reason });
    }
}
