//! Routes each peer's connection events, messages and timers to the components.

use std::sync::Arc;

use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::note::Note;
use minca_sync::message::Message;

use super::Engine;
use crate::connection::Connection;
use crate::event::{Effect, Lane, Millis, PeerId, PeerMessage, Principal};
use crate::ingest::Sender;
use crate::peers::{InboxEntry, TicketIssuer, has_versions};
use crate::reconcile::{Comparison, PeerSync};
use crate::ticket::Ticket;

impl Engine {
    pub(super) fn on_joined(
        &mut self,
        id: PeerId,
        did: Did,
        read_key: Option<Did>,
        address: u64,
        ticket: Option<Box<Ticket>>,
        now: Millis,
    ) {
        let presence = self.access.admit(id, did, read_key, now);
        let mut connection = Connection::new(id, self.host, address, presence);
        let mut sync = PeerSync::new(Arc::clone(&self.config), &self.sizes, now);
        let issuer = TicketIssuer::new(ticket.as_deref());
        if let Some(ticket) = ticket {
            connection.presence_mut().resume(ticket.who);
            self.out.skip_requests(ticket.last_request);
            sync.set_interests(ticket.interests);
        } else {
            connection.introduce(&mut self.out);
        }

        if connection.is_open() {
            let io = &mut connection.io(&self.judge, &mut self.cpu, &mut self.out, now);
            sync.send_hello(false, io, &mut self.sets, &self.ingest);
            io.wake();
            self.on_new_reader(now);
        }
        self.peers.insert(id, connection, sync, issuer);
    }

    pub(super) fn on_left(&mut self, id: PeerId, now: Millis) {
        self.drain_inbox(id, now);
        let Some(mut peer) = self.peers.remove(id) else {
            return;
        };
        peer.downloads.cancel(&mut self.out);
        self.fetcher.remove_source(id);
        self.sizes.on_disconnect(&peer.sync);
        let principal = peer.connection.principal(&self.judge);
        self.cpu.remove_peer(id, principal, self.peers.is_empty());
        self.ingest.remove_peer(id);
        self.reads.remove_peer(id);
        self.out.cancel_wake(id);
    }

    /// Ingests the versions that a disconnecting peer had already sent: a client counts a write as
    /// kept once it is sent, and may then exit (05 §9). Only members may exceed the CPU limit.
    fn drain_inbox(&mut self, id: PeerId, now: Millis) {
        while let Some(peer) = self.peers.get_mut(id)
            && !peer.connection.presence().is_on_probation()
            && let principal = peer.connection.principal(&self.judge)
            && (matches!(principal, Principal::Account(_)) || self.cpu.free_at(&principal) <= now)
            && self.ingest.has_overflow_capacity()
            && let Some(entry) = peer.inbox.pop()
        {
            if has_versions(&entry.message) {
                self.handle_message(id, entry.message, entry.bytes, now);
            }
        }
    }

    /// Queues a message, or handles it at once if it does not depend on earlier ones.
    pub(super) fn on_message(
        &mut self,
        id: PeerId,
        message: PeerMessage,
        bytes: usize,
        now: Millis,
    ) {
        let Some(peer) = self.peers.get_mut(id) else {
            return;
        };
        if peer.connection.is_open() && is_activity(&message) {
            self.quiet.restart(now);
        }

        let out = &mut self.out;
        if !peer.has_spoken && matches!(message, PeerMessage::Sync(_)) {
            peer.has_spoken = true;
            out.wake(id);
        }
        match message {
            PeerMessage::Malformed => peer.connection.on_malformed(out),
            // The size limits are shared by all peers, so only a reader may lower them.
            PeerMessage::Oversized if peer.connection.presence().is_on_probation() => return,
            PeerMessage::Oversized => {
                return self
                    .sizes
                    .on_oversized(peer.connection.presence().session());
            }
            // A host writes nothing itself, so it needs no acknowledgements (05 §4). Apps send their
            // live messages, such as "is typing", to every peer.
            PeerMessage::Sync(Message::Stored(_)) | PeerMessage::Live => {}
            PeerMessage::Ignored => out.record_limit("ignored"),
            PeerMessage::UnknownVersion(_) => out.record_limit("unknown_version"),
            PeerMessage::Sync(_) if peer.connection.presence().drops_messages() => {
                out.record_limit("ignored")
            }
            PeerMessage::Sync(Message::WantFile(want)) => {
                peer.tickets.invalidate();
                let io = &mut peer.connection.io(&self.judge, &mut self.cpu, out, now);
                peer.downloads.on_request(want, io);
            }
            PeerMessage::Sync(Message::File(message)) => {
                self.fetcher.on_bytes(id, message, now, out)
            }
            PeerMessage::Sync(Message::FileDone(message)) => {
                self.fetcher.on_done(id, &message, now)
            }
            PeerMessage::Sync(_) | PeerMessage::Who(_) => {
                if matches!(message, PeerMessage::Sync(Message::Versions(_))) {
                    // Another message of this size may follow.
                    self.fetcher.allow_for_message(id, bytes, now);
                }
                if let PeerMessage::Sync(message) = &message {
                    peer.sync.on_arrival(message);
                }
                peer.inbox.push(message, bytes);
                return out.wake(id);
            }
        }

        if !peer.inbox.defer_credit(bytes) {
            self.ingest.return_credit(id, None, bytes, out);
        }
    }

    pub(super) fn on_credit(&mut self, id: PeerId, bytes: usize, now: Millis) {
        if let Some(peer) = self.peers.get_mut(id) {
            peer.connection.on_credit(bytes, now);
            peer.sync.on_credit(bytes);
            self.out.wake(id);
        }
    }

    pub(super) fn on_who_checked(&mut self, id: PeerId, note: Option<&Note>) {
        if let Some(peer) = self.peers.get_mut(id) {
            peer.connection
                .presence_mut()
                .on_who_checked(note, self.judge.space(), &mut self.out);
            self.access.invalidate([id]);
            self.out.wake(id);
        }
    }

    /// Handles a peer's queued messages, then sends it any due requests and data.
    pub(super) fn poll_peer(&mut self, id: PeerId, now: Millis) {
        while let Some(entry) = self.next_message(id, now) {
            self.handle_message(id, entry.message, entry.bytes, now);
            if entry.later_credit > 0 {
                self.ingest
                    .return_credit(id, None, entry.later_credit, &mut self.out);
            }
        }

        let Some(peer) = self
            .peers
            .get_mut(id)
            .filter(|peer| peer.connection.is_open())
        else {
            return;
        };
        // Until then, the front-end does not know the peer's version, and a request could be lost.
        if peer.has_spoken {
            self.fetcher.add_source(id, now);
        }

        let is_identified = !peer.connection.presence().is_blocked();
        let io = &mut peer
            .connection
            .io(&self.judge, &mut self.cpu, &mut self.out, now);
        // A download is charged according to who asks for it.
        if is_identified {
            // Holdfast's client asks again by itself, and its probes need a prompt answer.
            let may_give_up = !peer.sync.interests().checks_files;
            let is_restoring = self.ingest.restore_wait().is_running();
            peer.downloads.poll(io, &self.config, |file| {
                may_give_up && (is_restoring || self.fetcher.is_arriving(file))
            });
        }
        peer.sync.poll(
            io,
            &mut self.sets,
            &self.ingest,
            &mut self.reads,
            &self.judge,
        );
    }

    fn next_message(&mut self, id: PeerId, now: Millis) -> Option<InboxEntry> {
        let peer = self.peers.get_mut(id);
        let peer = peer.filter(|peer| !peer.inbox.is_empty() && !peer.is_blocked())?;
        let io = &mut peer
            .connection
            .io(&self.judge, &mut self.cpu, &mut self.out, now);
        let entry = peer.inbox.admit(io, &mut self.slots, &self.ingest)?;
        if let PeerMessage::Sync(message) = &entry.message {
            peer.sync.note_transfer(message, &self.sets, now);
        }
        Some(entry)
    }

    /// Handles a message from the inbox.
    fn handle_message(&mut self, id: PeerId, message: PeerMessage, bytes: usize, now: Millis) {
        let Some(peer) = self.peers.get_mut(id) else {
            return;
        };
        match message {
            PeerMessage::Sync(Message::Versions(message)) => {
                let versions = peer.sync.on_versions(message, bytes, now);
                return self.ingest_versions(id, versions, Lane::Bulk, bytes, now);
            }
            PeerMessage::Sync(Message::PushUpdate(push)) => {
                let versions = vec![Value::Object(push.version)];
                return self.ingest_versions(id, versions, Lane::Live, bytes, now);
            }
            PeerMessage::Who(payload) => {
                peer.tickets.invalidate();
                peer.connection
                    .presence_mut()
                    .on_who(payload, now, &mut self.out)
            }
            PeerMessage::Sync(message) if peer.connection.is_open() => {
                let sync = &mut peer.sync;
                let sets = &mut self.sets;
                let ingest = &self.ingest;
                let io = &mut peer
                    .connection
                    .io(&self.judge, &mut self.cpu, &mut self.out, now);
                match message {
                    Message::Hello(hello) => {
                        if !sync.has_interests_of(&hello) {
                            peer.tickets.invalidate();
                        }
                        let has_input = !peer.inbox.is_empty();
                        if sync.on_hello(hello, has_input, io, sets, ingest) == Comparison::Differs
                        {
                            self.quiet.restart(now);
                        }
                    }
                    Message::Reconcile(request) => {
                        peer.tickets.invalidate();
                        sync.on_reconcile(request, io, sets, ingest, &mut self.sizes);
                        let next = peer
                            .inbox
                            .next_reconciles(self.config.runs_per_read.saturating_sub(1));
                        sync.read_ahead(next, io, sets);
                    }
                    Message::Reconciled(reply) => sync.on_reconciled(reply, io, sets, ingest),
                    Message::Want(want) => {
                        peer.tickets.invalidate();
                        sync.on_want(want, io, &mut self.reads)
                    }
                    // Handled above or on arrival.
                    Message::Versions(_)
                    | Message::PushUpdate(_)
                    | Message::Stored(_)
                    | Message::WantFile(_)
                    | Message::File(_)
                    | Message::FileDone(_) => {}
                }
            }
            // A peer without read access may only push versions.
            _ => {}
        }
        self.out.push(Effect::Handled { peer: id, bytes });
    }

    fn ingest_versions(
        &mut self,
        id: PeerId,
        versions: Vec<Value>,
        lane: Lane,
        bytes: usize,
        now: Millis,
    ) {
        let Some(peer) = self.peers.get_mut(id) else {
            return;
        };
        peer.connection.check_member(&mut self.judge);
        let out = &mut self.out;
        let versions = self.ingest.apply_policy(versions, out, |id, collection| {
            peer.sync.record_outcome(id, collection, false);
        });

        let sender = Sender {
            peer: id,
            did: peer.connection.presence().session(),
            principal: peer.connection.principal(&self.judge),
            checks_files: peer.sync.interests().checks_files,
        };
        let micros = self.ingest.submit(sender, versions, lane, bytes, now, out);
        self.cpu.charge(sender.principal, micros);
    }

    /// Continues the peers that were blocked on items which have since been loaded.
    pub(super) fn resume_reconciling(&mut self, now: Millis) {
        self.sets.resume(|sets, id, collection| {
            if let Some(peer) = self.peers.get_mut(id) {
                let io = &mut peer
                    .connection
                    .io(&self.judge, &mut self.cpu, &mut self.out, now);
                peer.sync.resume(collection, io, sets, &self.ingest);
            }
        });
    }

    pub(super) fn tick_peers(&mut self, now: Millis) {
        for (id, peer) in self.peers.iter_mut() {
            let has_input = !peer.inbox.is_empty();
            let is_open = peer.connection.is_open();
            let io = &mut peer
                .connection
                .io(&self.judge, &mut self.cpu, &mut self.out, now);
            peer.inbox.tick(io);
            peer.sync.tick(has_input, io, &self.sets, &self.ingest);
            if peer.downloads.next_wake().is_some_and(|at| at <= now) {
                io.wake();
            }
            if is_open {
                peer.sync
                    .tick_hellos(has_input, io, &mut self.sets, &self.ingest);
                continue;
            }
            let presence = peer.connection.presence_mut();
            if presence.tick(self.ingest.is_ingesting_from(id), now, &mut self.out) {
                self.access.invalidate([id]);
            }
        }
    }
}

/// Whether this message shows that the space is in use. For a hello, that depends on its sums.
fn is_activity(message: &PeerMessage) -> bool {
    !matches!(
        message,
        PeerMessage::Sync(Message::Hello(_) | Message::Stored(_))
    )
}
