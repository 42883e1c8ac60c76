//! The rate limit on the mailbox's database writes.
//!
//! It bounds commits, log volume and dead rows. It also bounds the work that precedes or follows a
//! write: quota queries, signature checks, notifications, and deliveries on other front-ends.

use limits::{KeyedRateLimiter, Millis, Quota, RateLimiter};
use minca_sync::relay::Refusal;

/// The fixed cost of a drop or a purge, in bytes.
const CHANGE_COST: u64 = 4 << 10;

/// The fixed cost of a publish, in bytes. It runs no quota queries, and never writes to SQLite.
const PUBLISH_COST: u64 = 1 << 10;

/// Stored bytes count this many times against their site. They occupy its storage quota for days,
/// and a carrier's customers share that quota.
const STORED_WEIGHT: u64 = 4;

const TOTAL_BURST: u64 = 8 << 20;
const SITE_BURST: u64 = 1 << 20;
const MAX_SITES: usize = 16_384;

/// A write, with the length of its blob.
#[derive(Clone, Copy)]
pub(super) enum Write {
    Drop(usize),
    Publish(usize),
    Purge,
}

pub(super) struct WriteBudget {
    /// Drops and purges.
    changes: Allowance,
    /// Separate, because apps publish in each room every two minutes (04 §2), and that steady load
    /// must not block invites.
    publishes: Allowance,
}

struct Allowance {
    total: RateLimiter,
    sites: KeyedRateLimiter<u64>,
}

impl Allowance {
    /// The rates are in bytes per second.
    fn new(total_rate: u64, site_rate: u64) -> Self {
        let quota = |rate, burst| Quota::new(rate, 1_000).with_burst(burst);
        Self {
            total: RateLimiter::new(quota(total_rate, TOTAL_BURST)),
            sites: KeyedRateLimiter::new(quota(site_rate, SITE_BURST), MAX_SITES),
        }
    }
}

impl WriteBudget {
    pub(super) fn new() -> Self {
        Self {
            changes: Allowance::new(32 << 10, 1 << 10),
            publishes: Allowance::new(64 << 10, 4 << 10),
        }
    }

    /// Charges a write that `site` is about to attempt.
    ///
    /// # Errors
    /// [`Refusal::AddressQuota`] at the site's limit, and [`Refusal::Unavailable`] at the total.
    pub(super) fn charge(&mut self, site: u64, write: Write, now: Millis) -> Result<(), Refusal> {
        let (Allowance { total, sites }, fixed_cost, bytes, weight) = match write {
            Write::Drop(bytes) => (&mut self.changes, CHANGE_COST, bytes as u64, STORED_WEIGHT),
            Write::Purge => (&mut self.changes, CHANGE_COST, 0, 1),
            Write::Publish(bytes) => (&mut self.publishes, PUBLISH_COST, bytes as u64, 1),
        };
        if sites.free_at(&site) > now {
            return Err(Refusal::AddressQuota);
        }
        // The site pays even if the total is exhausted, so fast retries cannot win all refills.
        sites.charge(site, fixed_cost + bytes * weight, now);
        if total.free_at() > now {
            return Err(Refusal::Unavailable);
        }
        total.charge(fixed_cost + bytes, now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;

    /// The writes accepted from `sites` that each try to exhaust the budget every second.
    fn flood(budget: &mut WriteBudget, sites: u64, write: Write, seconds: u64) -> usize {
        let attempts = (0..=seconds).flat_map(|second| (0..sites).map(move |site| (second, site)));
        let drain = |(second, site)| {
            let is_accepted = |_: &u32| budget.charge(site, write, second * 1000).is_ok();
            (0..).take_while(is_accepted).count()
        };
        attempts.map(drain).sum()
    }

    #[test]
    fn one_site_is_limited_and_leaves_room_for_others() {
        for (write, at_once, in_an_hour) in [
            (Write::Purge, 256, 1156),
            (Write::Publish(12_000), 81, 1213),
            (Write::Drop(12_000), 21, 91),
        ] {
            assert_eq!(flood(&mut WriteBudget::new(), 1, write, 0), at_once);
            let mut budget = WriteBudget::new();
            assert_eq!(flood(&mut budget, 1, write, HOUR), in_an_hour);
            let now = HOUR * 1000;
            assert_eq!(budget.charge(0, write, now), Err(Refusal::AddressQuota));
            assert_eq!(budget.charge(1, write, now), Ok(()));
        }
    }

    #[test]
    fn publishes_do_not_block_drops() {
        let mut budget = WriteBudget::new();
        flood(&mut budget, 200, Write::Publish(500), 0);
        assert_eq!(budget.charge(0, Write::Drop(2_000), 0), Ok(()));
    }

    #[test]
    fn regular_announcements_in_five_thousand_rooms_are_accepted() {
        let mut budget = WriteBudget::new();
        // Each of 20 sites has 250 rooms.
        for (number, now) in (0..HOUR * 1000).step_by(120_000 / 5_000).enumerate() {
            let site = number as u64 % 20;
            assert_eq!(budget.charge(site, Write::Publish(500), now), Ok(()));
        }
    }

    #[test]
    fn many_sites_are_limited_in_total() {
        for (write, cost, rate) in [
            (Write::Purge, 4096, 32_usize << 10),
            (Write::Publish(12_000), 13_024, 64 << 10),
        ] {
            let limit = ((8 << 20) + 600 * rate).div_ceil(cost);
            let accepted = flood(&mut WriteBudget::new(), 200, write, 600);
            assert!((limit / 2..=limit).contains(&accepted), "{accepted}");
        }
    }
}
