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
//!
//! In a private space each peer is open, held, silent or gone (04 §6.3). The rule itself is
//! [`minca_sync::peer_state`]; this module evaluates it again whenever an input changes.

mod judge;
mod presence;

use std::collections::BTreeSet;

use limits::Cache;
use minca_record::did::Did;
use minca_sync::peer_state::{Membership, PeerState, peer_state};

pub use judge::{CorruptAccessError, Judge};
pub(crate) use judge::{JudgeInput, Standing, decode_stored};
pub(crate) use presence::Presence;

use crate::config::EngineConfig;
use crate::event::{Effect, Millis, PeerId};
use crate::outbox::Outbox;

/// Capacity of the cache of former members' sessions. An evicted session can reconnect, and is
/// disconnected again after its `who`.
const MAX_BARRED_SESSIONS: usize = 256;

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
    /// Sessions that were identified as belonging to former members, with their accounts.
    barred: Cache<Did, Did>,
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

    pub(crate) fn is_private(&self) -> bool {
        self.read_key.is_some()
    }

    /// Creates the presence of a new peer. In a private space it is held until its first check.
    pub(crate) fn admit(
        &mut self,
        id: PeerId,
        session: Did,
        config: &EngineConfig,
        now: Millis,
    ) -> Presence {
        self.invalidate([id]);
        Presence::new(id, session, self.read_key, config.whos_per_minute, now)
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
        let peer = presence.describe(self.barred_account(&presence.session(), judge))?;
        let state = peer_state(&mut Members { judge, read_key }, &peer, now);
        if state == presence.state() {
            return None;
        }
        if state == PeerState::Silent {
            self.barred.insert(peer.session, peer.account(), 1);
        }
        presence.set_state(state, now);
        Some(state)
    }

    /// A barred session's account, while it is still a former member and the key change is due.
    pub(crate) fn barred_account(&mut self, session: &Did, judge: &mut Judge) -> Option<Did> {
        let account = self.barred.get(session)?;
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
            self.key_state = match may_have_written_key {
                true => KeyState::Unknown,
                false => KeyState::Unchecked,
            };
        }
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
        let (mut access, mut judge, _) = private();
        let mut presence = access.admit(PEER, key(1).did(), &EngineConfig::default(), 0);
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
