//! Read access in a private space: each peer is open, held, silent or gone (04 §6.3).
//!
//! [`minca_sync::peer_state`] decides; this module re-evaluates it whenever an input changes. A
//! commit with access changes completes only after their replay, and all peers are re-evaluated
//! directly after its `stored`. No message is therefore sent under outdated access.

use minca_record::did::Did;
use minca_record::json::Value;
use minca_sync::close::Close;
use minca_sync::peer_state::{
    self, Membership, PeerIdentity, PeerState, WHO_TIMEOUT_MS, peer_state,
};

use crate::Engine;
use crate::event::{Effect, Metric, Millis, PeerId};
use crate::judge::Judge;
use crate::peer::Peer;
use crate::pipeline::Candidate;
use limits::Cache;

/// Delay before a former member's socket is closed, for messages that are still in flight.
const DISCONNECT_DELAY: Millis = 1_000;

/// The longest delay while its versions are being committed: a member who leaves expects `stored`.
const MAX_DISCONNECT_DELAY: Millis = 10_000;

/// An evicted session is admitted once more, and disconnected after its `who`.
const MAX_BARRED_SESSIONS: usize = 256;

/// Sessions that were identified as a former member's, with their accounts.
#[derive(Debug)]
pub(crate) struct BarredSessions(Cache<Did, Did>);

impl Default for BarredSessions {
    fn default() -> BarredSessions {
        BarredSessions(Cache::new(MAX_BARRED_SESSIONS))
    }
}

impl BarredSessions {
    /// The session's account, while it is still a former member and the key change is still due.
    fn account(&mut self, session: &Did, judge: &mut Judge) -> Option<Did> {
        let account = self.0.get(session)?;
        (judge.key_is_due() && judge.is_former_member(&account)).then_some(account)
    }
}

/// The inputs and result of a peer's access check.
#[derive(Debug)]
pub(crate) struct Presence {
    /// The read key it was admitted on.
    admitted_on: Did,
    admitted_at: Millis,
    has_sent_who: bool,
    /// The deadline for its `who` has passed.
    is_overdue: bool,
    state: PeerState,
    /// Earliest and latest time at which a silent peer is disconnected.
    disconnect_at: Option<(Millis, Millis)>,
}

impl Presence {
    /// A new peer is held until its first access check.
    pub(crate) fn new(admitted_on: Did, now: Millis) -> Presence {
        Presence {
            admitted_on,
            admitted_at: now,
            has_sent_who: false,
            is_overdue: false,
            state: PeerState::Held,
            disconnect_at: None,
        }
    }

    /// The deadline for the peer's `who`, while it matters.
    fn who_deadline(&self) -> Option<Millis> {
        let waits = self.state == PeerState::Held && !self.has_sent_who && !self.is_overdue;
        waits.then(|| self.admitted_at + WHO_TIMEOUT_MS)
    }
}

impl Peer {
    /// Whether the peer may be sent the space's data.
    pub(crate) fn is_open(&self) -> bool {
        self.state() == PeerState::Open
    }

    fn state(&self) -> PeerState {
        let presence = self.presence.as_ref();
        presence.map_or(PeerState::Open, |presence| presence.state)
    }

    /// When the next access timer fires.
    pub(crate) fn access_deadline(&self) -> Option<Millis> {
        let presence = self.presence.as_ref()?;
        let disconnect_at = presence.disconnect_at.map(|(earliest, _)| earliest);
        presence.who_deadline().or(disconnect_at)
    }

    /// Whether the deadline for the peer's `who` has just passed.
    pub(crate) fn becomes_overdue(&mut self, now: Millis) -> bool {
        let due = self.presence.as_ref().and_then(Presence::who_deadline);
        let is_due = due.is_some_and(|due| due <= now);
        if let Some(presence) = &mut self.presence {
            presence.is_overdue |= is_due;
        }
        is_due
    }

    /// Cancels all transfers with a peer that lost read access.
    fn cancel_transfers(&mut self) {
        self.sessions.clear();
        self.queued_sessions.clear();
        self.wants.clear();
        self.offers = Default::default();
        self.late_hello = None;
        self.count_names();
        self.owes_level_hello = false;
    }
}

/// Adapts the judge to [`Membership`].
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
        if now < latest && self.pipeline.batch_count(id) > 0 {
            presence.disconnect_at = Some((now + DISCONNECT_DELAY, latest));
            return;
        }
        presence.state = PeerState::Gone;
        let code = Close::Normal.code();
        self.effects.push(Effect::Close { peer: id, code });
    }

    /// A peer's `who` names the account behind its key. The latest one counts (04 §6.4).
    pub(crate) fn on_who(&mut self, id: PeerId, payload: Value, now: Millis) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if peer.rates.whos.free_at() > now {
            self.record(Metric::Limited("who_rate"));
            return;
        }
        peer.rates.whos.charge(1, now);
        // Its next message may depend on the result.
        peer.answering = true;
        let session = peer.did;
        self.effects.push(Effect::CheckWho {
            peer: id,
            session,
            payload,
        });
    }

    pub(crate) fn who_checked(&mut self, id: PeerId, shown: Option<Did>) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.answering = false;
        peer.account = shown;
        if shown.is_none() {
            self.effects
                .push(Effect::Metric(Metric::Limited("invalid_who")));
        }
        if let Some(presence) = &mut peer.presence {
            presence.has_sent_who = true;
            self.pending_access_checks.insert(id);
        }
        self.to_poll.insert(id);
    }

    /// Once the replay is done, completes the commit that waited for it and runs pending access
    /// checks.
    pub(crate) fn catch_up(&mut self, now: Millis) {
        if !self.judge.is_settled() {
            return;
        }
        if let Some(job) = self.to_follow_up.take() {
            self.finish_commit(job, now);
        }
        // Uncommitted changes do not affect access.
        if !self.judge.has_uncommitted() {
            self.check_access(now);
        }
    }

    /// Records which batches changed access. Their senders get every acknowledgement for them, even
    /// after losing access (04 §6.3).
    pub(crate) fn record_access_changes(&mut self, stored: &[Candidate]) {
        for candidate in stored.iter().filter(|it| it.validated.event.is_some()) {
            if let Some(peer) = self.peers.get_mut(&candidate.peer) {
                peer.changed_access = candidate.batch;
            }
        }
    }

    pub(crate) fn may_acknowledge(&self, candidate: &Candidate) -> bool {
        self.peers.get(&candidate.peer).is_some_and(|peer| {
            peer.is_open() || (candidate.batch.is_some() && candidate.batch == peer.changed_access)
        })
    }

    pub(crate) fn invalidate_access(&mut self) {
        self.pending_access_checks.extend(self.peers.keys());
    }

    /// Runs the pending access checks and applies their results.
    pub(crate) fn check_access(&mut self, now: Millis) {
        let ids = std::mem::take(&mut self.pending_access_checks);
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
            let account = self
                .barred
                .account(&peer.did, members.judge)
                .or(peer.account);
            let view = peer_state::Peer {
                session: peer.did,
                read_key: presence.admitted_on,
                admitted_at_ms: presence.admitted_at,
                who: account
                    .map(PeerIdentity::Account)
                    .or(presence.has_sent_who.then_some(PeerIdentity::Anonymous)),
            };
            let state = peer_state(&mut members, &view, now);
            if state != before {
                presence.state = state;
                presence.disconnect_at = None;
                if state == PeerState::Silent {
                    presence.disconnect_at =
                        Some((now + DISCONNECT_DELAY, now + MAX_DISCONNECT_DELAY));
                    self.barred.0.insert(peer.did, view.account(), 1);
                }
                self.is_wake_stale = true;
                self.apply_access(id, state, now);
            }
        }
    }

    fn apply_access(&mut self, id: PeerId, state: PeerState, now: Millis) {
        if state == PeerState::Open {
            self.send_hello(id, false, now);
            self.to_poll.insert(id);
            return;
        }
        self.stop_files_with(id);
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.cancel_transfers();
        }
        if state == PeerState::Gone {
            let code = Close::NotAReader.code();
            self.effects.push(Effect::Close { peer: id, code });
        }
    }
}
