//! Who may be sent what: every peer of a private space is open, held, silent or gone
//! (04 §6.3). What decides is [`minca_sync::peer_state`]; here it is asked whenever its
//! answer may be another, and followed.
//!
//! A commit with access changes is followed up only once the replay is done with them, and
//! everyone is looked at between its `stored` and all else: no message goes to any peer under
//! the old answer once the change counts.

use minca_record::did::Did;
use minca_record::json::Value;
use minca_sync::peer_state::{self, Membership, PeerState, Shown, WHO_WAIT_MS, peer_state};

use crate::Engine;
use crate::event::{Count, Effect, Millis, PeerId, ShownAccount};
use crate::intake::Candidate;
use crate::peer::Peer;
use crate::standing::Judge;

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
        self.presence.as_ref().and_then(Presence::waits_until)
    }

    /// Whether its time to say who it is went by just now.
    pub(crate) fn becomes_overdue(&mut self, now: Millis) -> bool {
        let is_due = self.look_due().is_some_and(|due| due <= now);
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
    /// A peer's `who`: whose key it is. The first that shows an account settles it (04 §6.4).
    pub(crate) fn who_came(&mut self, id: PeerId, payload: Value, now: Millis) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if peer.shown.is_some() {
            return;
        }
        if peer.rates.whos.free_at() > now {
            self.count(Count::Limited("whos"));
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
    pub(crate) fn who_checked(&mut self, id: PeerId, shown: Option<ShownAccount>) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.answering = false;
        peer.shown = shown;
        if shown.is_none() {
            self.effects
                .push(Effect::Count(Count::Limited("no-account")));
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
            let state = state_of(&mut members, presence, (peer.did, peer.shown), now);
            presence.state = state;
            if state != before {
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
            let code = minca_sync::close::Close::NotAReader.code();
            self.effects.push(Effect::Close { peer: id, code });
        }
    }
}

fn state_of(
    members: &mut Members<'_>,
    presence: &Presence,
    (session, shown): (Did, Option<ShownAccount>),
    now: Millis,
) -> PeerState {
    let who = presence.said_who.then_some(match shown {
        None => Shown::Nothing,
        Some(ShownAccount { account, lets_read }) => Shown::Account {
            account,
            reads: lets_read && !members.judge.is_revoked(&session, &account),
        },
    });
    let peer = peer_state::Peer {
        session,
        admitted_on: presence.admitted_on,
        admitted_at_ms: presence.admitted_at,
        who,
    };
    peer_state(members, &peer, now)
}
