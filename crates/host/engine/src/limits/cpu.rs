//! CPU budgets: a rate limit on estimated microseconds per minute for each [`Principal`]. Opening
//! more connections does not add budget. When a budget is exhausted, the principal's peers queue
//! until it refills.
//!
//! The driver also limits each address across all spaces, and reports excess with
//! [`Event::ThrottleAddress`](crate::Event::ThrottleAddress).
use std::collections::{BTreeMap, HashMap, VecDeque};

use limits::{KeyedRateLimiter, Quota, RateLimiter};

use super::Throttled;
use crate::event::{Effect, Millis, PeerId, Principal};
use crate::outbox::Outbox;

/// Capacity of the limiter. Equals the default limit on peers per space.
const MAX_PRINCIPALS: usize = 1_024;

/// Messages of access changes and deletes that a principal may send per minute while over budget. A
/// removal can be expensive to replay, and the key change that follows it must not wait for the
/// refill. The cap stops a flood of access changes from starving other peers.
const EXEMPT_CHANGES_PER_MINUTE: u64 = 60;

/// Usage is reported to the driver once one address has accumulated this many microseconds.
const REPORT_MICROS: u64 = 10_000;

/// Usage is also reported once this many addresses have unreported usage.
const REPORT_ADDRESSES: usize = 64;

/// Timer granularity for throttled peers, so that several resume in one wake-up.
const WAKE_GRANULARITY: Millis = 50;

/// Disconnected peers to remember, because work in flight is charged on completion.
const MAX_DEPARTED: usize = 64;

/// The principal and the address that work is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Requester {
    pub(crate) principal: Principal,
    /// Opaque id of the client address.
    pub(crate) address: u64,
}

impl Requester {
    /// The host's own work, which is not charged.
    pub(crate) const HOST: Requester = Requester {
        principal: Principal::HOST,
        address: 0,
    };
}

/// The CPU budgets of one space.
#[derive(Debug)]
pub(crate) struct CpuLimiter {
    budgets: KeyedRateLimiter<Principal>,
    /// Limits the access changes and deletes of principals that are over budget.
    exempt_changes: HashMap<Principal, RateLimiter>,
    /// Microseconds per address that have not been reported to the driver.
    unreported: HashMap<u64, u64>,
    is_report_due: bool,
    /// Addresses that the driver has throttled, and until when.
    throttled_addresses: HashMap<u64, Millis>,
    /// Peers waiting for budget, with their addresses, in arrival order.
    queues: BTreeMap<Principal, VecDeque<(u64, PeerId)>>,
    departed: VecDeque<(PeerId, Requester)>,
    /// The time of the current event.
    now: Millis,
}

impl CpuLimiter {
    /// Gives each principal `micros` microseconds per minute.
    pub(crate) fn per_minute(micros: u64) -> CpuLimiter {
        CpuLimiter {
            budgets: KeyedRateLimiter::new(Quota::per_minute(micros), MAX_PRINCIPALS),
            exempt_changes: HashMap::new(),
            unreported: HashMap::new(),
            is_report_due: false,
            throttled_addresses: HashMap::new(),
            queues: BTreeMap::new(),
            departed: VecDeque::new(),
            now: 0,
        }
    }

    pub(crate) fn set_time(&mut self, now: Millis) {
        self.now = now;
    }

    /// Records `micros` microseconds of work, even if that overdraws the budget.
    pub(crate) fn charge(&mut self, requester: Requester, micros: u64) {
        if requester == Requester::HOST || micros == 0 {
            return;
        }
        self.budgets.charge(requester.principal, micros, self.now);
        let unreported = self.unreported.entry(requester.address).or_default();
        *unreported = unreported.saturating_add(micros);
        self.is_report_due |=
            *unreported >= REPORT_MICROS || self.unreported.len() >= REPORT_ADDRESSES;
    }

    /// Reports the accumulated usage per address to the driver, if a report is due.
    pub(crate) fn report(&mut self, out: &mut Outbox) {
        if std::mem::take(&mut self.is_report_due) {
            for (address, micros) in self.unreported.drain() {
                out.push(Effect::CpuUsed { address, micros });
            }
        }
    }

    pub(crate) fn throttle_address(&mut self, address: u64, until: Millis) {
        self.throttled_addresses.insert(address, until);
    }

    /// When the requester has budget again. May be in the past.
    pub(crate) fn free_at(&self, requester: &Requester) -> Millis {
        let free_at = self.budgets.free_at(&requester.principal);
        free_at.max(self.address_free_at(requester.address))
    }

    fn address_free_at(&self, address: u64) -> Millis {
        self.throttled_addresses
            .get(&address)
            .copied()
            .unwrap_or_default()
    }

    /// Checks whether a message that causes work may be handled now. `is_change` is whether it has
    /// only access changes and deletes, and `is_queued` whether its sender already awaits budget.
    pub(crate) fn admit(
        &mut self,
        requester: &Requester,
        is_change: bool,
        is_queued: bool,
    ) -> Result<(), Throttled> {
        if !is_queued && self.free_at(requester) <= self.now {
            return Ok(());
        }
        if !is_change {
            return Err(Throttled::Cpu(None));
        }
        let exempt = self.exempt_changes.entry(requester.principal);
        let exempt = exempt.or_insert_with(|| RateLimiter::per_minute(EXEMPT_CHANGES_PER_MINUTE));
        if exempt.try_acquire(self.now) {
            Ok(())
        } else {
            Err(Throttled::Cpu(Some(exempt.free_at())))
        }
    }

    /// Queues a peer until its principal has budget. The peer must not be queued already.
    pub(crate) fn enqueue(&mut self, requester: Requester, peer: PeerId) {
        let queue = self.queues.entry(requester.principal).or_default();
        queue.push_back((requester.address, peer));
    }

    /// Removes and returns the next queued peer that has budget again.
    pub(crate) fn dequeue(&mut self) -> Option<PeerId> {
        let is_free = |free_at: Millis| free_at <= self.now;
        let (principal, at) = self.queues.iter().find_map(|(principal, queue)| {
            let can_resume = |(address, _): &(u64, PeerId)| is_free(self.address_free_at(*address));
            let at = queue.iter().position(can_resume);
            at.filter(|_| is_free(self.budgets.free_at(principal)))
                .map(|at| (*principal, at))
        })?;
        let queue = self.queues.get_mut(&principal)?;
        let next = queue.remove(at);
        if queue.is_empty() {
            self.queues.remove(&principal);
        }
        next.map(|(_, peer)| peer)
    }

    /// When a queued peer can next be resumed.
    pub(crate) fn next_wake(&self) -> Option<Millis> {
        let free_at = self.queues.iter().map(|(principal, queue)| {
            let addresses = queue
                .iter()
                .map(|(address, _)| self.address_free_at(*address));
            let throttled_until = if self.throttled_addresses.is_empty() {
                0
            } else {
                addresses.min().unwrap_or_default()
            };
            self.budgets.free_at(principal).max(throttled_until)
        });
        free_at
            .min()
            .map(|free_at| free_at.next_multiple_of(WAKE_GRANULARITY))
    }

    /// Removes a disconnected peer and prunes expired state.
    pub(crate) fn remove_peer(&mut self, peer: PeerId, requester: Requester, was_last: bool) {
        self.queues.retain(|_, queue| {
            queue.retain(|(_, other)| *other != peer);
            !queue.is_empty()
        });
        if self.departed.len() >= MAX_DEPARTED {
            self.departed.pop_front();
        }
        self.departed.push_back((peer, requester));
        // The space may close before another report is due.
        self.is_report_due |= was_last;
        let now = self.now;
        self.budgets.prune(now);
        self.exempt_changes
            .retain(|_, changes| !changes.is_refilled(now));
        self.throttled_addresses.retain(|_, until| *until > now);
    }

    /// The requester behind a recently disconnected peer.
    pub(crate) fn departed_requester(&self, peer: PeerId) -> Option<Requester> {
        let mut left = self.departed.iter().rev();
        left.find(|(other, _)| *other == peer)
            .map(|(_, requester)| *requester)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::PEER;

    const REQUESTER: Requester = Requester {
        principal: Principal::Address(7),
        address: 7,
    };

    #[test]
    fn a_queued_peer_resumes_once_the_overdraft_is_repaid() {
        let mut cpu = CpuLimiter::per_minute(60_000);
        cpu.charge(REQUESTER, 60_999);
        assert_eq!(
            cpu.admit(&REQUESTER, false, false),
            Err(Throttled::Cpu(None))
        );
        cpu.enqueue(REQUESTER, PEER);
        assert_eq!((cpu.dequeue(), cpu.next_wake()), (None, Some(1_000)));
        cpu.set_time(1_000);
        assert_eq!(cpu.dequeue(), Some(PEER));
        assert_eq!(cpu.admit(&REQUESTER, false, false), Ok(()));
    }

    #[test]
    fn changes_bypass_an_exhausted_budget_at_a_bounded_rate() {
        let mut cpu = CpuLimiter::per_minute(1);
        cpu.charge(REQUESTER, 100);
        for _ in 0..EXEMPT_CHANGES_PER_MINUTE {
            assert_eq!(cpu.admit(&REQUESTER, true, false), Ok(()));
        }
        let throttled = Throttled::Cpu(Some(1_000));
        assert_eq!(cpu.admit(&REQUESTER, true, false), Err(throttled));
    }
}
