//! Validates, stores and acknowledges versions received from peers (05 §8).

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::version::VerifiedVersion;
use minca_sync::message::{MAX_STORED_IDS, Versions, prepare_batch, write_stored};

use super::{Event, SyncMachine};
use crate::storage::local_store::{JournalError, LocalStore};
use crate::sync::gatekeeper::{Decision, Dependency, Refusal};

/// The results of one inbound batch, collected until it is committed.
#[derive(Default)]
struct BatchOutcome {
    /// Versions to acknowledge, new or not, by sender.
    to_acknowledge: BTreeMap<Did, Vec<ContentId>>,
    /// Newly stored versions, by sender.
    new: BTreeMap<Did, Vec<ContentId>>,
    /// Missing ancestors of this batch's pending versions, with their collections.
    missing: Vec<(Box<str>, ContentId)>,
}

impl SyncMachine {
    /// Handles a `versions` message: a response to a `want`, or an unsolicited batch.
    pub(super) fn on_versions(
        &mut self,
        from: Did,
        versions: Versions,
        store: &mut LocalStore,
    ) -> Result<(), JournalError> {
        let Some(id) = versions.id else {
            self.ingest_batch(from, versions.versions, store)?;
            self.send_wants(from);
            return Ok(());
        };
        let Some(request) = self
            .peers
            .get_mut(&from)
            .and_then(|peer| peer.wants.remove(&id))
        else {
            return Ok(());
        };
        let requested: HashSet<ContentId> = request.ids.iter().copied().collect();
        let mut received = HashSet::new();
        let mut batch = versions.versions;
        batch.retain(|entry| {
            let id = entry
                .as_object()
                .and_then(claimed_id)
                .filter(|id| requested.contains(id));
            received.extend(id);
            id.is_some()
        });
        if let Some(peer) = self.peers.get_mut(&from) {
            for id in &request.ids {
                peer.wanted_ids.remove(id);
            }
        }
        self.ingest_batch(from, batch, store)?;
        // A response may be partial. Request the rest again as long as responses make progress.
        if !received.is_empty()
            && let Some(peer) = self.peers.get_mut(&from)
        {
            let rest = request.ids.into_iter().filter(|id| !received.contains(id));
            peer.queue_wants(&request.collection, rest);
        }
        self.send_wants(from);
        self.finish_collections(from, store);
        Ok(())
    }

    /// Ingests one batch in the order of 05 §8. Accepted versions, including pending ones that they
    /// unblock, are committed and then acknowledged. Missing ancestors are queued to be requested.
    pub(super) fn ingest_batch(
        &mut self,
        from: Did,
        batch: Vec<Value>,
        store: &mut LocalStore,
    ) -> Result<(), JournalError> {
        let mut outcome = BatchOutcome::default();
        for object in prepare_batch(batch, &self.holds) {
            self.ingest_one(from, object, store, &mut outcome);
        }
        store.commit()?;
        for (to, ids) in outcome.to_acknowledge {
            for ids in ids.chunks(MAX_STORED_IDS) {
                let mut payload = Vec::new();
                write_stored(&mut payload, ids);
                self.send(to, payload);
            }
        }
        for (from, ids) in outcome.new {
            self.emit(Event::Ingested { from, ids });
        }
        if let Some(peer) = self.peers.get_mut(&from) {
            for (collection, id) in outcome.missing {
                if !store.contains(&id) && !self.pending.contains(&id) {
                    peer.queue_wants(&collection, [id]);
                }
            }
        }
        Ok(())
    }

    fn ingest_one(
        &mut self,
        from: Did,
        object: Object,
        store: &mut LocalStore,
        outcome: &mut BatchOutcome,
    ) {
        let claimed = claimed_id(&object);
        let verified = match self.gatekeeper.check(object) {
            Ok(verified) => verified,
            Err(reason) => return self.refuse(from, claimed, reason),
        };
        self.judge_and_stage(verified, BTreeSet::from([from]), store, outcome);
    }

    /// Judges a verified version and stores, defers or refuses it. Repeats for each pending version
    /// that this unblocks.
    fn judge_and_stage(
        &mut self,
        verified: VerifiedVersion,
        from: BTreeSet<Did>,
        store: &mut LocalStore,
        outcome: &mut BatchOutcome,
    ) {
        let mut queue = VecDeque::from([(verified, from)]);
        while let Some((verified, from)) = queue.pop_front() {
            let id = verified.version.id();
            match self.gatekeeper.judge(&verified, store) {
                Decision::Refuse(reason) => {
                    for from in from {
                        self.refuse(from, Some(id), reason);
                    }
                }
                Decision::Wait {
                    dependency,
                    missing,
                } => {
                    let collection = verified.version.collection();
                    let missing = missing.into_iter().map(|id| (collection.into(), id));
                    outcome.missing.extend(missing);
                    self.pending.add(verified, from, dependency);
                }
                Decision::Accept => {
                    let satisfied = self.accept(verified, from, store, outcome);
                    for dependency in satisfied {
                        let unblocked = self.pending.take(dependency);
                        queue.extend(
                            unblocked
                                .into_iter()
                                .map(|pending| (pending.verified, pending.senders)),
                        );
                    }
                }
            }
        }
    }

    /// Stages an accepted version and returns the dependencies that it satisfies.
    fn accept(
        &mut self,
        verified: VerifiedVersion,
        from: BTreeSet<Did>,
        store: &mut LocalStore,
        outcome: &mut BatchOutcome,
    ) -> Vec<Dependency> {
        let id = verified.version.id();
        let was_stored = store.contains(&id);
        let is_own = verified.version.author().as_str() == Some(&self.author);
        if is_own && !was_stored {
            self.emit(Event::DeviceKeyReused { id });
        }
        let is_access_change = self.gatekeeper.add_to_history(&verified);
        let is_new = store.stage(verified.version);
        for from in from {
            outcome.to_acknowledge.entry(from).or_default().push(id);
            if is_new {
                outcome.new.entry(from).or_default().push(id);
            }
        }
        let mut satisfied = Vec::new();
        if !was_stored {
            satisfied.push(Dependency::Version(id));
        }
        if is_access_change {
            satisfied.push(Dependency::AnyAccessChange);
        }
        satisfied
    }

    fn refuse(&mut self, from: Did, id: Option<ContentId>, reason: Refusal) {
        if let (Some(peer), Some(id)) = (self.peers.get_mut(&from), id) {
            peer.mark_refused(id);
        }
        self.emit(Event::Refused { from, id, reason });
    }
}

fn claimed_id(object: &Object) -> Option<ContentId> {
    ContentId::parse(object.get("id")?.as_str()?).ok()
}
