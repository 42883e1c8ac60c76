//! Allowances of work: so many microseconds a minute for each account, and for each address of those
//! of whom no account is known (`party`). More sockets are no more allowance, nor are new ones. Once
//! it is used up, the peers of a party wait in line for what comes in again.
//!
//! What is done for an address in all spaces is summed up by the driver, which says when it is too
//! much ([`Event::HoldUp`](crate::Event::HoldUp)).

use std::collections::{BTreeMap, HashMap, VecDeque};

use minca_sync::message::Message;

use crate::conversation::is_of_changes;
use crate::event::{Millis, PeerId, PeerMessage};
use crate::party::Party;
use crate::rate::{Over, Rate, RateLimiter};

/// Parties remembered at most: as many as there are peers in a space, by default.
const PARTIES: usize = 1_024;

/// The limit, as it is counted.
pub(crate) const WORK: &str = "cpu";

/// Messages of access changes and deletes taken a minute of who made more work than they may. A
/// removal can take long to replay, and the key change that must follow can't wait for as long; but
/// whoever changes access without end may not keep the others waiting.
const CHANGES_OVER_WORK: u64 = 60;

/// Microseconds done for an address before the driver is told …
const TOLD_EACH: u64 = 10_000;

/// … or addresses for which something was done.
const TOLD_AT: usize = 64;

/// Where nothing else happens, those in line are woken at multiples of so many milliseconds, several
/// at once.
const WOKEN_EACH: Millis = 50;

/// Peers that left whose payer is known: work that was under way is charged when it is done.
const LEFT: usize = 64;

/// At whose expense something is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Payer {
    pub(crate) party: Party,
    /// Stands for the address they come from.
    pub(crate) address: u64,
}

impl Payer {
    /// Nobody: the host does it for itself.
    pub(crate) const HOST: Payer = Payer {
        party: Party::HOST,
        address: 0,
    };
}

/// What was done for whom in one space.
#[derive(Debug)]
pub(crate) struct Allowances {
    by_party: RateLimiter<Party>,
    /// Of those who used theirs up, how many messages of changes were taken since.
    changes: HashMap<Party, Rate>,
    /// Microseconds done for each address that the driver wasn't told of.
    untold: HashMap<u64, u64>,
    is_to_tell: bool,
    /// Until when nothing more is done for some of them, in any space.
    held_until: HashMap<u64, Millis>,
    /// Peers whose next message waits until there is more allowance, in the order they came, and the
    /// addresses they come from.
    lines: BTreeMap<Party, VecDeque<(u64, PeerId)>>,
    /// Peers that left lately.
    left: VecDeque<(PeerId, Payer)>,
    /// The time, as it was last told.
    now: Millis,
}

impl Allowances {
    /// So many microseconds of work a minute.
    pub(crate) fn per_minute(micros: u64) -> Allowances {
        Allowances {
            by_party: RateLimiter::per_minute(micros, PARTIES),
            changes: HashMap::new(),
            untold: HashMap::new(),
            is_to_tell: false,
            held_until: HashMap::new(),
            lines: BTreeMap::new(),
            left: VecDeque::new(),
            now: 0,
        }
    }

    pub(crate) fn passed(&mut self, now: Millis) {
        self.now = now;
    }

    /// Notes what was done.
    pub(crate) fn worked(&mut self, payer: Payer, micros: u64) {
        if payer == Payer::HOST || micros == 0 {
            return;
        }
        self.by_party.charge(payer.party, micros, self.now);
        let untold = self.untold.entry(payer.address).or_default();
        *untold = untold.saturating_add(micros);
        self.is_to_tell |= *untold >= TOLD_EACH || self.untold.len() >= TOLD_AT;
    }

    /// What the driver is to be told: addresses, and the microseconds done for each.
    pub(crate) fn take_untold(&mut self) -> Option<impl Iterator<Item = (u64, u64)>> {
        let is_to_tell = std::mem::take(&mut self.is_to_tell);
        is_to_tell.then(|| self.untold.drain())
    }

    /// Does nothing more for an address until then.
    pub(crate) fn hold_up(&mut self, address: u64, until: Millis) {
        self.held_until.insert(address, until);
    }

    /// When more may be done; a time gone by, if now.
    pub(crate) fn free_at(&self, payer: &Payer) -> Millis {
        let free_at = self.by_party.free_at(&payer.party);
        free_at.max(self.held_until(payer.address))
    }

    fn held_until(&self, address: u64) -> Millis {
        self.held_until.get(&address).copied().unwrap_or_default()
    }

    /// Has a message make its work, of a peer that `is_in_line`, or isn't.
    ///
    /// # Errors
    /// The allowance is used up, and for changes as many were taken all the same as may be.
    pub(crate) fn take(
        &mut self,
        payer: &Payer,
        message: &PeerMessage,
        is_in_line: bool,
    ) -> Result<(), Over> {
        let now = self.now;
        if !makes_work(message) || (!is_in_line && self.free_at(payer) <= now) {
            return Ok(());
        }
        // Whoever is in line is told when it is their turn.
        let mut free_at = Millis::MAX;
        if is_of_changes(message) {
            let new = || Rate::per_minute(CHANGES_OVER_WORK);
            let changes = self.changes.entry(payer.party).or_insert_with(new);
            free_at = changes.free_at();
            if free_at <= now {
                changes.take(now);
                return Ok(());
            }
        }
        let limit = WORK;
        Err(Over { limit, free_at })
    }

    /// Puts a peer in line that isn't.
    pub(crate) fn join(&mut self, payer: Payer, peer: PeerId) {
        let line = self.lines.entry(payer.party).or_default();
        line.push_back((payer.address, peer));
    }

    /// Takes out of line whoever is next, if more may be done for anybody there.
    pub(crate) fn take_next(&mut self) -> Option<PeerId> {
        let is_free = |free_at: Millis| free_at <= self.now;
        let (party, at) = self.lines.iter().find_map(|(party, line)| {
            let may_go = |(address, _): &(u64, PeerId)| is_free(self.held_until(*address));
            let at = line.iter().position(may_go);
            at.filter(|_| is_free(self.by_party.free_at(party)))
                .map(|at| (*party, at))
        })?;
        let line = self.lines.get_mut(&party)?;
        let next = line.remove(at);
        if line.is_empty() {
            self.lines.remove(&party);
        }
        next.map(|(_, peer)| peer)
    }

    /// When those in line are to be looked at.
    pub(crate) fn next_wake(&self) -> Option<Millis> {
        let free_at = self.lines.iter().map(|(party, line)| {
            let addresses = line.iter().map(|(address, _)| self.held_until(*address));
            let held_until = match self.held_until.is_empty() {
                true => 0,
                false => addresses.min().unwrap_or_default(),
            };
            self.by_party.free_at(party).max(held_until)
        });
        free_at
            .min()
            .map(|free_at| free_at.next_multiple_of(WOKEN_EACH))
    }

    /// A peer left; `was_last`, if nobody else is here.
    pub(crate) fn peer_left(&mut self, peer: PeerId, payer: Payer, was_last: bool) {
        self.lines.retain(|_, line| {
            line.retain(|(_, other)| *other != peer);
            !line.is_empty()
        });
        if self.left.len() >= LEFT {
            self.left.pop_front();
        }
        self.left.push_back((peer, payer));
        // The space may be closed before more is done.
        self.is_to_tell |= was_last;
        let now = self.now;
        self.by_party.prune(now);
        self.changes.retain(|_, changes| !changes.is_refilled(now));
        self.held_until.retain(|_, until| *until > now);
    }

    /// At whose expense work is done for a peer that left.
    pub(crate) fn payer_who_left(&self, peer: PeerId) -> Option<Payer> {
        let mut left = self.left.iter().rev();
        left.find(|(other, _)| *other == peer)
            .map(|(_, payer)| *payer)
    }
}

fn makes_work(message: &PeerMessage) -> bool {
    matches!(
        message,
        PeerMessage::Sync(
            Message::Reconcile(_)
                | Message::Reconciled(_)
                | Message::Want(_)
                | Message::Versions(_)
                | Message::PushUpdate(_)
        )
    )
}
