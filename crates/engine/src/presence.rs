//! Who may be sent what: every peer of a private space is open, held, silent or gone
//! (04 §6.3). What decides is [`minca_sync::peer_state`]; here it is asked whenever its
//! answer may be another, and followed.
//!
//! A commit with access changes is followed up only once the replay is done with them, and
//! everyone is looked at between its `stored` and all else: no message goes to any peer under
//! the old answer once the change counts.

use minca_record::did::Did;
use minca_record::json::Value;
use minca_sync::close::Close;
use minca_sync::peer_state::{self, Membership, PeerState, Shown, WHO_WAIT_MS, peer_state};

use crate::Engine;
use crate::event::{Count, Effect, Millis, PeerId};
use crate::intake::Candidate;
use crate::peer::Peer;
use crate::remembered::Remembered;
use crate::standing::Judge;

/// Delay before a former member's socket is closed, for messages that are still in flight.
const DISCONNECT_DELAY: Millis = 1_000;

/// The longest delay while its versions are being committed: a member who leaves expects `stored`.
const MAX_DISCONNECT_DELAY: Millis = 10_000;

/// An evicted session is admitted once more, and disconnected after its `who`.
const MAX_BARRED_SESSIONS: usize = 256;

/// Sessions that were identified as a former member's, with their accounts.
#[derive(Debug)]
pub(crate) struct BarredSessions(Remembered<Did, Did>);

impl Default for BarredSessions {
    fn default() -> BarredSessions {
        BarredSessions(Remembered::new(MAX_BARRED_SESSIONS))
    }
}

impl BarredSessions {
    /// The session's account, while it is still a former member and the key change is still due.
    fn account(&mut self, session: &Did, judge: &mut Judge) -> Option<Did> {
        let account = self.0.get(session)?;
        (judge.key_is_due() && judge.is_former_member(&account)).then_some(account)
    }
}

/// What decides what a peer of a private space may be sent.
#[derive(Debug)]
pub(crate) struct Presence {
    /// The read key it was admitted on.
    admitted_on: Did,
    admitted_at: Millis,
    /// Whether a `who` came from it.
    said_who: bool,
    /// Its time to say who it is went by.
    is_overdue: bool,
    state: PeerState,
    /// Earliest and latest time at which a silent peer is disconnected.
    disconnect_at: Option<(Millis, Millis)>,
}

impl Presence {
    /// Of a peer that came just now. It is held until it was looked at.
    pub(crate) fn new(admitted_on: Did, now: Millis) -> Presence {
        Presence {
            admitted_on,
            admitted_at: now,
            said_who: false,
            is_overdue: false,
            state: PeerState::Held,
            disconnect_at: None,
        }
    }

    /// When its `who` is waited for no longer, if that changes anything.
    fn waits_until(&self) -> Option<Millis> {
        let waits = self.state == PeerState::Held && !self.said_who && !self.is_overdue;
        waits.then(|| self.admitted_at + WHO_WAIT_MS)
    }
}

impl Peer {
    /// Whether it may be sent anything of the space.
    pub(crate) fn is_open(&self) -> bool {
        self.state() == PeerState::Open
    }

    fn state(&self) -> PeerState {
        let presence = self.presence.as_ref();
        presence.map_or(PeerState::Open, |presence| presence.state)
    }

    /// When it is to be looked at again though nothing came.
    pub(crate) fn look_due(&self) -> Option<Millis> {
        let presence = self.presence.as_ref()?;
        let disconnect_at = presence.disconnect_at.map(|(earliest, _)| earliest);
        presence.waits_until().or(disconnect_at)
    }

    /// Whether its time to say who it is went by just now.
    pub(crate) fn becomes_overdue(&mut self, now: Millis) -> bool {
        let due = self.presence.as_ref().and_then(Presence::waits_until);
        let is_due = due.is_some_and(|due| due <= now);
        if let Some(presence) = &mut self.presence {
            presence.is_overdue |= is_due;
        }
        is_due
    }

    /// Forgets all that was under way with it, of which it may hear nothing more.
    fn fall_silent(&mut self) {
        self.sessions.clear();
        self.to_begin.clear();
        self.wants.clear();
        self.offers = Default::default();
        self.late_hello = None;
        self.count_names();
        self.owes_level_hello = false;
    }
}

/// The access history, as one peer's case asks it.
struct Members<'a> {
    judge: &'a mut Judge,
    read_key: Did,
}

impl Membership for Members<'_> {
    fn current_read_key(&mut self) -> Did {
        self.read_key
    }

    fn key_due(&mut self) -> bool {
        self.judge.key_is_due()
    }

    fn is_reader(&mut self, account: &Did) -> bool {
        self.judge.is_member(account)
    }

    fn is_former_member(&mut self, account: &Did) -> bool {
        self.judge.is_former_member(account)
    }
}

impl Engine {
    /// Whether a session must be refused: it was identified as a former member's, and the key that
    /// it holds has not been changed yet (04 §6.3).
    pub fn is_session_barred(&mut self, session: &Did) -> bool {
        self.judge.is_settled() && self.barred.account(session, &mut self.judge).is_some()
    }

    /// Closes a former member's socket once its delay has passed (04 §6.3).
    pub(crate) fn disconnect_if_due(&mut self, id: PeerId, now: Millis) {
        let peer = self.peers.get_mut(&id);
        let Some(presence) = peer.and_then(|peer| peer.presence.as_mut()) else {
            return;
        };
        let Some((_, latest)) = presence.disconnect_at.take_if(|(at, _)| *at <= now) else {
            return;
        };
        if now < latest && self.intake.takes_of(id) > 0 {
            presence.disconnect_at = Some((now + DISCONNECT_DELAY, latest));
            return;
        }
        presence.state = PeerState::Gone;
        let code = Close::Normal.code();
        self.effects.push(Effect::Close { peer: id, code });
    }

    /// A peer's `who` names the account behind its key. The latest one counts (04 §6.4).
    pub(crate) fn who_came(&mut self, id: PeerId, payload: Value, now: Millis) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if peer.rates.whos.free_at() > now {
            self.count(Count::Limited("who_rate"));
            return;
        }
        peer.rates.whos.take(now);
        // What it says next may depend on the answer.
        peer.answering = true;
        let session = peer.did;
        self.effects.push(Effect::CheckWho {
            peer: id,
            session,
            payload,
        });
    }

    /// What a `who` showed.
    pub(crate) fn who_checked(&mut self, id: PeerId, shown: Option<Did>) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.answering = false;
        peer.shown = shown;
        if shown.is_none() {
            self.effects
                .push(Effect::Count(Count::Limited("invalid_who")));
        }
        if let Some(presence) = &mut peer.presence {
            presence.said_who = true;
            self.to_look_at.insert(id);
        }
        self.to_pump.insert(id);
    }

    /// Once the replay is done: follows up the commit that waited for it, and looks at every
    /// peer if something happened that what they may be sent depends on.
    pub(crate) fn catch_up(&mut self, now: Millis) {
        if !self.judge.is_settled() {
            return;
        }
        if let Some(job) = self.to_follow_up.take() {
            self.landed(job, now);
        }
        // What isn't committed yet counts once it is.
        if !self.judge.is_ahead() {
            self.look(now);
        }
    }

    /// Notes which messages changed access: their senders hear what becomes of all of it,
    /// whatever they may be sent after (04 §6.3).
    pub(crate) fn note_who_changes_access(&mut self, stored: &[Candidate]) {
        for candidate in stored.iter().filter(|it| it.vetted.event.is_some()) {
            if let Some(peer) = self.peers.get_mut(&candidate.peer) {
                peer.changed_access = candidate.take;
            }
        }
    }

    /// Whether whoever sent a version is told that it is stored.
    pub(crate) fn may_hear_of(&self, candidate: &Candidate) -> bool {
        self.peers.get(&candidate.peer).is_some_and(|peer| {
            peer.is_open() || (candidate.take.is_some() && candidate.take == peer.changed_access)
        })
    }

    /// Has everyone looked at: the access history is another.
    pub(crate) fn must_look_at_everyone(&mut self) {
        self.to_look_at.extend(self.peers.keys());
    }

    /// Works out anew what each peer that is to be looked at may be sent, and follows it.
    pub(crate) fn look(&mut self, now: Millis) {
        let ids = std::mem::take(&mut self.to_look_at);
        let Some(read_key) = self.read_key else {
            return;
        };
        for id in ids {
            let mut members = Members {
                judge: &mut self.judge,
                read_key,
            };
            let Some(peer) = self.peers.get_mut(&id) else {
                continue;
            };
            let before = peer.state();
            let Some(presence) = &mut peer.presence else {
                continue;
            };
            if before == PeerState::Gone {
                continue;
            }
            // A former member cannot escape by sending another `who`.
            let account = self.barred.account(&peer.did, members.judge).or(peer.shown);
            let view = peer_state::Peer {
                session: peer.did,
                admitted_on: presence.admitted_on,
                admitted_at_ms: presence.admitted_at,
                who: account
                    .map(Shown::Account)
                    .or(presence.said_who.then_some(Shown::Nothing)),
            };
            let state = peer_state(&mut members, &view, now);
            if state != before {
                presence.state = state;
                presence.disconnect_at = None;
                if state == PeerState::Silent {
                    presence.disconnect_at =
                        Some((now + DISCONNECT_DELAY, now + MAX_DISCONNECT_DELAY));
                    self.barred.0.put(peer.did, view.account(), 1);
                }
                self.is_wake_stale = true;
                self.became(id, state, now);
            }
        }
    }

    fn became(&mut self, id: PeerId, state: PeerState, now: Millis) {
        if state == PeerState::Open {
            self.say_hello(id, false, now);
            self.to_pump.insert(id);
            return;
        }
        self.stop_files_with(id);
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.fall_silent();
        }
        if state == PeerState::Gone {
            let code = Close::NotAReader.code();
            self.effects.push(Effect::Close { peer: id, code });
        }
    }
}
