//! The identity that one peer has proved, and the read access that follows from it (04 §6.3, §6.4).

use limits::RateLimiter;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::note::Note;
use minca_sync::close::Close;
use minca_sync::peer_state::{self, PeerIdentity, PeerState, WHO_TIMEOUT_MS};

use super::Judge;
use crate::event::{Effect, Millis, PeerId};
use crate::outbox::Outbox;
use crate::ticket::Who;

/// `who`s checked per peer and minute (04 §7.2). Further ones are dropped.
const WHOS_PER_MINUTE: u64 = 4;

/// Delay before a former member's socket is closed, for messages that are still in flight.
const DISCONNECT_DELAY: Millis = 1_000;

/// Maximum disconnect delay while the peer's versions are being committed. A member who leaves
/// still expects `stored`.
const MAX_DISCONNECT_DELAY: Millis = 10_000;

/// A [`PeerState`] with its timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    Held,
    /// The socket closes at `close_at`. While the peer's versions are being committed, that is
    /// postponed until about `deadline`.
    Silent {
        close_at: Millis,
        deadline: Millis,
    },
    Gone,
}

/// The inputs and result of one peer's access check.
#[derive(Debug)]
pub(crate) struct Presence {
    id: PeerId,
    session: Did,
    /// The read key that the peer proved in the handshake; `None` in a public space.
    read_key: Option<Did>,
    /// The peer proved only an earlier read key, and has never been open.
    is_on_probation: bool,
    admitted_at: Millis,
    who: Who,
    who_rate: RateLimiter,
    is_checking_who: bool,
    state: State,
}

impl Presence {
    pub(super) fn new(
        id: PeerId,
        session: Did,
        read_key: Option<Did>,
        is_on_probation: bool,
        now: Millis,
    ) -> Presence {
        Presence {
            id,
            session,
            read_key,
            is_on_probation,
            admitted_at: now,
            who: Who::Awaited,
            who_rate: RateLimiter::per_minute(WHOS_PER_MINUTE),
            is_checking_who: false,
            state: read_key.map_or(State::Open, |_| State::Held),
        }
    }

    /// Continues from a ticket. The peer was open when the ticket was issued, so its probation has
    /// ended. In a private space it stays held until its first check.
    pub(crate) fn resume(&mut self, who: Who) {
        self.who = who;
        self.is_on_probation = false;
    }

    pub(crate) fn who(&self) -> Who {
        self.who
    }

    /// Whether the peer is open, and no `who` that could change that is being checked.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_open() && !self.is_checking_who
    }

    /// See [`Engine::identity`](crate::Engine::identity).
    pub(crate) fn identity(&self, now: Millis) -> Option<Did> {
        let is_awaited = self.who == Who::Awaited && now < self.admitted_at + WHO_TIMEOUT_MS;
        let is_known = !is_awaited && !self.is_checking_who && !self.is_on_probation;
        is_known.then(|| self.who.account().unwrap_or(self.session))
    }

    pub(crate) fn session(&self) -> Did {
        self.session
    }

    /// Whether the peer may be sent the space's data.
    pub(crate) fn is_open(&self) -> bool {
        self.state == State::Open
    }

    pub(crate) fn is_on_probation(&self) -> bool {
        self.is_on_probation
    }

    /// Whether the peer's next message must wait for the result of a `who`. For a peer that is held
    /// or on probation, that includes the access check that follows: a re-attached peer's requests
    /// would otherwise be dropped before its first check.
    pub(crate) fn is_blocked(&self) -> bool {
        let needs_check = self.is_on_probation || self.state == State::Held;
        self.is_checking_who || (needs_check && self.who != Who::Awaited)
    }

    /// Whether sync messages are dropped, because they would be queued ahead of the `who` that
    /// must end the peer's probation. The hello that follows the probation finds what they carried.
    pub(crate) fn drops_messages(&self) -> bool {
        self.is_on_probation && !self.is_blocked()
    }

    /// The peer's account or, failing that, its session key, if the access history names it
    /// (03 §3.4).
    pub(crate) fn named_account(&self, judge: &Judge) -> Option<Did> {
        let mut accounts = self.who.account().into_iter().chain([self.session]);
        accounts.find(|account| judge.names(account))
    }

    /// Starts checking a `who`, unless it exceeds the rate limit.
    pub(crate) fn on_who(&mut self, payload: Value, now: Millis, out: &mut Outbox) {
        if !self.who_rate.try_acquire(now) {
            return out.record_limit("who_rate");
        }
        self.is_checking_who = true;
        out.push(Effect::CheckWho {
            peer: self.id,
            session: self.session,
            payload,
        });
    }

    /// Applies the result of a `who`. The latest one counts (04 §6.4).
    pub(crate) fn on_who_checked(
        &mut self,
        note: Option<&Note>,
        space: ContentId,
        out: &mut Outbox,
    ) {
        self.is_checking_who = false;
        self.who = note.map_or(Who::Anonymous, |note| Who::Account {
            account: note.root(),
            applies_to_space: note.applies_to(&space.to_string()),
        });
        if note.is_none() {
            out.record_limit("invalid_who");
        }
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        match self.state {
            State::Held if self.who == Who::Awaited && !self.is_checking_who => {
                Some(self.admitted_at + WHO_TIMEOUT_MS)
            }
            State::Silent { close_at, .. } => Some(close_at),
            _ => None,
        }
    }

    /// Times out a missing `who`, or disconnects a former member. Returns whether the peer needs an
    /// access check.
    pub(crate) fn tick(&mut self, is_ingesting: bool, now: Millis, out: &mut Outbox) -> bool {
        if self.next_wake().is_none_or(|at| at > now) {
            return false;
        }
        let State::Silent { close_at, deadline } = &mut self.state else {
            self.who = Who::Overdue;
            out.record_limit("who_timeout");
            return true;
        };
        if is_ingesting && now < *deadline {
            *close_at = now + DISCONNECT_DELAY;
        } else {
            self.state = State::Gone;
            let peer = self.id;
            let code = Close::Normal.code();
            out.push(Effect::Close { peer, code });
        }
        false
    }

    /// The input for [`peer_state::peer_state`], in which `barred_as` overrides the peer's `who`.
    pub(super) fn describe(
        &self,
        barred_as: Option<Did>,
        judge: &mut Judge,
        now: Millis,
    ) -> Option<peer_state::Peer> {
        let who = match (barred_as, self.who) {
            (Some(account), _) => Some(PeerIdentity::Account(account)),
            (None, Who::Awaited) => None,
            // A note for other spaces cannot end a probation, but still identifies a former member.
            (
                None,
                Who::Account {
                    account,
                    applies_to_space,
                },
            ) if applies_to_space || !self.is_on_probation || judge.is_former_member(&account) => {
                Some(PeerIdentity::Account(account))
            }
            (None, Who::Account { .. } | Who::Anonymous | Who::Overdue) => {
                Some(PeerIdentity::Anonymous)
            }
        };
        // A `who` that has arrived does not time out during its verification.
        let is_timeout_suspended = self.who == Who::Awaited && self.is_checking_who;
        Some(peer_state::Peer {
            session: self.session,
            read_key: self.read_key?,
            admitted_at_ms: if is_timeout_suspended {
                now
            } else {
                self.admitted_at
            },
            who,
        })
    }

    pub(super) fn state(&self) -> PeerState {
        match self.state {
            State::Open => PeerState::Open,
            State::Held => PeerState::Held,
            State::Silent { .. } => PeerState::Silent,
            State::Gone => PeerState::Gone,
        }
    }

    pub(super) fn set_state(&mut self, state: PeerState, now: Millis) {
        self.is_on_probation &= state != PeerState::Open;
        self.state = match state {
            PeerState::Open => State::Open,
            PeerState::Held => State::Held,
            PeerState::Silent => State::Silent {
                close_at: now + DISCONNECT_DELAY,
                deadline: now + MAX_DISCONNECT_DELAY,
            },
            PeerState::Gone => State::Gone,
        };
    }
}
