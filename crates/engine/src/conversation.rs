//! Handles each peer's messages in arrival order (05 §6.1).
//!
//! Messages of versions are pipelined. Any other message waits until the versions before it are
//! ingested, so a hello cannot overtake them. A peer's messages also wait while its send backlog is
//! over the limit (04 §7.2).

use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::version::VersionError;
use minca_sync::close::Close;
use minca_sync::envelope::write_who;
use minca_sync::message::{Holds, Message, ReconcileReply, prepare_batch};

use crate::Engine;
use crate::cpu_limiter::Throttled;
use crate::cpu_limiter::{CPU_LIMIT, CpuLimiter, Requester};
use crate::event::{Effect, JobId, Lane, Metric, Millis, PeerId, PeerMessage, Verdict};
use crate::peer::Peer;
use crate::pipeline::{claims_a_change, object_claims_a_change};
use crate::validator::ValidatedVersion;

/// Whether a message contains only access changes and deletes.
pub(crate) fn has_only_changes(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Sync(Message::Versions(message)) => {
            message.versions.iter().all(claims_a_change)
        }
        PeerMessage::Sync(Message::PushUpdate(push)) => object_claims_a_change(&push.version),
        _ => false,
    }
}

/// Lets access changes and deletes overtake a peer's throttled requests, on which they do not
/// depend. Returns an error if they are throttled too.
fn next_change(
    peer: &mut Peer,
    allowances: &mut CpuLimiter,
    payer: &Requester,
) -> Option<Result<(PeerMessage, usize), Throttled>> {
    let brings_versions = |(message, _): &(PeerMessage, usize)| {
        use Message::{PushUpdate, Versions};
        matches!(message, PeerMessage::Sync(Versions(_) | PushUpdate(_)))
    };
    let at = peer.inbox.iter().position(brings_versions)?;
    let (message, _) = peer.inbox.get(at)?;
    if !has_only_changes(message) {
        return None;
    }
    match allowances.admit(payer, message, peer.awaits_budget) {
        Ok(()) => peer.inbox.remove(at).map(Ok),
        Err(over) => Some(Err(over)),
    }
}

impl Engine {
    /// Ingests versions restored from the bucket.
    pub(crate) fn ingest_restored(&mut self, versions: Vec<Value>, bytes: usize, now: Millis) {
        self.ingest(PeerId::BUCKET, versions, Lane::Bulk, bytes, now);
    }

    /// Ends the restore: missing data is requested again, and every peer gets a hello.
    pub(crate) fn finish_restore(&mut self, now: Millis) {
        self.is_restoring = false;
        self.fetcher.rescan();
        for peer in self.peers.values_mut() {
            peer.hello_by(now);
        }
    }

    /// Sends the host's empty `who`. The hello follows unless the peer is held or silent (04 §9.1).
    pub(crate) fn introduce(&mut self, peer: PeerId) {
        let who = write_who(&self.node, None);
        self.send_to_anyone(peer, who.into());
    }

    /// Handles a peer's queued messages, then sends it any due requests and data.
    pub(crate) fn poll_peer(&mut self, id: PeerId, now: Millis) {
        while let Some((message, bytes)) = self.next_message(id, now) {
            self.note_transfer(id, &message, now);
            self.handle_message(id, message, bytes, now);
        }
        if !self.peers.get(&id).is_some_and(|peer| peer.is_open()) {
            return;
        }
        self.fetcher.add_source(id, now);
        self.serve_files(id, now);
        self.start_sessions(id, now);
        self.send_wants(id, now);
        self.offer_more(id, now);
        self.complete_requests(id);
        self.send_level_hello(id, now);
    }

    /// Whether a message from this peer, connected or not, is still queued or being ingested.
    pub fn has_pending_messages(&self, id: PeerId) -> bool {
        let is_queued = self
            .peers
            .get(&id)
            .is_some_and(|peer| !peer.inbox.is_empty());
        is_queued || self.pipeline.batch_count(id) > 0
    }

    /// The peer's next message, if it may be handled now.
    fn next_message(&mut self, id: PeerId, now: Millis) -> Option<(PeerMessage, usize)> {
        if self.peers.get(&id)?.inbox.is_empty() {
            return None;
        }
        let payer = self.requester(id);
        let under_way = self.pipeline.batch_count(id);
        let has_room = self.pipeline.bytes <= self.ingest_limit()
            && (self.ingest_queue.is_empty() || self.turn == Some(id));
        let has_reserve =
            self.pipeline.bytes <= self.ingest_limit() + self.config.change_reserve_bytes;
        let peer = self.peers.get_mut(&id)?;
        if peer.answering || peer.backlog > self.config.max_backlog_bytes {
            return None;
        }
        let (message, _) = peer.inbox.front()?;
        let may_go = match message {
            PeerMessage::Sync(Message::Versions(_) | Message::PushUpdate(_)) => {
                let may_go = under_way < self.config.batches_per_peer;
                let has_room = has_room || (has_reserve && has_only_changes(message));
                let is_its_turn = !peer.awaits_budget || has_only_changes(message);
                if may_go && !has_room && !peer.in_line && is_its_turn {
                    peer.in_line = true;
                    self.ingest_queue.enqueue(payer.principal, id);
                    return None;
                }
                may_go && has_room
            }
            // Comparing now would make the peer resend versions that are about to be stored.
            PeerMessage::Sync(Message::Hello(_) | Message::Reconcile(_)) => {
                under_way == 0 && !(peer.sent_waiting && self.waiting.is_draining())
            }
            _ => under_way == 0,
        };
        if !may_go {
            return None;
        }
        let taken = self.cpu.admit(&payer, message, peer.awaits_budget);
        if let Err(over) = taken.and_then(|()| peer.rates.take(message, now)) {
            let may_take = under_way < self.config.batches_per_peer && (has_room || has_reserve);
            let change = || next_change(peer, &mut self.cpu, &payer);
            let behind = may_take.then(change).flatten().transpose();
            let next_change = behind.as_ref().err().map(|over| over.free_at);
            let free_at = over.free_at.min(next_change.unwrap_or(Millis::MAX));
            let was_held_up = peer.is_throttled();
            if over.limit == CPU_LIMIT && !peer.awaits_budget {
                peer.awaits_budget = true;
                self.cpu.enqueue(payer, id);
            }
            if free_at < Millis::MAX && peer.throttled_until.is_none() {
                peer.throttled_until = Some(free_at);
                self.is_wake_stale = true;
            }
            if !was_held_up {
                self.effects.push(Effect::Throttled {
                    peer: id,
                    is_throttled: true,
                });
                self.record(Metric::Limited(over.limit));
            }
            return behind.ok().flatten();
        }
        // One message per slot, so that other peers get theirs.
        self.turn = None;
        peer.inbox.pop_front()
    }

    /// Resumes a peer whose CPU budget has refilled.
    pub(crate) fn unthrottle(&mut self, id: PeerId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.awaits_budget = false;
            peer.throttled_until = None;
            self.effects.push(Effect::Throttled {
                peer: id,
                is_throttled: false,
            });
        }
    }

    fn handle_message(&mut self, id: PeerId, message: PeerMessage, bytes: usize, now: Millis) {
        match message {
            PeerMessage::Sync(Message::Versions(message)) => {
                let versions = match (message.id, self.peers.get_mut(&id)) {
                    (Some(request), Some(peer)) => {
                        peer.wants.answered(request, message.versions, bytes, now)
                    }
                    _ => message.versions,
                };
                self.ingest(id, versions, Lane::Bulk, bytes, now);
                return;
            }
            PeerMessage::Sync(Message::PushUpdate(push)) => {
                self.ingest(
                    id,
                    vec![Value::Object(push.version)],
                    Lane::Live,
                    bytes,
                    now,
                );
                return;
            }
            // A peer without read access may only push versions.
            PeerMessage::Sync(message) => {
                if self.peers.get(&id).is_some_and(|peer| peer.is_open()) {
                    self.handle_sync_message(id, message, now);
                }
            }
            PeerMessage::Who(payload) => self.on_who(id, payload, now),
            // Handled on arrival.
            PeerMessage::Malformed
            | PeerMessage::Oversized
            | PeerMessage::Live
            | PeerMessage::Ignored => {}
        }
        self.handled(id, bytes);
    }

    fn handle_sync_message(&mut self, id: PeerId, message: Message, now: Millis) {
        match message {
            Message::Hello(hello) => self.on_hello(id, hello, now),
            Message::Reconcile(reconcile) => self.answer_reconcile(id, reconcile, now),
            Message::Reconciled(reconciled) => {
                let message = match reconciled.reply {
                    ReconcileReply::Message(message) => Some(message),
                    ReconcileReply::NotHeld | ReconcileReply::Unreadable => None,
                };
                self.reconciled(id, reconciled.id, message, now);
            }
            Message::Want(want) => self.answer_want(id, want),
            // A host writes nothing itself, so it needs no acknowledgements.
            Message::Stored(_) => {}
            // Ingested above, or handled on arrival.
            Message::Versions(_)
            | Message::PushUpdate(_)
            | Message::WantFile(_)
            | Message::File(_)
            | Message::FileDone(_) => {}
        }
    }

    pub(crate) fn malformed(&mut self, id: PeerId, bytes: usize) {
        self.handled(id, bytes);
        self.record(Metric::Limited("malformed"));
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.malformed += 1;
        if peer.malformed > self.config.max_malformed_messages {
            let code = Close::Malformed.code();
            self.effects.push(Effect::Close { peer: id, code });
        }
    }

    /// Ingests the versions that a disconnected peer had already sent: a client counts a write as
    /// kept once it is sent, and may then exit (05 §9). Only members may exceed the work limit.
    pub(crate) fn drain_inbox(&mut self, id: PeerId, now: Millis) {
        let payer = self.requester(id);
        let is_named = self.is_named(id);
        while (is_named || self.cpu.free_at(&payer) <= now)
            && self.pipeline.bytes <= 2 * self.config.ingest_bytes
            && let Some(peer) = self.peers.get_mut(&id)
            && let Some((message, bytes)) = peer.inbox.pop_front()
        {
            if matches!(
                message,
                PeerMessage::Sync(Message::Versions(_) | Message::PushUpdate(_))
            ) {
                self.handle_message(id, message, bytes, now);
            }
        }
    }

    /// Orders a message's versions and ingests those that the space accepts.
    fn ingest(&mut self, id: PeerId, versions: Vec<Value>, lane: Lane, bytes: usize, now: Millis) {
        let versions = self.apply_policy(id, prepare_batch(versions, &Holds::All));
        let versions: Vec<Value> = versions.into_iter().map(Value::Object).collect();
        self.verify(id, versions, lane, bytes, now);
    }

    /// Submits versions for validation in `lane`, or with priority if all are access changes.
    pub(crate) fn verify(
        &mut self,
        id: PeerId,
        versions: Vec<Value>,
        lane: Lane,
        bytes: usize,
        now: Millis,
    ) {
        let did: Option<Did> = match id {
            PeerId::BUCKET | PeerId::WAITING => Some(self.node),
            id => self.peers.get(&id).map(|peer| peer.did),
        };
        let Some(did) = did.filter(|_| !versions.is_empty()) else {
            self.handled(id, bytes);
            return;
        };
        let job = self.next_job();
        if lane == Lane::Live {
            self.last_live = Some(now);
        }
        let payer = self.requester(id);
        self.pipeline
            .begin(job, (id, did, payer), &versions, bytes, now);
        let lane = match versions.iter().all(claims_a_change) {
            true => Lane::Change,
            false => lane,
        };
        let micros = self.config.costs.validation_time(versions.len(), bytes);
        self.charge_validation(payer, self.config.costs.validation(versions.len(), bytes));
        self.effects.push(Effect::Verify {
            job,
            principal: payer.principal,
            peer: id,
            lane,
            in_carry_space: self.filter.is_carry_space() && self.peers.contains_key(&id),
            versions,
            micros,
        });
    }

    pub(crate) fn on_verified(
        &mut self,
        job: JobId,
        outcomes: Vec<Result<ValidatedVersion, VersionError>>,
        notes: u64,
    ) {
        let Some(verified) = self.pipeline.verified(job, outcomes, &self.waiting) else {
            return;
        };
        self.charge_validation(verified.requester, self.config.costs.notes(notes));
        for (claimed, refusal) in verified.refused {
            self.record(Metric::Judged(Verdict::Refused));
            self.record(Metric::Refused(refusal.reason()));
            if let Some(id) = claimed {
                self.cache_refusal(verified.did, id, refusal.reason());
            }
        }
        for take in self.pipeline.enqueue_validated(verified.peer) {
            self.finish_batch(take);
        }
    }

    /// Whether to skip an unsolicited message because of the peer's backlog. Schedules a hello if
    /// so.
    pub(crate) fn skip_if_full(&mut self, id: PeerId, now: Millis) -> bool {
        let due = now + self.config.hello_after_skip;
        let Some(peer) = self.peers.get_mut(&id) else {
            return true;
        };
        if peer.backlog <= self.config.max_backlog_bytes {
            return false;
        }
        peer.hello_by(due);
        self.record(Metric::Limited("send_backlog"));
        true
    }

    /// Runs a peer's timers.
    pub(crate) fn tick_peer(&mut self, id: PeerId, now: Millis) {
        self.expire_requests(id, now);
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if peer
            .throttled_until
            .take_if(|until| *until <= now)
            .is_some()
        {
            self.to_poll.insert(id);
            if !peer.awaits_budget {
                self.effects.push(Effect::Throttled {
                    peer: id,
                    is_throttled: false,
                });
            }
        }
        if peer
            .offers
            .throttled_until
            .take_if(|until| *until <= now)
            .is_some()
        {
            self.to_poll.insert(id);
        }
        if peer.serving.due().is_some_and(|due| due <= now) {
            self.to_poll.insert(id);
        }
        if peer.owes_level_hello && peer.level_hello_due <= now {
            // Avoid filling a slow link with hellos.
            match peer.backlog > self.config.offer_bytes {
                true => peer.level_hello_due = now + self.config.level_hello_interval,
                false => _ = self.to_poll.insert(id),
            }
        }
        if !peer.is_open() {
            if peer.becomes_overdue(now) {
                self.record(Metric::Limited("who_timeout"));
                self.pending_access_checks.insert(id);
            }
            self.disconnect_if_due(id, now);
            return;
        }
        self.tick_hellos(id, now);
    }
}
