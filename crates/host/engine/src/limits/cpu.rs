//! CPU budgets: a rate limit on estimated microseconds per minute for each [`Principal`]. Opening
//! more connections does not add budget. When a budget is exhausted, the principal's peers queue
//! until it refills.
//!
//! The driver also limits each [`CpuAccount`] across all spaces, and reports excess with
//! [`Event::Throttle`](crate::Event::Throttle).
use std::collections::{BTreeMap, HashMap, VecDeque};

use limits::{KeyedRateLimiter, Quota, RateLimiter};

use super::Throttled;
use crate::event::{CpuAccount, Effect, Millis, PeerId, Principal};
use crate::outbox::Outbox;

/// Capacity of the limiter. Equals the default limit on peers per space.
const MAX_PRINCIPALS: usize = 1_024;

/// Messages of access changes and deletes that a principal may send per minute while over budget. A
/// removal can be expensive to replay, and the key change that follows it must not wait for the
/// refill. The cap stops a flood of access changes from starving other peers.
const EXEMPT_CHANGES_PER_MINUTE: u64 = 60;

/// Usage is reported to the driver once one account has accumulated this many microseconds.
const REPORT_MICROS: u64 = 10_000;

/// Usage is also reported once this many accounts have unreported usage.
const REPORT_ACCOUNTS: usize = 64;

/// Timer granularity for throttled peers, so that several resume in one wake-up.
const WAKE_GRANULARITY: Millis = 50;

/// Disconnected peers to remember, because work in flight is charged on completion.
const MAX_DEPARTED: usize = 64;

/// The CPU budgets of one space.
#[derive(Debug)]
pub(crate) struct CpuLimiter {
    budgets: KeyedRateLimiter<Principal>,
    /// Limits the access changes and deletes of principals that are over budget.
    exempt_changes: HashMap<Principal, RateLimiter>,
    /// Microseconds per account that have not been reported to the driver.
    unreported: HashMap<CpuAccount, u64>,
    is_report_due: bool,
    /// Accounts that the driver has throttled, and until when.
    throttled: HashMap<CpuAccount, Millis>,
    /// Peers waiting for budget, in arrival order.
    queues: BTreeMap<Principal, VecDeque<PeerId>>,
    departed: VecDeque<(PeerId, Principal)>,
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
            throttled: HashMap::new(),
            queues: BTreeMap::new(),
            departed: VecDeque::new(),
            now: 0,
        }
    }

    pub(crate) fn set_time(&mut self, now: Millis) {
        self.now = now;
    }

    /// Records `micros` microseconds of work, even if that overdraws the budget.
    pub(crate) fn charge(&mut self, principal: Principal, micros: u64) {
        if principal == Principal::HOST || micros == 0 {
            return;
        }
        self.budgets.charge(principal, micros, self.now);
        let unreported = self.unreported.entry(principal.cpu_account()).or_default();
        *unreported = unreported.saturating_add(micros);
        self.is_report_due |=
            *unreported >= REPORT_MICROS || self.unreported.len() >= REPORT_ACCOUNTS;
    }

    /// Reports the accumulated usage per account to the driver, if a report is due.
    pub(crate) fn report(&mut self, out: &mut Outbox) {
        if std::mem::take(&mut self.is_report_due) {
            for (account, micros) in self.unreported.drain() {
                out.push(Effect::CpuUsed { account, micros });
            }
        }
    }

    pub(crate) fn throttle(&mut self, account: CpuAccount, until: Millis) {
        self.throttled.insert(account, until);
    }

    /// When the principal has budget again. May be in the past.
    pub(crate) fn free_at(&self, principal: &Principal) -> Millis {
        let throttled_until = self.throttled.get(&principal.cpu_account());
        self.budgets
            .free_at(principal)
            .max(throttled_until.copied().unwrap_or_default())
    }

    /// Checks whether a message that causes work may be handled now. `is_change` is whether it has
    /// only access changes and deletes, and `is_queued` whether its sender already awaits budget.
    pub(crate) fn admit(
        &mut self,
        principal: &Principal,
        is_change: bool,
        is_queued: bool,
    ) -> Result<(), Throttled> {
        if !is_queued && self.free_at(principal) <= self.now {
            return Ok(());
        }
        if !is_change {
            return Err(Throttled::Cpu(None));
        }
        let exempt = self.exempt_changes.entry(*principal);
        let exempt = exempt.or_insert_with(|| RateLimiter::per_minute(EXEMPT_CHANGES_PER_MINUTE));
        if exempt.try_acquire(self.now) {
            Ok(())
        } else {
            Err(Throttled::Cpu(Some(exempt.free_at())))
        }
    }

    /// Queues a peer until its principal has budget. The peer must not be queued already.
    pub(crate) fn enqueue(&mut self, principal: Principal, peer: PeerId) {
        let queue = self.queues.entry(principal).or_default();
        queue.push_back(peer);
    }

    /// Removes and returns the next queued peer that has budget again.
    pub(crate) fn dequeue(&mut self) -> Option<PeerId> {
        let principal = *self
            .queues
            .keys()
            .find(|principal| self.free_at(principal) <= self.now)?;
        let queue = self.queues.get_mut(&principal)?;
        let next = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&principal);
        }
        next
    }

    /// When a queued peer can next be resumed.
    pub(crate) fn next_wake(&self) -> Option<Millis> {
        let free_at = self
            .queues
            .keys()
            .map(|principal| self.free_at(principal))
            .min()?;
        Some(free_at.next_multiple_of(WAKE_GRANULARITY))
    }

    /// Removes a disconnected peer and prunes expired state.
    pub(crate) fn remove_peer(&mut self, peer: PeerId, principal: Principal, was_last: bool) {
        self.queues.retain(|_, queue| {
            queue.retain(|other| *other != peer);
            !queue.is_empty()
        });
        if self.departed.len() >= MAX_DEPARTED {
            self.departed.pop_front();
        }
        self.departed.push_back((peer, principal));
        // The space may close before another report is due.
        self.is_report_due |= was_last;
        let now = self.now;
        self.budgets.prune(now);
        self.exempt_changes
            .retain(|_, changes| !changes.is_refilled(now));
        self.throttled.retain(|_, until| *until > now);
    }

    /// The principal behind a recently disconnected peer.
    pub(crate) fn departed_principal(&self, peer: PeerId) -> Option<Principal> {
        let mut left = self.departed.iter().rev();
        left.find(|(other, _)| *other == peer)
            .map(|(_, principal)| *principal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::PEER;

    const STRANGER: Principal = Principal::Address(7);

    #[test]
    fn a_queued_peer_resumes_once_the_overdraft_is_repaid() {
        let mut cpu = CpuLimiter::per_minute(60_000);
        cpu.charge(STRANGER, 60_999);
        assert_eq!(
            cpu.admit(&STRANGER, false, false),
            Err(Throttled::Cpu(None))
        );
        cpu.enqueue(STRANGER, PEER);
        assert_eq!((cpu.dequeue(), cpu.next_wake()), (None, Some(1_000)));
        cpu.set_time(1_000);
        assert_eq!(cpu.dequeue(), Some(PEER));
        assert_eq!(cpu.admit(&STRANGER, false, false), Ok(()));
    }

    #[test]
    fn changes_bypass_an_exhausted_budget_at_a_bounded_rate() {
        let mut cpu = CpuLimiter::per_minute(1);
        cpu.charge(STRANGER, 100);
        for _ in 0..EXEMPT_CHANGES_PER_MINUTE {
            assert_eq!(cpu.admit(&STRANGER, true, false), Ok(()));
        }
        let throttled = Throttled::Cpu(Some(1_000));
        assert_eq!(cpu.admit(&STRANGER, true, false), Err(throttled));
    }
}
