//! Starts commits and handles their results.
//!
//! Versions are summed, acknowledged and forwarded only here, after their commit has succeeded.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use minca_record::content_id::ContentId;
use minca_record::json::Text;
use minca_record::requirement::is_access_collection;
use minca_record::version::join;
use minca_sync::item::Item;
use minca_sync::message::{write_push_update, write_stored};
use minca_sync::shallow::{Depth, Sums};

use crate::Engine;
use crate::event::{Effect, JobId, Metric, Millis, PeerId, StoreFailure, Verdict};
use crate::loading::Turn;
use crate::pipeline::{Candidate, InFlightCommit};
use crate::rows::VersionRow;

/// Ids per `stored`. A receiver considers at most 2,000 (05 §4).
const MAX_STORED_IDS: usize = 1_000;

impl Engine {
    /// Commits the open group, and returns whether it did. It waits for the replay, so that a new
    /// read key is committed with the access changes that cause it.
    pub(crate) fn commit_next(&mut self, now: Millis) -> bool {
        if !self.commit_backoff.is_ready() || !self.judge.is_settled() || self.commit_waits() {
            return false;
        }
        if self.pipeline.in_flight.is_none() {
            self.advance_waiting();
        }
        if self.pipeline.can_commit() || self.is_read_key_in_doubt {
            self.follow_read_key();
        }
        if !self.pipeline.can_commit() {
            return false;
        }
        let job = self.next_job();
        let Some(landing) = self.pipeline.start_commit(job) else {
            return false;
        };
        let batch = landing.batch.clone();
        for change in batch.inserts.iter().filter(|row| is_access_change(row)) {
            match self.judge.withdrawal_reason(&change.id) {
                None => self.record(Metric::Judged(Verdict::Stands)),
                Some(reason) => {
                    self.record(Metric::Judged(Verdict::Withdrawn));
                    self.record(Metric::Withdrawn(reason));
                }
            }
        }
        if batch.is_empty() {
            self.committed(job, Ok(()), now);
        } else {
            self.turn_of = Turn::Runs;
            self.effects.push(Effect::Commit { job, batch });
        }
        true
    }

    /// Adds the history's current read key to the next batch if it changed (04 §6.3). Skipped during a
    /// commit, so that the batch holds every uncommitted access change that the judge knows.
    fn follow_read_key(&mut self) {
        if self.pipeline.in_flight.is_some() {
            return;
        }
        self.is_read_key_in_doubt = false;
        let Some(known) = self.read_key else {
            return;
        };
        let current = self.judge.read_key(&known);
        if current != known || self.is_stored_read_key_unsure {
            self.pipeline.group.batch.set_read_key(current);
        }
    }

    /// Handles the result of a commit.
    pub(crate) fn committed(&mut self, job: JobId, outcome: Result<(), StoreFailure>, now: Millis) {
        if let (Err(_), Some(failed)) = (outcome, &self.pipeline.in_flight) {
            self.waiting.requeue_writes(&failed.batch.waiting);
        }
        match outcome {
            Ok(()) => {
                // In a private space, an access change can change which peers may read.
                let landing = self.pipeline.in_flight.as_ref();
                let is_change = landing.is_some_and(|landing| landing.rows().any(is_access_change));
                if self.read_key.is_some() && is_change {
                    self.to_follow_up = Some(job);
                } else {
                    self.finish_commit(job, now);
                }
            }
            Err(StoreFailure::NotOwner) => self.effects.push(Effect::Abandon),
            Err(StoreFailure::Unavailable) => {
                self.record(Metric::CommitFailed);
                let landing = self.pipeline.in_flight.as_ref();
                self.is_stored_read_key_unsure |=
                    landing.is_some_and(|landing| landing.batch.read_key.is_some());
                self.item_sets.evict_shallow();
                self.roll_back(now);
                self.commit_backoff.record_failure(now);
            }
            Err(StoreFailure::Conflict) => {
                self.record(Metric::CommitFailed);
                // The store is reachable, so back off only if the group cannot be split.
                if !self.isolate_conflict() {
                    self.commit_backoff.record_failure(now);
                }
                self.roll_back(now);
            }
        }
    }

    /// Completes a successful commit.
    pub(crate) fn finish_commit(&mut self, job: JobId, now: Millis) {
        let Some(landing) = self.pipeline.finish_commit(job) else {
            return;
        };
        if !landing.batch.is_empty() {
            self.commit_backoff.reset();
            let wider = self.versions_per_group.saturating_mul(2);
            self.versions_per_group = wider.min(self.config.versions_per_commit);
        }
        self.follow_up(landing, now);
    }

    /// Discards all uncommitted placements and requeues their versions.
    fn roll_back(&mut self, now: Millis) {
        self.pipeline.roll_back();
        if self.judge.has_uncommitted() {
            // Files may have been withheld because of changes that are never committed.
            self.withheld.access_changed(now);
        }
        self.judge.roll_back();
        // The full replay that follows is not charged to anyone.
        self.to_replay.clear();
        self.is_read_key_in_doubt = true;
        self.invalidate_access();
    }

    /// Applies a commit to the sums and item sets in memory.
    fn update_sums(&mut self, landing: &InFlightCommit) {
        let mut added: BTreeMap<&str, Vec<Item>> = BTreeMap::new();
        for row in landing.rows() {
            self.collections.apply(&row.collection, &row.sums());
            added.entry(&row.collection).or_default().push(row.item());
        }
        for (id, has_body) in landing.batch.body_changes() {
            // A batch's rows stay on the overlay until after this.
            let held = self.pipeline.overlay.version(id);
            if let Some(held) = held.filter(|held| !held.is_always_shallow()) {
                let change = Sums::for_body_change(id.digest(), has_body);
                self.collections.apply(&held.collection, &change);
                added.entry(&held.collection).or_default();
            }
        }
        for (collection, items) in added {
            let [full, shallow] = Depth::ALL.map(|depth| (collection.to_owned(), depth));
            self.item_sets.insert_committed(&full, &items);
            self.item_sets.evict_if_stale(&full, &self.collections);
            self.item_sets.evict_if_stale(&shallow, &self.collections);
        }
    }

    /// Sums, acknowledges and forwards the committed versions, and wakes their dependents.
    fn follow_up(&mut self, landing: InFlightCommit, now: Millis) {
        let mut senders: HashMap<ContentId, HashSet<PeerId>> = HashMap::new();
        for candidate in &landing.stored {
            senders
                .entry(candidate.id())
                .or_default()
                .insert(candidate.peer);
        }
        for candidate in &landing.stored {
            self.judge.mark_committed(&candidate.validated);
        }
        self.update_sums(&landing);
        self.filter.record_commit(&landing.batch, landing.rows());
        if let Some(read_key) = landing.batch.read_key {
            self.read_key = Some(read_key);
            self.is_stored_read_key_unsure = false;
            self.effects.push(Effect::ReadKeyChanged(read_key));
        }
        self.record_access_changes(&landing.stored);
        self.acknowledge(&landing.stored, now);
        // A leaving member receives this acknowledgement and nothing after it (04 §6.3).
        let access_changed = landing.rows().any(is_access_change);
        if access_changed {
            self.invalidate_access();
            self.check_access(now);
            self.withheld.access_changed(now);
        }
        // Restored versions are not forwarded: most devices have them, and the others find them
        // through the hello that ends the restore.
        let is_read_back = |row: &&VersionRow| landing.batch.in_bucket.contains(&row.id);
        let mut is_new = false;
        for row in landing.rows().filter(|row| !is_read_back(row)) {
            self.forward(row, senders.get(&row.id), now);
            is_new = true;
        }
        self.on_files_named(&landing, now);
        if is_new {
            let due = now + self.hello_delay();
            for peer in self.peers.values_mut() {
                peer.hello_by(due);
            }
        }
        self.resolve_waiting(&landing, access_changed);
        for take in landing.deferred {
            self.complete_version(Some(take));
        }
        for candidate in landing.stored {
            self.complete_version(candidate.batch);
        }
        for (candidate, reason) in &landing.refused {
            self.refuse(candidate, reason);
        }
    }

    /// Sends `stored` to the senders (05 §4).
    fn acknowledge(&mut self, stored: &[Candidate], now: Millis) {
        let mut by_peer: BTreeMap<PeerId, Vec<ContentId>> = BTreeMap::new();
        // One sample per message, so that a bulk upload does not outweigh everyone's live writes.
        let mut sampled = HashSet::new();
        let heard = stored.iter().filter(|it| it.peer != PeerId::BUCKET);
        for candidate in heard {
            if self.may_acknowledge(candidate) {
                by_peer
                    .entry(candidate.peer)
                    .or_default()
                    .push(candidate.id());
            }
            if sampled.insert(candidate.batch) {
                self.record(Metric::AckLatency(
                    now.saturating_sub(candidate.received_at),
                ));
            }
        }
        for (peer, ids) in by_peer {
            for ids in ids.chunks(MAX_STORED_IDS) {
                let message = self.enveloped(|out| write_stored(out, ids));
                self.send_to_anyone(peer, message);
            }
        }
    }

    /// Forwards a new version to every peer that holds its collection, except its senders. A peer
    /// with a full backlog finds it at the next hello instead.
    fn forward(&mut self, row: &VersionRow, senders: Option<&HashSet<PeerId>>, now: Millis) {
        let mut message: Option<Bytes> = None;
        let came_from = |peer: &PeerId| senders.is_some_and(|senders| senders.contains(peer));
        let receivers: Vec<PeerId> = self
            .peers
            .iter()
            .filter(|(id, peer)| !came_from(id) && peer.is_open())
            .filter(|(_, peer)| peer.wants_pushed(&row.collection))
            .map(|(id, _)| *id)
            .collect();
        for id in receivers {
            if self.skip_if_full(id, now) {
                continue;
            }
            let message = message
                .get_or_insert_with(|| {
                    let version = join(&row.envelope, row.proof.as_deref(), row.body.as_deref());
                    self.enveloped(|out| write_push_update(out, &version))
                })
                .clone();
            self.send_enveloped(id, message);
        }
    }

    /// Shrinks the group after a conflict until the offending version is alone. That version is
    /// retried once, since an earlier commit of it may have succeeded late, and then dropped.
    /// Returns false if the batch had no versions.
    fn isolate_conflict(&mut self) -> bool {
        let stored = self
            .pipeline
            .in_flight
            .as_ref()
            .map(|landing| &landing.stored);
        let alone = match stored.map_or(&[][..], Vec::as_slice) {
            [] => return false,
            [alone] => alone,
            several => {
                self.versions_per_group = (several.len() / 4).max(1);
                return true;
            }
        };
        let (id, take) = (alone.id(), alone.batch);
        self.versions_per_group = 1;
        if self.unfit.replace(id) == Some(id) {
            if let Some(landing) = &mut self.pipeline.in_flight {
                landing.stored.clear();
                landing.batch = Arc::default();
            }
            self.record(Metric::Unplaceable);
            self.complete_version(take);
        }
        true
    }
}

fn is_access_change(row: &VersionRow) -> bool {
    is_access_collection(&Text::from(row.collection.as_str()))
}
