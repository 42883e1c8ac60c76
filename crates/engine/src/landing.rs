//! What follows once a commit landed, and what when it did not (design line 1).
//!
//! Only here is anything acknowledged, summed or passed on.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use minca_record::content_id::ContentId;
use minca_record::json::Text;
use minca_record::required::is_access_collection;
use minca_record::version::join;
use minca_sync::item::Item;
use minca_sync::message::{write_push_update, write_stored};
use minca_sync::shallow::{Depth, Sums};

use crate::Engine;
use crate::event::{Answer, Count, Effect, JobId, Millis, PeerId, StoreFailure};
use crate::intake::{Candidate, Landing};
use crate::loading::Turn;
use crate::rows::VersionRow;

/// Ids named in one `stored`: a receiver considers at most 2,000 (05 §4).
const STORED_IDS: usize = 1_000;

impl Engine {
    /// Gives the store the next group, if none is landing and the replay is done with
    /// its access changes: so what they make the read key lands with them. True when it
    /// did.
    pub(crate) fn land_next(&mut self, now: Millis) -> bool {
        if !self.committing.is_over() || !self.judge.is_settled() || self.commit_waits() {
            return false;
        }
        if self.intake.landing.is_none() {
            self.advance_waiting();
        }
        if self.intake.may_land() || self.is_read_key_in_doubt {
            self.follow_read_key();
        }
        if !self.intake.may_land() {
            return false;
        }
        let job = self.next_job();
        let Some(landing) = self.intake.next_to_land(job) else {
            return false;
        };
        let batch = landing.batch.clone();
        for change in batch.keep.iter().filter(|row| is_change(row)) {
            match self.judge.withdrawn(&change.id) {
                None => self.count(Count::Answer(Answer::Stands)),
                Some(reason) => {
                    self.count(Count::Answer(Answer::Withdrawn));
                    self.count(Count::Withdrawn(reason));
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
        if self.intake.landing.is_some() {
            return;
        }
        self.is_read_key_in_doubt = false;
        let Some(known) = self.read_key else {
            return;
        };
        let current = self.judge.read_key(&known);
        if current != known || self.is_stored_read_key_unsure {
            self.intake.group.batch.read_key(current);
        }
    }

    /// A commit landed, or didn't.
    pub(crate) fn committed(&mut self, job: JobId, outcome: Result<(), StoreFailure>, now: Millis) {
        if let (Err(_), Some(failed)) = (outcome, &self.intake.landing) {
            self.waiting.requeue_writes(&failed.batch.waiting);
        }
        match outcome {
            Ok(()) => {
                // In a private space an access change is one of who may be sent what.
                let landing = self.intake.landing.as_ref();
                let is_change = landing.is_some_and(|landing| landing.rows().any(is_change));
                if self.read_key.is_some() && is_change {
                    self.to_follow_up = Some(job);
                } else {
                    self.landed(job, now);
                }
            }
            Err(StoreFailure::Lost) => self.effects.push(Effect::Abandon),
            Err(StoreFailure::Unavailable) => {
                self.count(Count::CommitFailed);
                let landing = self.intake.landing.as_ref();
                self.is_stored_read_key_unsure |=
                    landing.is_some_and(|landing| landing.batch.read_key.is_some());
                self.item_sets.evict_shallow();
                self.judge_again(now);
                self.committing.failed(now);
            }
            Err(StoreFailure::DoesNotFit) => {
                self.count(Count::CommitFailed);
                // The store answers, so there is nothing to wait for, if there is
                // anything to leave out.
                if !self.narrow_down() {
                    self.committing.failed(now);
                }
                self.judge_again(now);
            }
        }
    }

    /// Follows up a commit that landed.
    pub(crate) fn landed(&mut self, job: JobId, now: Millis) {
        let Some(landing) = self.intake.landed(job) else {
            return;
        };
        if !landing.batch.is_empty() {
            self.committing.worked();
            let wider = self.versions_per_group.saturating_mul(2);
            self.versions_per_group = wider.min(self.config.versions_per_commit);
        }
        self.follow_up(landing, now);
    }

    /// Forgets what was placed and did not land; all of it is judged again.
    fn judge_again(&mut self, now: Millis) {
        self.intake.judge_again();
        if self.judge.is_ahead() {
            // Some may have been withheld by changes that never land.
            self.withheld.access_changed(now);
        }
        self.judge.forget_uncommitted();
        // All of it is replayed anew now, at nobody's expense.
        self.to_replay.clear();
        self.is_read_key_in_doubt = true;
        self.must_look_at_everyone();
    }

    /// Applies a commit to the sums and item sets in memory.
    fn update_sums(&mut self, landing: &Landing) {
        let mut added: BTreeMap<&str, Vec<Item>> = BTreeMap::new();
        for row in landing.rows() {
            self.collections.apply(&row.collection, &row.sums());
            added.entry(&row.collection).or_default().push(row.item());
        }
        for (id, has_body) in landing.batch.body_changes() {
            // A batch's rows stay on the overlay until after this.
            let held = self.intake.overlay.version(id);
            if let Some(held) = held.filter(|held| !held.is_always_shallow()) {
                let change = Sums::of_body_change(id.digest(), has_body);
                self.collections.apply(&held.collection, &change);
                added.entry(&held.collection).or_default();
            }
        }
        for (collection, items) in added {
            let [full, shallow] = Depth::ALL.map(|depth| (collection.to_owned(), depth));
            self.item_sets.landed(&full, &items);
            self.item_sets.check(&full, &self.collections);
            self.item_sets.check(&shallow, &self.collections);
        }
    }

    /// Sums, acknowledges and passes on what landed, and tries again what waited for it.
    fn follow_up(&mut self, landing: Landing, now: Millis) {
        let mut senders: HashMap<ContentId, HashSet<PeerId>> = HashMap::new();
        for candidate in &landing.stored {
            senders
                .entry(candidate.id())
                .or_default()
                .insert(candidate.peer);
        }
        for candidate in &landing.stored {
            self.judge.committed(&candidate.vetted);
        }
        self.update_sums(&landing);
        self.taking.landed(&landing.batch, landing.rows());
        if let Some(read_key) = landing.batch.read_key {
            self.read_key = Some(read_key);
            self.is_stored_read_key_unsure = false;
            self.effects.push(Effect::ReadKey(read_key));
        }
        self.note_who_changes_access(&landing.stored);
        self.acknowledge(&landing.stored, now);
        // One that leaves hears that this was taken, and nothing after (04 §6.3).
        let access_changed = landing.rows().any(is_change);
        if access_changed {
            self.must_look_at_everyone();
            self.look(now);
            self.withheld.access_changed(now);
        }
        // What is read back most devices have: who lacks it finds it by a hello, of which there is
        // one at the end.
        let is_read_back = |row: &&VersionRow| landing.batch.in_bucket.contains(&row.id);
        let mut is_new = false;
        for row in landing.rows().filter(|row| !is_read_back(row)) {
            self.pass_on(row, senders.get(&row.id), now);
            is_new = true;
        }
        self.files_named(&landing, now);
        if is_new {
            let due = now + self.hello_delay();
            for peer in self.peers.values_mut() {
                peer.hello_by(due);
            }
        }
        self.resolve_waiting(&landing, access_changed);
        for take in landing.deferred {
            self.one_of_take_done(Some(take));
        }
        for candidate in landing.stored {
            self.one_of_take_done(candidate.take);
        }
        for (candidate, reason) in &landing.refused {
            self.refuse(candidate, reason);
        }
    }

    /// Tells senders what of theirs is taken in now (05 §4 `stored`).
    fn acknowledge(&mut self, stored: &[Candidate], now: Millis) {
        let mut by_peer: BTreeMap<PeerId, Vec<ContentId>> = BTreeMap::new();
        // One sample per message, so that a bulk upload does not outweigh everyone's live writes.
        let mut sampled = HashSet::new();
        let heard = stored.iter().filter(|it| it.peer != PeerId::BUCKET);
        for candidate in heard {
            if self.may_hear_of(candidate) {
                by_peer
                    .entry(candidate.peer)
                    .or_default()
                    .push(candidate.id());
            }
            if sampled.insert(candidate.take) {
                self.count(Count::Acknowledged(now.saturating_sub(candidate.received)));
            }
        }
        for (peer, ids) in by_peer {
            for ids in ids.chunks(STORED_IDS) {
                let message = self.enveloped(|out| write_stored(out, ids));
                self.send_to_anyone(peer, message);
            }
        }
    }

    /// Passes a newly stored version on to every peer that holds its collection
    /// but those it came from. One whose buffer is full is left out and finds it
    /// at the next hello.
    fn pass_on(&mut self, row: &VersionRow, senders: Option<&HashSet<PeerId>>, now: Millis) {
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

    /// After a batch the store could not take: smaller groups, until the version
    /// that does not fit stands alone. It is judged once more, as an earlier commit of it
    /// may have landed late, and then dropped. False where the batch was of no version.
    fn narrow_down(&mut self) -> bool {
        let stored = self.intake.landing.as_ref().map(|landing| &landing.stored);
        let alone = match stored.map_or(&[][..], Vec::as_slice) {
            [] => return false,
            [alone] => alone,
            several => {
                self.versions_per_group = (several.len() / 4).max(1);
                return true;
            }
        };
        let (id, take) = (alone.id(), alone.take);
        self.versions_per_group = 1;
        if self.unfit.replace(id) == Some(id) {
            if let Some(landing) = &mut self.intake.landing {
                landing.stored.clear();
                landing.batch = Arc::default();
            }
            self.count(Count::Unplaceable);
            self.one_of_take_done(take);
        }
        true
    }
}

/// Whether it is of an access collection.
fn is_change(row: &VersionRow) -> bool {
    is_access_collection(&Text::from(row.collection.as_str()))
}
