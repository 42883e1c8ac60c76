//! Re-evaluates an admitted peer's access to a private space as membership and keys change (04
//! §6.3).

use minca_record::did::Did;

/// How long a host waits for a peer's `who` (04 §7.1).
pub const WHO_TIMEOUT_MS: u64 = 10_000;

/// Whether a peer of a private space may be sent data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PeerState {
    /// The peer may be sent anything.
    Open,
    /// Send nothing until the peer's `who` arrives or times out.
    Held,
    /// Send nothing to this former member, which is about to be disconnected. Its pushes are still
    /// accepted.
    Silent,
    /// Disconnect the peer with [`NotAReader`](crate::close::Close::NotAReader).
    Gone,
}

/// The facts about a connected peer that determine its [`PeerState`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// The peer's session DID.
    pub session: Did,
    /// The read key that the peer proved in the handshake.
    pub read_key: Did,
    /// Admission time on the host's clock.
    pub admitted_at_ms: u64,
    /// The identity from the peer's `who`, or `None` if none has arrived.
    pub who: Option<PeerIdentity>,
}

impl Peer {
    /// The account proved by the peer's note. Falls back to the session key, which may be an
    /// account's own key.
    pub fn account(&self) -> Did {
        match self.who {
            Some(PeerIdentity::Account(account)) => account,
            Some(PeerIdentity::Anonymous) | None => self.session,
        }
    }
}

/// The identity established by a peer's `who`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerIdentity {
    /// The message had no valid note.
    Anonymous,
    /// The account that issued the peer's valid note.
    Account(Did),
}

/// Queries about the current state of a space's access history.
pub trait Membership {
    /// The current read key.
    fn current_read_key(&mut self) -> Did;

    /// Whether a key change is due (03 §9.2).
    fn key_due(&mut self) -> bool;

    /// Whether the account is currently a reader.
    fn is_reader(&mut self, account: &Did) -> bool;

    /// Whether the account was once a member and is no longer a reader.
    fn is_former_member(&mut self, account: &Did) -> bool;
}

/// Computes the current state of `peer`. Call this when the access history changes, when the peer
/// is admitted, when its `who` arrives, and [`WHO_TIMEOUT_MS`] after admission.
pub fn peer_state(space: &mut impl Membership, peer: &Peer, now_ms: u64) -> PeerState {
    let account = peer.account();
    let is_reader = space.is_reader(&account);
    let awaiting_who =
        peer.who.is_none() && now_ms.saturating_sub(peer.admitted_at_ms) < WHO_TIMEOUT_MS;
    if peer.read_key != space.current_read_key() {
        return match (is_reader, awaiting_who) {
            (true, _) => PeerState::Open,
            (false, true) => PeerState::Held,
            (false, false) => PeerState::Gone,
        };
    }
    if !space.key_due() {
        return PeerState::Open;
    }
    if space.is_former_member(&account) {
        return PeerState::Silent;
    }
    if !is_reader && awaiting_who {
        PeerState::Held
    } else {
        PeerState::Open
    }
}
