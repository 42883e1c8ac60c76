//! The connections of one open space, and the hosting state under which they were admitted.

use std::collections::VecDeque;
use std::sync::Arc;

use engine::{Engine, Event, Millis, ParkingOffer, PeerId, PeerRank, Ticket};
use link::{ConnectionId, LinkSender, Parking, ToFront, interests_digest};
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_sync::close::Close;
use store::HostingState;
use tokio::time::Instant;

use super::egress::Egress;
use super::input::{AuthenticatedPeer, Barrier, DisconnectCause};
use super::open_spaces::Registration;
use super::sockets::{Admission, Candidate, Origin, Sockets};
use crate::accounts::{Membership, PeerMeter, SpaceAccount};

/// How many stored files are announced again to a socket that re-attaches.
const RECENT_FILES: usize = 16;

/// Converts a connection's id to the id of its peer in the engine. The two have the same number.
pub(super) fn to_peer_id(connection: ConnectionId) -> PeerId {
    PeerId(connection.0)
}

pub(super) fn to_connection_id(peer: PeerId) -> ConnectionId {
    ConnectionId(peer.0)
}

fn membership_of(peer: PeerId, engine: &mut Engine) -> Membership {
    if engine.is_member(peer) {
        Membership::Member
    } else {
        Membership::NonMember
    }
}

/// Admits, disconnects and sends to the peers of one space.
pub(super) struct Peers {
    to_front: LinkSender<ToFront>,
    sockets: Sockets,
    barriers: Vec<(PeerId, Barrier)>,
    /// The hosting state under which peers are admitted. `None` if the space is not hosted, and is
    /// open only to be restored.
    state: Option<HostingState>,
    registration: Registration,
    account: Arc<SpaceAccount>,
    egress: Egress,
    /// The [`Event::Slowed`]s that the engine has yet to handle. The task takes them after each
    /// event.
    events: VecDeque<Event>,
    /// The number of access changes when the shares of all connections were last checked.
    checked_changes: Option<usize>,
    recent_files: VecDeque<FileId>,
}

impl Peers {
    /// Creates an empty set of peers, and publishes `state` through `registration`.
    pub(super) fn new(
        to_front: LinkSender<ToFront>,
        sockets: Sockets,
        state: Option<HostingState>,
        registration: Registration,
        account: Arc<SpaceAccount>,
    ) -> Peers {
        registration.set_state(state);
        Peers {
            to_front,
            sockets,
            barriers: Vec::new(),
            state,
            registration,
            egress: Egress::new(Arc::clone(&account)),
            account,
            events: VecDeque::new(),
            checked_changes: None,
            recent_files: VecDeque::new(),
        }
    }

    /// Sends a message to the front-end. A closed link is ignored here, because the router detects
    /// it.
    pub(super) async fn send(&mut self, message: ToFront) {
        let _ = self.to_front.send(message).await;
    }

    /// Sends one of the engine's messages, or holds it until the payers' minimum rate allows it.
    /// Returns true if the receiving peer has just become limited to the minimum rate.
    pub(super) async fn send_metered(&mut self, message: ToFront, engine: &mut Engine) -> bool {
        if let ToFront::Ticket {
            connection,
            ticket: Some(_),
            ..
        } = message
        {
            self.send_in_order(connection, message).await;
            return false;
        }
        let (ToFront::Send { connection, bytes } | ToFront::SendPriority { connection, bytes }) =
            &message
        else {
            self.send(message).await;
            return false;
        };
        let connection = *connection;
        let bytes = bytes.len() as u64;
        let peer = to_peer_id(connection);
        let Some(meter) = self.meter(peer, engine) else {
            return false;
        };
        if let Some(message) = self.egress.pass(connection, message, bytes) {
            self.send(message).await;
        }
        self.report_slowed(peer, meter.was_slowed())
    }

    /// Queues an event if `is_slowed` has changed. Returns whether the peer has just become slowed.
    fn report_slowed(&mut self, peer: PeerId, is_slowed: bool) -> bool {
        let has_changed = self.egress.set_slowed(to_connection_id(peer), is_slowed);
        if has_changed {
            self.events.push_back(Event::Slowed { peer, is_slowed });
        }
        has_changed && is_slowed
    }

    /// The approximate memory of the outgoing messages that wait for the minimum rate, in bytes.
    pub(super) fn held_memory(&self) -> usize {
        self.egress.memory()
    }

    /// Takes the next event for the engine.
    pub(super) fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Applies the allowance and the share of sockets that follow from a peer's identity.
    pub(super) async fn on_identified(&mut self, peer: PeerId, engine: &mut Engine) {
        if let Some(meter) = self.meter(peer, engine) {
            self.report_slowed(peer, meter.is_slowed());
        }
        self.update_share(to_connection_id(peer), engine).await;
    }

    /// Sends a message that must not overtake the connection's held messages.
    async fn send_in_order(&mut self, connection: ConnectionId, message: ToFront) {
        if let Some(message) = self.egress.follow(connection, message) {
            self.send(message).await;
        }
    }

    /// Offers the front-end to park a peer's socket.
    pub(super) async fn offer_parking(
        &mut self,
        peer: PeerId,
        offer: ParkingOffer,
        engine: &mut Engine,
    ) {
        let ParkingOffer {
            stamp,
            interests,
            reply,
            is_silent,
        } = offer;
        let parking = Box::new(Parking {
            stamp,
            interests: interests_digest(&interests.holds, interests.depth, interests.checks_files),
            reply,
            is_silent,
            payer: self.share_of(membership_of(peer, engine)),
        });
        let connection = to_connection_id(peer);
        self.send_in_order(
            connection,
            ToFront::Park {
                connection,
                parking,
            },
        )
        .await;
    }

    /// Returns the traffic meter of a peer, or `None` if the peer is not connected. Also tells the
    /// meter whether the peer is currently a member of the space.
    pub(super) fn meter(&self, peer: PeerId, engine: &mut Engine) -> Option<Arc<PeerMeter>> {
        let meter = self.egress.meter(to_connection_id(peer))?;
        meter.set_member(engine.is_member(peer));
        Some(Arc::clone(meter))
    }

    /// Waits until the minimum rate allows some held outgoing messages to be sent, and returns
    /// those messages. Cancel-safe.
    pub(super) async fn released(&mut self) -> Vec<ToFront> {
        self.egress.released().await
    }

    /// Tells the front-end that a peer is admitted, so that the front-end sends the welcome
    /// message. Also tells it which payer's share of sockets the connection counts against.
    ///
    /// For a private space, the payer is sent before the admission, so that a full front-end can
    /// still refuse the socket. For a public space, the payer is sent after the admission. Members
    /// and anonymous readers of a public space have separate shares, and only the peer's later
    /// `who` message shows which of the two it is.
    pub(super) async fn welcome(&mut self, connection: ConnectionId) {
        self.egress.add(connection);
        if !self.is_public() {
            self.send_payer(connection, Membership::NonMember).await;
        }
        self.send(ToFront::Admitted { connection }).await;
        if self.is_public() {
            self.send_payer(connection, Membership::NonMember).await;
        }
    }

    /// Tells every socket's front-end that `file` is stored. Its device may have given up on it.
    pub(super) async fn announce_file(&mut self, file: FileId) {
        if self.recent_files.len() == RECENT_FILES {
            self.recent_files.pop_front();
        }
        self.recent_files.push_back(file);
        for connection in self.sockets.connections() {
            self.send(ToFront::FileStored { connection, file }).await;
        }
    }

    /// An uploader's return wakes the parked sockets, but its first files may be stored before they
    /// have re-attached.
    pub(super) async fn repeat_announcements(&mut self, connection: ConnectionId) {
        for file in self.recent_files.clone() {
            self.send(ToFront::FileStored { connection, file }).await;
        }
    }

    /// Moves a connection of a public space to the other share if its membership has changed.
    async fn update_share(&mut self, connection: ConnectionId, engine: &mut Engine) {
        if !self.is_public() {
            return;
        }
        let membership = membership_of(to_peer_id(connection), engine);
        if self.egress.set_share(connection, membership) {
            self.send_payer(connection, membership).await;
        }
    }

    /// Updates the shares of all connections if access changes have been committed since the last
    /// call.
    pub(super) async fn follow_access_changes(&mut self, engine: &mut Engine) {
        let changes = engine.committed_access_changes();
        if changes.is_none() || changes == self.checked_changes {
            return;
        }
        self.checked_changes = changes;
        for connection in self.sockets.connections() {
            self.update_share(connection, engine).await;
        }
    }

    /// Tells the front-end which share of its sockets a connection counts against.
    async fn send_payer(&mut self, connection: ConnectionId, membership: Membership) {
        let payer = self.share_of(membership);
        self.send(ToFront::Payer { connection, payer }).await;
    }

    /// The front-end divides its limit on sockets into shares. Each payer has three: for the
    /// anonymous readers of its public spaces, for its personal spaces, and for all other peers.
    fn share_of(&self, membership: Membership) -> u64 {
        let payer = self.account.payer();
        if membership == Membership::NonMember && self.is_public() {
            payer.anonymous_share()
        } else if self.account.is_personal() {
            payer.personal_share()
        } else {
            payer.main_share()
        }
    }

    pub(super) fn is_public(&self) -> bool {
        self.state.is_some_and(|state| state.read_key.is_none())
    }

    /// Rejects a handshake.
    pub(super) async fn refuse(&mut self, connection: ConnectionId, close: Close) {
        let code = close.code();
        self.send(ToFront::Refused { connection, code }).await;
    }

    pub(super) async fn disconnect(&mut self, connection: ConnectionId, close: Close) {
        let code = close.code();
        self.send(ToFront::Close { connection, code }).await;
    }

    pub(super) async fn disconnect_all(&mut self, close: Close) {
        for connection in self.sockets.take_all() {
            self.disconnect(connection, close).await;
        }
    }

    /// Hands all sockets back to their front-ends, which attach them to the shard's next owner or
    /// close them.
    pub(super) async fn detach_all(&mut self) {
        for connection in self.sockets.take_all() {
            self.send(ToFront::Detach { connection }).await;
        }
    }

    /// Decides whether a joining peer gets a socket in the space. Returns `None` if the peer may
    /// not read the space.
    pub(super) fn admit(
        &mut self,
        peer: &AuthenticatedPeer,
        ticket: Option<&Ticket>,
        engine: &mut Engine,
        now: Millis,
    ) -> Option<Admission> {
        self.state?;
        let instant = Instant::now();
        let (rank, origin) = if let Some(ticket) = ticket {
            let rank = engine.reattaching_rank(&peer.did, peer.read_key, ticket, now)?;
            (rank, Origin::Reattachment)
        } else {
            let rank = engine.joining_rank(&peer.did, peer.read_key, now)?;
            match self.sockets.evicted_identity(&peer.did, instant) {
                _ if peer.is_reattaching() => (rank, Origin::Reattachment),
                // An evicted reader may have become a member since.
                Some(identity) if rank != PeerRank::Probation => {
                    let rank = engine.member_rank(identity).unwrap_or(rank);
                    (rank, Origin::Eviction)
                }
                _ => (rank, Origin::Handshake),
            }
        };
        let candidate = Candidate {
            did: peer.did,
            connection: peer.connection,
            socket: peer.socket,
            address: peer.address,
            rank,
            origin,
        };
        let rank_of = |connection| engine.rank(to_peer_id(connection));
        let admission = self.sockets.admit(candidate, instant, rank_of);
        if let Admission::Evicts(connection, session) = admission {
            self.remember_eviction(connection, session, engine, now);
        }
        Some(admission)
    }

    /// Takes the slot of one peer if the space has too many identified peers. The caller must close
    /// the returned connection.
    pub(super) fn evict_surplus(
        &mut self,
        engine: &mut Engine,
        now: Millis,
    ) -> Option<ConnectionId> {
        if !self.sockets.is_over_limit() {
            return None;
        }
        let rank_of = |connection| {
            let peer = to_peer_id(connection);
            let rank = engine.rank(peer);
            let is_member = matches!(rank, PeerRank::Member(_));
            (is_member || engine.identity(peer, now).is_some()).then_some(rank)
        };
        let (connection, session) = self.sockets.evict_surplus(rank_of)?;
        self.remember_eviction(connection, session, engine, now);
        Some(connection)
    }

    /// A peer that has had no chance to identify itself may be a member, and is not remembered.
    fn remember_eviction(
        &mut self,
        connection: ConnectionId,
        session: Did,
        engine: &Engine,
        now: Millis,
    ) {
        if let Some(identity) = engine.identity(to_peer_id(connection), now) {
            self.sockets
                .remember_eviction(session, identity, Instant::now());
        }
    }

    /// Whether the peer proved the current read key, or the space is public.
    pub(super) fn has_current_key(&self, peer: &AuthenticatedPeer) -> bool {
        self.state
            .is_some_and(|state| state.read_key == peer.read_key)
    }

    /// Forgets a socket that has closed.
    pub(super) fn remove(&mut self, connection: ConnectionId) {
        self.sockets.remove(connection);
        self.egress.remove(connection);
    }

    pub(super) fn add_barrier(&mut self, connection: ConnectionId, barrier: Barrier) {
        self.barriers.push((to_peer_id(connection), barrier));
    }

    /// Drops the barrier of each connection whose earlier messages the engine has all handled,
    /// which lets that connection forward messages again.
    pub(super) fn release_barriers(&mut self, engine: &Engine) {
        self.barriers
            .retain(|(peer, _)| engine.has_pending_messages(*peer));
    }

    /// Records the space's new read key. Peers that were admitted with the old key stay connected,
    /// because they learn the new key by syncing the space.
    pub(super) fn set_read_key(&mut self, read_key: Did) {
        if let Some(state) = &mut self.state {
            state.read_key = Some(read_key);
        }
        self.registration.set_state(self.state);
    }

    /// Returns the code with which to close all sockets after a change to the space's row, or
    /// `None` if the space already reflects the change.
    pub(super) fn close_reason(&self, cause: DisconnectCause) -> Option<Close> {
        match cause {
            DisconnectCause::HostingState(None) => Some(Close::NotAReader),
            DisconnectCause::RestoreNeeded => Some(Close::TryAgainLater),
            DisconnectCause::ReadKey(read_key) => self
                .state
                .is_none_or(|state| state.read_key != read_key)
                .then_some(Close::NotAReader),
            DisconnectCause::HostingState(Some(state)) => {
                (self.state != Some(state)).then_some(Close::TryAgainLater)
            }
        }
    }
}
