//! Converts the reference host's funds and spent payments to ledger entries (08 §15).

use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use serde_json::Value;

use crate::ledger::{Entry, Event, Opening};
use crate::policy::Policy;

/// The ledger key of an imported fund.
pub const OPENING_KEY: &str = "import:balance";

/// The ledger key of the first terms. That entry is dated at the imported balance's last write,
/// which [`may_be_imported`] needs.
pub const TERMS_KEY: &str = "import:usage";

/// The size that the reference host charges for before it has measured one.
const UNMEASURED_BYTES: u64 = 1_000_000_000;

/// The reference host's numbers are doubles, which hold no larger integer exactly.
const MAX_SAFE_INTEGER: f64 = 9_007_199_254_740_991.0;

/// A balance as of the reference host's last settlement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReferenceFund {
    opening: Opening,
    /// Excludes an account's free quota.
    billed_bytes: u64,
    written_at: u64,
}

impl ReferenceFund {
    /// Parses `{balance, at, bytes?, most?, revived?, ran?: {at, lent, spent?}}`, ignoring other
    /// members. Fractions are rounded up. Returns `None` if one of these members is invalid.
    pub fn parse(document: &[u8]) -> Option<ReferenceFund> {
        let fund: Value = serde_json::from_slice(document).ok()?;
        let money = |value: &Value| integer(value).map(Money::from_micros);
        let unsigned = |value: &Value| u64::try_from(integer(value)?).ok();
        let amount = money(&fund["balance"])?;
        let settled_at = unsigned(&fund["at"])?;
        // The largest payment, but no more than a payment that revived the fund has left in it.
        let largest = fund.get("most").map_or(Some(amount), money)?;
        let revived = fund.get("revived").map_or(Some(largest), money)?;
        let mut opening = Opening {
            amount,
            overdraft_limit: largest.min(revived),
            grace_used_seconds: None,
        };
        if let Some(ran) = fund.get("ran").filter(|_| amount <= Money::ZERO) {
            opening.grace_used_seconds = Some(settled_at.saturating_sub(unsigned(&ran["at"])?));
            opening.overdraft_limit = match ran.get("spent") {
                // The overdraft was used up, and a partial payment does not renew it.
                Some(_) => Money::ZERO,
                None => money(&ran["lent"])?,
            };
        }
        Some(ReferenceFund {
            opening,
            billed_bytes: fund.get("bytes").map_or(Some(UNMEASURED_BYTES), unsigned)?,
            written_at: settled_at,
        })
    }

    /// When the reference host last wrote the balance, in Unix seconds.
    pub fn written_at(&self) -> u64 {
        self.written_at
    }

    /// The balance.
    pub fn amount(&self) -> Money {
        self.opening.amount
    }

    /// Whether the subscription's `paidUntil` is only an estimate from this fund. Otherwise nothing
    /// else records that date.
    pub fn determines_paid_until(&self) -> bool {
        self.amount() > Money::ZERO || self.opening.grace_used_seconds.is_some()
    }

    /// The entries that open the ledger at `now`, in Unix seconds. The time since the last
    /// settlement is downtime, so it costs no money and no grace.
    pub fn entries(&self, id: &SubscriptionId, policy: &Policy, now: u64) -> [Entry; 2] {
        let free_bytes = policy
            .free_tier_for(id)
            .map_or(0, |tier| tier.account_bytes);
        let terms = policy.terms(id, self.billed_bytes.saturating_add(free_bytes));
        [
            entry(TERMS_KEY, Event::Usage(terms), 0, self.written_at.min(now)),
            entry(OPENING_KEY, Event::Opening(self.opening), 3, now),
        ]
    }
}

/// Whether an imported balance may already contain a payment that was made at `paid_at`, in Unix
/// seconds. `terms` is the ledger's entry with [`TERMS_KEY`].
///
/// The reference host's list of counted payments can be incomplete, so only the operator may credit
/// such a payment. A later one cannot be in the balance.
pub fn may_be_imported(terms: &Entry, paid_at: u64) -> bool {
    paid_at <= terms.at
}

/// The entry for a payment that is already part of the imported balance. It has the key of the
/// payment's webhook, `card:<id>`, which makes a redelivery a duplicate.
pub fn spent_payment(key: &str, now: u64) -> Entry {
    // Sorts before the opening balance, because even an empty payment can reset the overdraft
    // limit.
    entry(key, Event::Payment(Money::ZERO), 1, now)
}

fn entry(key: &str, event: Event, sequence: u64, at: u64) -> Entry {
    Entry {
        at,
        sequence,
        key: key.to_owned(),
        event,
    }
}

fn integer(value: &Value) -> Option<i64> {
    let number = value.as_f64()?.ceil();
    (number.abs() <= MAX_SAFE_INTEGER).then_some(number as i64)
}
