//! Decides who may write to a space ([`Judge`]) and who may read it ([`ReadAccess`]).
//!
//! Invariants:
//!
//! - The judge runs ahead of the store: an access change counts for later versions as soon as it is
//!   placed. When a commit fails, the history is rebuilt from the committed events.
//! - Read access follows committed events only. Peers are checked only while the replay has caught
//!   up, and a commit with access changes does not complete before then. The check runs directly
//!   after that commit's acknowledgements, so no message is sent under outdated access.
//! - A new read key is written in the same batch as the access changes that cause it, so the
//!   handshake and the history never disagree.
//! - A peer that proves only an earlier read key is on *probation* until it is first open: none of
//!   its sync messages is handled (decision 0023).
//!
//! In a private space each peer is open, held, silent or gone (04 §6.3). The rule itself is
//! [`minca_sync::peer_state`]; this module evaluates it again whenever an input changes.

mod judge;
mod presence;
mod valid_dids;

use std::collections::BTreeSet;

use limits::Cache;
use minca_record::did::Did;
use minca_sync::peer_state::{Membership, Peer, PeerState, peer_state};

pub use judge::{CorruptAccessError, Judge, Roster};
pub(crate) use judge::{Decision, JudgeInput, decode_stored};
pub(crate) use presence::Presence;

use crate::event::{Effect, Millis, PeerId};
use crate::outbox::Outbox;

/// Capacity of the cache of barred sessions. An evicted session can reconnect, and is disconnected
/// again after its `who`.
const MAX_BARRED_SESSIONS: usize = 256;

/// How long a session that proved no account stays barred. It may belong to a member whose `who`
/// was late or had an expired note.
const ANONYMOUS_BAR: Millis = 60_000;

/// A session that was disconnected for lack of read access.
#[derive(Clone, Copy, Debug)]
struct Bar {
    account: Did,
    expires_at: Millis,
}

/// A peer's claim to a slot in a full space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerRank {
    /// It proved only an earlier read key, and has not been identified as a member.
    Probation,
    /// It may read, but has not proved to be a device of a current member.
    Reader,
    /// It is a device of this current member.
    Member(Did),
}

/// Whether the stored read key matches the one derived from the access history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyState {
    /// They were equal at the last comparison.
    Current,
    /// They must be compared, because the space was just opened or a commit failed.
    Unchecked,
    /// A failed commit may have replaced the stored key, so it must be written again.
    Unknown,
}

/// The read key of a space, and the access checks of its peers.
#[derive(Debug)]
pub(crate) struct ReadAccess {
    /// The committed read key; `None` in a public space.
    read_key: Option<Did>,
    key_state: KeyState,
    barred: Cache<Did, Bar>,
    /// Peers whose read access must be re-evaluated.
    pending_checks: BTreeSet<PeerId>,
}

impl ReadAccess {
    pub(crate) fn new(read_key: Option<Did>) -> ReadAccess {
        ReadAccess {
            read_key,
            key_state: KeyState::Unchecked,
            barred: Cache::new(MAX_BARRED_SESSIONS),
            pending_checks: BTreeSet::new(),
        }
    }

    /// The committed read key; `None` in a public space.
    pub(crate) fn read_key(&self) -> Option<Did> {
        self.read_key
    }

    pub(crate) fn is_private(&self) -> bool {
        self.read_key.is_some()
    }

    /// The rank with which a session that proved `read_key` may join, or `None` if it is refused.
    pub(crate) fn joining_rank(
        &mut self,
        session: &Did,
        read_key: Option<Did>,
        judge: &mut Judge,
        now: Millis,
    ) -> Option<PeerRank> {
        // During a replay, a barred session is admitted and then disconnected again.
        if read_key == self.read_key {
            let is_barred = judge.is_settled() && self.barred_account(session, judge).is_some();
            return (!is_barred).then_some(PeerRank::Reader);
        }
        let (proved, current) = read_key.zip(self.read_key)?;
        let is_listed = judge.is_known_read_key(&proved) && judge.is_known_read_key(&current);
        let is_barred = self.barred.get(session).is_some_and(|bar| {
            now < bar.expires_at
                && judge.is_settled()
                && !may_use_earlier_key(judge, &current, session, &bar.account)
        });
        (is_listed && !is_barred).then_some(PeerRank::Probation)
    }

    /// Creates the presence of a new peer that proved `read_key`. In a private space it is held
    /// until its first check.
    pub(crate) fn admit(
        &mut self,
        id: PeerId,
        session: Did,
        read_key: Option<Did>,
        now: Millis,
    ) -> Presence {
        self.invalidate([id]);
        let is_on_probation = read_key != self.read_key;
        Presence::new(id, session, read_key, is_on_probation, now)
    }

    /// Schedules access checks for these peers.
    pub(crate) fn invalidate(&mut self, peers: impl IntoIterator<Item = PeerId>) {
        if self.is_private() {
            self.pending_checks.extend(peers);
        }
    }

    pub(crate) fn take_pending_checks(&mut self) -> BTreeSet<PeerId> {
        std::mem::take(&mut self.pending_checks)
    }

    /// Re-evaluates a peer's read access, and returns its new state if that changed.
    pub(crate) fn check(
        &mut self,
        presence: &mut Presence,
        judge: &mut Judge,
        now: Millis,
    ) -> Option<PeerState> {
        let read_key = self.read_key?;
        if presence.state() == PeerState::Gone {
            return None;
        }
        // A former member cannot escape by sending another `who`.
        let barred_as = self.barred_account(&presence.session(), judge);
        let peer = presence.describe(barred_as, judge, now)?;
        let mut members = Members {
            judge,
            read_key,
            peer,
        };
        let state = peer_state(&mut members, &peer, now);
        if state == presence.state() {
            return None;
        }
        if matches!(state, PeerState::Silent | PeerState::Gone) {
            let account = peer.account();
            let expires_at = if account == peer.session && !judge.names(&account) {
                now + ANONYMOUS_BAR
            } else {
                Millis::MAX
            };
            let bar = Bar {
                account,
                expires_at,
            };
            self.barred.insert(peer.session, bar, 1);
        }
        presence.set_state(state, now);
        Some(state)
    }

    /// A barred session's account, while it is still a former member and the key change is due.
    fn barred_account(&mut self, session: &Did, judge: &mut Judge) -> Option<Did> {
        let account = self.barred.get(session)?.account;
        (judge.key_is_due() && judge.is_former_member(&account)).then_some(account)
    }

    /// Whether the read key may need a commit even if there is nothing else to write.
    pub(crate) fn is_key_in_doubt(&self) -> bool {
        self.key_state != KeyState::Current
    }

    /// The read key that the next batch must write, if any (04 §6.3). No commit may be in flight,
    /// so that the batch holds every uncommitted access change that the judge knows.
    pub(crate) fn key_to_commit(&mut self, judge: &mut Judge) -> Option<Did> {
        if self.key_state == KeyState::Unchecked {
            self.key_state = KeyState::Current;
        }
        let stored = self.read_key?;
        let current = judge.read_key(&stored);
        (current != stored || self.key_state == KeyState::Unknown).then_some(current)
    }

    pub(crate) fn on_key_committed(&mut self, read_key: Did, out: &mut Outbox) {
        self.read_key = Some(read_key);
        self.key_state = KeyState::Current;
        out.push(Effect::ReadKeyChanged(read_key));
    }

    pub(crate) fn on_commit_failed(&mut self, may_have_written_key: bool) {
        if self.key_state != KeyState::Unknown {
            self.key_state = if may_have_written_key {
                KeyState::Unknown
            } else {
                KeyState::Unchecked
            };
        }
    }
}

/// Whether a session of `account` may read without the `current` read key. A history that lacks
/// that key is behind, and may also lack the account's removal.
fn may_use_earlier_key(judge: &mut Judge, current: &Did, session: &Did, account: &Did) -> bool {
    judge.is_known_read_key(current)
        && judge.is_member(account)
        && !judge.is_revoked(session, account)
}

/// Adapts the judge to [`Membership`], for the check of one peer.
struct Members<'a> {
    judge: &'a mut Judge,
    read_key: Did,
    peer: Peer,
}

impl Membership for Members<'_> {
    fn current_read_key(&mut self) -> Did {
        self.read_key
    }

    /// The judge may already know the key change that follows a removal. The change is still due
    /// until it is committed, because the removed member has the committed key.
    fn key_due(&mut self) -> bool {
        self.judge.key_is_due()
            || (self.judge.has_uncommitted()
                && self.judge.read_key(&self.read_key) != self.read_key)
    }

    fn is_reader(&mut self, account: &Did) -> bool {
        if self.peer.read_key == self.read_key {
            self.judge.is_member(account)
        } else {
            may_use_earlier_key(self.judge, &self.read_key, &self.peer.session, account)
        }
    }

    fn is_former_member(&mut self, account: &Did) -> bool {
        self.judge.is_former_member(account)
    }
}

#[cfg(test)]
mod tests {
    use testkit::signer::{key, private_space};

    use super::*;
    use crate::fixtures::PEER;

    fn private() -> (ReadAccess, Judge, Did) {
        let read_key = key(50).did();
        let judge = Judge::open(private_space(&[&key(1)], &[], &read_key), &[]).unwrap();
        (ReadAccess::new(Some(read_key)), judge, read_key)
    }

    #[test]
    fn a_new_peer_is_held_until_it_is_checked() {
        let (mut access, mut judge, read_key) = private();
        let mut presence = access.admit(PEER, key(1).did(), Some(read_key), 0);
        assert!(!presence.is_open());
        assert_eq!(access.take_pending_checks(), [PEER].into());
        let state = access.check(&mut presence, &mut judge, 0);
        assert_eq!(state, Some(PeerState::Open));
        assert_eq!(access.check(&mut presence, &mut judge, 0), None);
    }

    #[test]
    fn a_key_that_a_failed_commit_may_have_replaced_is_written_again() {
        let (mut access, mut judge, read_key) = private();
        assert_eq!(access.key_to_commit(&mut judge), None);
        assert!(!access.is_key_in_doubt());

        access.on_commit_failed(true);
        access.on_commit_failed(false);
        assert_eq!(access.key_to_commit(&mut judge), Some(read_key));
        access.on_key_committed(read_key, &mut Outbox::default());
        assert_eq!(access.key_to_commit(&mut judge), None);
    }
}
