//! The subscriptions that have attached the same carry space (08 §18). All times are in Unix
//! seconds.
//!
//! An app makes a second subscription key when its user types the host's address after a recovery.
//! It keeps either key, and closes the carry space if that one lapses. So the members of a *pool*
//! pay in turn, and all stay in service while any of them pays.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::policy::Policy;
use super::projection::{LastBalance, Projection};
use super::{Subscription, SubscriptionId};
use crate::billing::State;

/// A key joins a pool that has fewer members than this without paying or signing up. Each member
/// costs rows and reviews, so further ones count as new subscribers.
pub const MAX_FREE_MEMBERS: usize = 4;

/// What the members in service pay for together. A review stores it with each member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pool {
    /// The member whose balance is charged, and whose size and allowances count.
    pub payer: SubscriptionId,
    /// When the last balance, or the operator's latest date, runs out. 0 before any payment.
    pub paid_until: u64,
    /// See [`Subscription::unpaid_from`].
    pub unpaid_from: u64,
    /// See [`Subscription::lapses_at`].
    pub lapses_at: u64,
    /// The dates that the members are told. The others follow the ledgers alone.
    pub projection: Projection,
}

impl Pool {
    /// The pool of `members` at `now`, or `None` if there are none. The dates follow from the
    /// ledgers, so the passage of time does not move them.
    pub fn of(members: &[Subscription], policy: &Policy, now: u64) -> Option<Pool> {
        let mut members: Vec<&Subscription> = members.iter().collect();
        members.sort_by_key(|member| member.payment_order(now));
        let payer = members.first()?.id;
        members.retain(|member| member.is_served());

        let last = LastBalance::of(&members, &[], now).map(|last| last.balance);
        let latest = |pooled: Option<u64>, own: &dyn Fn(&Subscription) -> u64| {
            // A balance that waits for its turn has no end of its own.
            let dates = members.iter().map(|member| own(member));
            let dates = dates.filter(|at| *at < u64::MAX || last.is_none());
            dates.chain(pooled).max().unwrap_or(0)
        };
        let paid_until = |member: &Subscription| match last {
            Some(_) => member.paid_until,
            None => member
                .paid_until
                .max(member.ledger.balance().paid_until(now)),
        };
        let paid_until = latest(last.map(|last| last.paid_until(now)), &paid_until);
        let depleted_at = last.map(|last| last.depleted_at());
        let lapses_at = last.map(|last| last.lapses_at());

        Some(Pool {
            payer,
            paid_until,
            unpaid_from: latest(depleted_at, &Subscription::own_unpaid_from).max(paid_until),
            lapses_at: latest(lapses_at, &|member| member.own_lapses_at(policy)).max(paid_until),
            projection: Projection::of(&members, policy, now),
        })
    }
}

impl Subscription {
    /// Orders an account's subscriptions by which pays first for what they have in common: the
    /// oldest with a positive balance, and then the oldest with an overdraft. Among the rest, the
    /// one that the operator has given the most comes first.
    pub fn payment_order(&self, now: u64) -> impl Ord + use<> {
        let state = self.ledger.balance().state(now);
        let grants = (self.quota, self.lifecycle.allowance_size, self.paid_until);
        (
            !self.is_served(),
            (state == State::Lapsed).then_some(Reverse(grants)),
            state == State::Grace,
            self.created_at,
            self.id,
        )
    }

    /// The subscription whose size and allowances count for this one's carry space.
    pub fn payer(&self) -> SubscriptionId {
        self.lifecycle.pool.map_or(self.id, |pool| pool.payer)
    }

    /// Its pool, if it is among the members in service, whose money the dates describe.
    pub(crate) fn active_pool(&self) -> Option<Pool> {
        self.lifecycle.pool.filter(|_| self.is_served())
    }
}
