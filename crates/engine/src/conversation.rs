//! What a peer says, message by message, in the order it came (05 §6.1).
//!
//! Messages of versions go to the intake and the next message may follow; any
//! other waits until the versions before it are dealt with, so that no hello
//! overtakes them. While more than its share waits to go out to a peer, its
//! next message is left where it is (04 §7.2).

use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::version::Refusal;
use minca_sync::close::Close;
use minca_sync::envelope::write_who;
use minca_sync::message::{Holds, Message, Says, arrange};

use crate::Engine;
use crate::allowance::{Allowances, Payer, WORK};
use crate::event::{Answer, Count, Effect, JobId, Lane, Millis, PeerId, PeerMessage};
use crate::intake::{claims_a_change, is_a_change};
use crate::peer::Peer;
use crate::rate::Over;
use crate::vetting::Vetted;

/// Whether a message brings nothing but access changes and deletes.
pub(crate) fn is_of_changes(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Sync(Message::Versions(message)) => {
            message.versions.iter().all(claims_a_change)
        }
        PeerMessage::Sync(Message::PushUpdate(push)) => is_a_change(&push.version),
        _ => false,
    }
}

/// Access changes and deletes that wait behind what a peer asks for beyond what it may: they rest on
/// nothing of that. An error where these are to wait too.
fn next_change(
    peer: &mut Peer,
    allowances: &mut Allowances,
    payer: &Payer,
) -> Option<Result<(PeerMessage, usize), Over>> {
    let brings_versions = |(message, _): &(PeerMessage, usize)| {
        use Message::{PushUpdate, Versions};
        matches!(message, PeerMessage::Sync(Versions(_) | PushUpdate(_)))
    };
    let at = peer.inbox.iter().position(brings_versions)?;
    let (message, _) = peer.inbox.get(at)?;
    if !is_of_changes(message) {
        return None;
    }
    match allowances.take(payer, message, peer.waits_for_work) {
        Ok(()) => peer.inbox.remove(at).map(Ok),
        Err(over) => Some(Err(over)),
    }
}

impl Engine {
    /// Takes in versions that were read back from the bucket.
    pub(crate) fn read_back(&mut self, versions: Vec<Value>, bytes: usize, now: Millis) {
        self.take_in(PeerId::BUCKET, versions, Lane::Bulk, bytes, now);
    }

    /// The space is read back whole: from now on what is lacking here is asked for, and everyone
    /// hears where things stand.
    pub(crate) fn is_whole(&mut self, now: Millis) {
        self.is_read_back = false;
        self.fetching.look_again();
        for peer in self.peers.values_mut() {
            peer.hello_by(now);
        }
    }

    /// What a host says first: an empty `who`. Its hello comes next, unless the peer is held
    /// or silent (04 §9.1).
    pub(crate) fn introduce(&mut self, peer: PeerId) {
        let who = write_who(&self.node, None);
        self.send_to_anyone(peer, who.into());
    }

    /// Goes on with a peer: its next messages, what is to be asked, what is to be sent.
    pub(crate) fn pump(&mut self, id: PeerId, now: Millis) {
        while let Some((message, bytes)) = self.next_message(id, now) {
            self.note_transfer(id, &message, now);
            self.said(id, message, bytes, now);
        }
        if !self.peers.get(&id).is_some_and(|peer| peer.is_open()) {
            return;
        }
        self.fetching.giver_came(id, now);
        self.serve_files(id, now);
        self.begin_sessions(id, now);
        self.send_wants(id, now);
        self.offer_more(id, now);
        self.complete_requests(id);
        self.say_if_level(id, now);
    }

    /// Whether a message from this peer, connected or not, is still queued or being ingested.
    pub fn has_pending_messages(&self, id: PeerId) -> bool {
        let is_queued = self
            .peers
            .get(&id)
            .is_some_and(|peer| !peer.inbox.is_empty());
        is_queued || self.intake.takes_of(id) > 0
    }

    /// The peer's next message, if it may be handled now.
    fn next_message(&mut self, id: PeerId, now: Millis) -> Option<(PeerMessage, usize)> {
        if self.peers.get(&id)?.inbox.is_empty() {
            return None;
        }
        let payer = self.payer(id);
        let under_way = self.intake.takes_of(id);
        let has_room = self.intake.bytes <= self.most_intake()
            && (self.in_line.is_empty() || self.turn == Some(id));
        let has_reserve = self.intake.bytes <= self.most_intake() + self.config.changes_bytes;
        let peer = self.peers.get_mut(&id)?;
        if peer.answering || peer.unsent > self.config.unsent_bytes {
            return None;
        }
        let (message, _) = peer.inbox.front()?;
        let may_go = match message {
            PeerMessage::Sync(Message::Versions(_) | Message::PushUpdate(_)) => {
                let may_go = under_way < self.config.takes_per_peer;
                let has_room = has_room || (has_reserve && is_of_changes(message));
                let is_its_turn = !peer.waits_for_work || is_of_changes(message);
                if may_go && !has_room && !peer.in_line && is_its_turn {
                    peer.in_line = true;
                    self.in_line.join(payer.party, id);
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
        let taken = self.allowances.take(&payer, message, peer.waits_for_work);
        if let Err(over) = taken.and_then(|()| peer.rates.take(message, now)) {
            let may_take = under_way < self.config.takes_per_peer && (has_room || has_reserve);
            let change = || next_change(peer, &mut self.allowances, &payer);
            let behind = may_take.then(change).flatten().transpose();
            let next_change = behind.as_ref().err().map(|over| over.free_at);
            let free_at = over.free_at.min(next_change.unwrap_or(Millis::MAX));
            let was_held_up = peer.is_held_up();
            if over.limit == WORK && !peer.waits_for_work {
                peer.waits_for_work = true;
                self.allowances.join(payer, id);
            }
            if free_at < Millis::MAX && peer.held_until.is_none() {
                peer.held_until = Some(free_at);
                self.is_wake_stale = true;
            }
            if !was_held_up {
                self.effects.push(Effect::HeldUp {
                    peer: id,
                    is_held_up: true,
                });
                self.count(Count::Limited(over.limit));
            }
            return behind.ok().flatten();
        }
        // One message a turn, while others wait for theirs.
        self.turn = None;
        peer.inbox.pop_front()
    }

    /// It is a peer's turn, for whom more work may be done again.
    pub(crate) fn let_go_on(&mut self, id: PeerId) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.waits_for_work = false;
            peer.held_until = None;
            self.effects.push(Effect::HeldUp {
                peer: id,
                is_held_up: false,
            });
        }
    }

    fn said(&mut self, id: PeerId, message: PeerMessage, bytes: usize, now: Millis) {
        match message {
            PeerMessage::Sync(Message::Versions(message)) => {
                let versions = match (message.id, self.peers.get_mut(&id)) {
                    (Some(request), Some(peer)) => {
                        peer.wants.answered(request, message.versions, bytes, now)
                    }
                    _ => message.versions,
                };
                self.take_in(id, versions, Lane::Bulk, bytes, now);
                return;
            }
            PeerMessage::Sync(Message::PushUpdate(push)) => {
                self.take_in(
                    id,
                    vec![Value::Object(push.version)],
                    Lane::Live,
                    bytes,
                    now,
                );
                return;
            }
            // One that may be sent nothing has its pushes taken in, and no more.
            PeerMessage::Sync(message) => {
                if self.peers.get(&id).is_some_and(|peer| peer.is_open()) {
                    self.said_in_sync(id, message, now);
                }
            }
            PeerMessage::Who(payload) => self.who_came(id, payload, now),
            // These were dealt with as they came.
            PeerMessage::Malformed
            | PeerMessage::Oversized
            | PeerMessage::Live
            | PeerMessage::Ignored => {}
        }
        self.handled(id, bytes);
    }

    fn said_in_sync(&mut self, id: PeerId, message: Message, now: Millis) {
        match message {
            Message::Hello(hello) => self.hello_came(id, hello, now),
            Message::Reconcile(reconcile) => self.answer_reconcile(id, reconcile, now),
            Message::Reconciled(reconciled) => {
                let message = match reconciled.says {
                    Says::Message(message) => Some(message),
                    Says::NotHeld | Says::Unreadable => None,
                };
                self.reconciled(id, reconciled.id, message, now);
            }
            Message::Want(want) => self.answer_want(id, want),
            // A host writes nothing itself, so that it has no use for who stored what.
            Message::Stored(_) => {}
            // These went to the intake, or were dealt with as they came.
            Message::Versions(_)
            | Message::PushUpdate(_)
            | Message::WantFile(_)
            | Message::File(_)
            | Message::FileDone(_) => {}
        }
    }

    pub(crate) fn malformed(&mut self, id: PeerId, bytes: usize) {
        self.handled(id, bytes);
        self.count(Count::Limited("malformed"));
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.malformed += 1;
        if peer.malformed > self.config.malformed_messages {
            let code = Close::Malformed.code();
            self.effects.push(Effect::Close { peer: id, code });
        }
    }

    /// Ingests the versions that a disconnected peer had already sent: a client counts a write as
    /// kept once it is sent, and may then exit (05 §9). Only members may exceed the work limit.
    pub(crate) fn drain_inbox(&mut self, id: PeerId, now: Millis) {
        let payer = self.payer(id);
        let is_named = self.is_named(id);
        while (is_named || self.allowances.free_at(&payer) <= now)
            && self.intake.bytes <= 2 * self.config.intake_bytes
            && let Some(peer) = self.peers.get_mut(&id)
            && let Some((message, bytes)) = peer.inbox.pop_front()
        {
            if matches!(
                message,
                PeerMessage::Sync(Message::Versions(_) | Message::PushUpdate(_))
            ) {
                self.said(id, message, bytes, now);
            }
        }
    }

    /// Orders a message's versions and ingests those that the space accepts.
    fn take_in(&mut self, id: PeerId, versions: Vec<Value>, lane: Lane, bytes: usize, now: Millis) {
        let versions = self.taken_in(id, arrange(versions, &Holds::All));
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
        let payer = self.payer(id);
        self.intake
            .begin(job, (id, did, payer), &versions, bytes, now);
        let lane = match versions.iter().all(claims_a_change) {
            true => Lane::Change,
            false => lane,
        };
        let micros = self.config.micros_to_check(versions.len(), bytes);
        self.checked(payer, micros);
        self.effects.push(Effect::Verify {
            job,
            party: payer.party,
            peer: id,
            lane,
            in_carry_space: self.taking.is_carry_space() && self.peers.contains_key(&id),
            versions,
            micros,
        });
    }

    pub(crate) fn verified(
        &mut self,
        job: JobId,
        outcomes: Vec<Result<Vetted, Refusal>>,
        notes: u64,
    ) {
        let Some(verified) = self.intake.verified(job, outcomes, &self.waiting) else {
            return;
        };
        self.checked(verified.payer, notes * self.config.micros_per_note);
        for (claimed, refusal) in verified.refused {
            self.count(Count::Answer(Answer::Refused));
            self.count(Count::Refused(refusal.reason()));
            if let Some(id) = claimed {
                self.remember_refused(verified.did, id, refusal.reason());
            }
        }
        for take in self.intake.line_up(verified.peer) {
            self.end_take(take);
        }
    }

    /// Whether a peer is left out of something it didn't ask for because its
    /// buffer is full; it is told by a hello once it has room.
    pub(crate) fn skip_if_full(&mut self, id: PeerId, now: Millis) -> bool {
        let due = now + self.config.hello_after_skip;
        let Some(peer) = self.peers.get_mut(&id) else {
            return true;
        };
        if peer.unsent <= self.config.unsent_bytes {
            return false;
        }
        peer.hello_by(due);
        self.count(Count::Limited("send_backlog"));
        true
    }

    /// What is due for a peer: its hello, and sessions and wants given up.
    pub(crate) fn tick_peer(&mut self, id: PeerId, now: Millis) {
        self.give_up_silent(id, now);
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if peer.held_until.take_if(|until| *until <= now).is_some() {
            self.to_pump.insert(id);
            if !peer.waits_for_work {
                self.effects.push(Effect::HeldUp {
                    peer: id,
                    is_held_up: false,
                });
            }
        }
        if peer
            .offers
            .held_until
            .take_if(|until| *until <= now)
            .is_some()
        {
            self.to_pump.insert(id);
        }
        if peer.serving.due().is_some_and(|due| due <= now) {
            self.to_pump.insert(id);
        }
        if peer.owes_level_hello && peer.level_hello_due <= now {
            // A slow link isn't to be filled with them.
            match peer.unsent > self.config.offer_bytes {
                true => peer.level_hello_due = now + self.config.level_hello_every,
                false => _ = self.to_pump.insert(id),
            }
        }
        if !peer.is_open() {
            if peer.becomes_overdue(now) {
                self.count(Count::Limited("who_timeout"));
                self.to_look_at.insert(id);
            }
            self.disconnect_if_due(id, now);
            return;
        }
        self.tick_hellos(id, now);
    }
}
