//! Describes what a payment buys, for pages, mails and the checkout page.
//!
//! These texts depend only on the host's policy, so anyone may see them. The examples use the
//! tariff and the balance that compute the real charges.

use billing::ledger::{Balance, Change, Tariff};
use billing::policy::Policy;
use minca_hosting::billing::{MONTH_SECONDS, Money};
use minca_hosting::subscription::SubscriptionId;

use super::{FormatNumber, describe_announced_rise};

pub const GB: u64 = 1_000_000_000;
const DAY_SECONDS: u64 = 86_400;
const YEAR_SECONDS: u64 = 365 * DAY_SECONDS;

/// How many sizes the examples cover.
const EXAMPLE_SIZES: usize = 3;

/// Who owns a balance.
#[derive(Clone, Copy)]
enum Payer {
    Account,
    Space,
}

/// The prices for accounts, or for self-funded spaces.
pub struct PriceList {
    payer: Payer,
    tariff: Tariff,
    /// The tariff after any announced rise, so that no example promises too much.
    coming: Tariff,
    /// The most bytes that a paying subscription may store by default. `None` means unlimited.
    quota: Option<u64>,
    /// The sentence about the announced rise.
    rise: Option<String>,
}

impl PriceList {
    /// Returns the prices for accounts, or `None` if the host has no prepaid balances.
    pub fn for_accounts(policy: &Policy) -> Option<PriceList> {
        policy.pricing.map(|_| PriceList {
            payer: Payer::Account,
            tariff: policy.account_tariff(),
            coming: coming(policy).account_tariff(),
            quota: policy.quota.filter(|_| policy.free_tier.is_none()),
            rise: describe_announced_rise(policy),
        })
    }

    /// Returns the prices for self-funded spaces, or `None` if the host has no prepaid balances.
    pub fn for_spaces(policy: &Policy) -> Option<PriceList> {
        policy.pricing.map(|_| PriceList {
            payer: Payer::Space,
            tariff: policy.space_tariff(),
            coming: coming(policy).space_tariff(),
            quota: policy.quota,
            rise: describe_announced_rise(policy),
        })
    }

    /// Returns the prices for subscriptions of the same kind as `id`.
    pub(crate) fn for_subscription(policy: &Policy, id: &SubscriptionId) -> Option<PriceList> {
        match id {
            SubscriptionId::Account(_) => PriceList::for_accounts(policy),
            SubscriptionId::Space(_) => PriceList::for_spaces(policy),
        }
    }

    /// States the price, with the free storage or the minimum size, and any announced rise.
    pub(crate) fn summary(&self) -> String {
        let condition = match (self.payer, self.tariff.free_account_bytes) {
            (Payer::Space, _) => {
                " A space with its own balance is charged for at least 1 GB.".to_owned()
            }
            (Payer::Account, 0) => String::new(),
            (Payer::Account, bytes) => format!(" An account stores {} for free.", bytes.size()),
        };
        let rise = self.rise.as_ref().map(|rise| format!(" {rise}"));
        format!(
            "Storage costs ${} per GB for 30 days, charged by the second from a prepaid \
             balance.{condition}{}",
            self.tariff.per_gb,
            rise.unwrap_or_default()
        )
    }

    /// Returns sentences that say how long a balance of `amount` lasts, for a few sizes in
    /// ascending order. The sizes exceed the free allowance and fit into the quota.
    pub fn examples(&self, amount: Money) -> Vec<String> {
        let quota = self.quota.unwrap_or(u64::MAX);
        let sizes =
            std::iter::successors(Some(GB.min(quota).max(1)), |bytes| bytes.checked_mul(10));
        sizes
            .take_while(|bytes| *bytes <= quota)
            .filter(|bytes| self.monthly_rate(*bytes) > Money::ZERO)
            .take(EXAMPLE_SIZES)
            .map(|bytes| {
                let mut balance = Balance::new(0);
                balance.apply(Change::Rate(self.monthly_rate(bytes)), 0);
                balance.apply(Change::Payment(amount), 0);
                format!(
                    "With {} stored, a balance of ${amount} lasts {}{}.",
                    bytes.size(),
                    describe_paid_time(balance.paid_until(0)),
                    if self.rise.is_some() {
                        " at the new price"
                    } else {
                        ""
                    }
                )
            })
            .collect()
    }

    /// Returns the summary and the first example as one paragraph.
    pub fn paragraph(&self, amount: Money) -> String {
        match self.examples(amount).first() {
            Some(example) => format!("{} {example}", self.summary()),
            None => self.summary(),
        }
    }

    fn monthly_rate(&self, bytes: u64) -> Money {
        match self.payer {
            Payer::Account => self.coming.account_rate(bytes),
            Payer::Space => self.coming.space_rate(bytes),
        }
    }
}

fn coming(policy: &Policy) -> Policy {
    match policy.schedule().announced_rise() {
        Some(rise) => rise.price.set_in(policy.clone()),
        None => policy.clone(),
    }
}

/// Describes how long a balance lasts, such as `about 3 months`. Paid time is capped at ten years.
pub(crate) fn describe_paid_time(seconds: u64) -> String {
    let (length, unit) = if seconds < DAY_SECONDS {
        return "less than a day".to_owned();
    } else if seconds < 3 * MONTH_SECONDS {
        (DAY_SECONDS, "day")
    } else if seconds < 3 * YEAR_SECONDS {
        (MONTH_SECONDS, "month")
    } else if seconds < 10 * YEAR_SECONDS {
        (YEAR_SECONDS, "year")
    } else {
        return "10 years or more".to_owned();
    };
    format!("about {}", ((seconds + length / 2) / length).counted(unit))
}
