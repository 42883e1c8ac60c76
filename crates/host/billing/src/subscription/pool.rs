//! The stored form of a customer's dates. All times are in Unix seconds.
//!
//! A request reads only one key's row. So if a customer has several keys, a review stores their
//! common dates with each. A single key's dates follow from its own row.

use minca_hosting::subscription::SubscriptionId;
use serde::{Deserialize, Serialize};

/// What a customer's keys in service pay for together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pool {
    /// The key whose balance is charged, and whose size and allowances count.
    pub payer: SubscriptionId,
    /// When the last balance, or the operator's latest date, runs out. 0 before any payment.
    pub paid_until: u64,
    /// See `Subscription::unpaid_from`.
    pub unpaid_from: u64,
    /// See `Subscription::lapses_at`.
    pub lapses_at: u64,
    /// The dates that the keys are told. The dates above leave out any rise.
    pub projection: Projection,
    /// The latest of the open or lost disputes of all its keys, even those out of service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disputed_at: Option<u64>,
}

/// What becomes of a customer if only time passes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Projection {
    /// A status's `paidUntil`: the later of the operator's date and `Balance::paid_until`.
    pub paid_until: u64,
    /// When the money and the granted time run out or ran out. 0 if there never were any.
    pub runs_out_at: u64,
    /// What `Subscription::unpaid_from` will be.
    pub unpaid_from: u64,
    /// When the service ends for lack of money. `None` if it needs none.
    pub lapses_at: Option<u64>,
    /// When the next monthly payment is due, if the monthly payments cover the coming price.
    pub renews_at: Option<u64>,
}
