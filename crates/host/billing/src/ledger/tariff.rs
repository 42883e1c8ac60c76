//! Converts stored bytes to a monthly rate.

use minca_hosting::billing::Money;

const GB: u64 = 1_000_000_000;

/// A host's storage price. Rates are rounded down to a micro-dollar per month.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tariff {
    /// The price of 10⁹ bytes for 30 days.
    pub per_gb: Money,
    /// The bytes that each account stores for free; 0 without a free tier.
    pub free_account_bytes: u64,
}

impl Tariff {
    /// The monthly rate of an account whose spaces, including its carry space, total `bytes`.
    pub fn account_rate(&self, bytes: u64) -> Money {
        self.rate(bytes.saturating_sub(self.free_account_bytes))
    }

    /// The monthly rate of a self-funded space, which pays for at least one GB.
    pub fn space_rate(&self, bytes: u64) -> Money {
        self.rate(bytes.max(GB))
    }

    /// The monthly rate of `bytes`, without a free allowance or a minimum.
    pub fn rate(&self, bytes: u64) -> Money {
        Money::saturating(self.per_gb.wide() * i128::from(bytes) / i128::from(GB))
    }
}
