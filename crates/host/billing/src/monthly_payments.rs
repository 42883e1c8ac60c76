//! Decides which of a customer's monthly payments the provider must cancel, pause or resume (08 §18).
//!
//! A payment is cancelled if the subscriber has left, the data is deleted, the host has closed, or a
//! newer payment replaces it. One that buys no service for any other reason is only paused, because
//! that reason may be a mistake. Times are in Unix seconds.

use minca_hosting::subscription::SubscriptionId;

use crate::schedule::Schedule;
use crate::subscription::{Renewal, Subscription};
use crate::time::{Clocks, DAY};

/// How far the provider's clock may differ from the host's.
pub const CLOCK_MARGIN_SECONDS: u64 = DAY;

/// A request to the payment provider about the monthly payment with the given id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adjustment<'a> {
    /// End a payment of this key.
    Cancel(SubscriptionId, &'a str),
    /// Collect nothing for now.
    Pause(&'a str),
    /// End a pause that the host has made.
    Resume(&'a str),
}

/// The adjustments after a review of the first of `keys`, in order. The others are the keys whose
/// money it shares.
pub fn adjustments<'a>(
    keys: &[&'a Subscription],
    schedule: Schedule<'_>,
    clocks: Clocks,
) -> Vec<Adjustment<'a>> {
    let mut adjustments = Vec::new();
    let Some((&key, others)) = keys.split_first() else {
        return adjustments;
    };

    let renewals = &key.lifecycle.renewals;
    let newest = renewals.iter().rposition(Renewal::is_confirmed);
    for (position, renewal) in renewals.iter().enumerate() {
        // Several people may pay for one space, so only an account's payments replace each other.
        let is_replaced = matches!(key.id, SubscriptionId::Account(_)) && Some(position) < newest;
        let is_own_pause = key.lifecycle.paused_renewals.contains(&renewal.id);
        let waits_until = key.cancellation_waits_until(renewal, clocks);
        let must_cancel = key.must_cancel(renewal) && waits_until.is_none();
        let must_pause = key.must_pause(renewal)
            // Nothing is charged while a cancellation waits, even if its review is late.
            || waits_until.is_some_and(|until| renewal.next_at <= until + CLOCK_MARGIN_SECONDS)
            || schedule.pauses(is_own_pause);

        if is_replaced || must_cancel || schedule.has_ended(clocks.passed()) {
            adjustments.push(Adjustment::Cancel(key.id, &renewal.id));
        } else if must_pause && !renewal.is_paused {
            adjustments.push(Adjustment::Pause(&renewal.id));
        } else if !must_pause && is_own_pause {
            adjustments.push(Adjustment::Resume(&renewal.id));
        }
    }

    // The newest one also replaces the older ones of the other keys.
    if let Some(newest) = newest.map(|position| &renewals[position])
        && !key.must_cancel(newest)
        && !key.must_pause(newest)
    {
        for other in others {
            for renewal in &other.lifecycle.renewals {
                if (renewal.started_at, other.id) < (newest.started_at, key.id) {
                    adjustments.push(Adjustment::Cancel(other.id, &renewal.id));
                }
            }
        }
    }
    adjustments
}
