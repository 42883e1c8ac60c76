//! Decides what a key's balance is charged for, and when its ledger records that (08 §18). Times are
//! in Unix seconds.

use std::collections::BTreeSet;

use minca_hosting::billing::Money;

use crate::facts::{Facts, Known, Measurement, Need, lookup};
use crate::ledger::{self, Terms};
use crate::subscription::Subscription;
use crate::time::HOUR;
use crate::writes::Write;

/// When a lower rate is tried again, if a restore has postponed it.
const RESTORE_RETRY_SECONDS: u64 = 5 * 60;

/// If an account has several keys in service, each is reviewed at this interval, to check which of
/// them pays for the spaces that they have in common.
const SIBLING_POLL_SECONDS: u64 = HOUR;

/// What must be written to bring a ledger up to date.
#[derive(Default)]
pub(crate) struct Metering {
    pub(crate) writes: Vec<Write>,
    /// When to meter again even if nothing changes.
    pub(crate) next_at: Option<u64>,
}

/// The size and the rate to record with a new entry in the ledger of `key`.
pub fn terms_to_record(facts: &Facts, key: &Subscription) -> Known<Terms> {
    terms_for(facts, key, facts.measure(key)?)
}

/// The size and the rate for `measured`, or the ledger's present ones if an incomplete restore may
/// have lowered the measurement.
pub(crate) fn terms_for(
    facts: &Facts,
    key: &Subscription,
    measured: Measurement<'_>,
) -> Known<Terms> {
    let terms = measured_terms(facts, key, measured)?;
    if may_be_undercounted(facts, key, terms)? {
        return Ok(key.ledger.terms());
    }
    Ok(terms)
}

/// Charges `key` for `measured` from now on. That is postponed if the change is small, or if the rate
/// would fall during a restore.
pub(crate) fn meter(
    facts: &Facts,
    key: &Subscription,
    measured: Measurement<'_>,
) -> Known<Metering> {
    let now = facts.clocks.now;
    if key.ledger.balance().state(now) == ledger::State::Lapsed {
        return Ok(Metering::default());
    }

    let terms = measured_terms(facts, key, measured)?;
    let siblings = siblings(facts, key)?;
    let poll_at = (!siblings.is_empty()).then_some(now + SIBLING_POLL_SECONDS);
    let schedule = facts.host.schedule();
    let mut due = key.ledger.metering_due(terms, now);
    let mut postings = Vec::new();
    // The projection needs the size even if only an announced rise makes it cost something.
    if let Some(rise) = schedule.announced_rise().filter(|_| due.is_none()) {
        let rate = |terms: Terms| rise.price.monthly_rate(&key.id, terms.bytes);
        let [old, new] = [key.ledger.terms(), terms].map(rate);
        due = (old != new).then(|| key.ledger.change_due(old, new, now));
        postings.push(key.ledger.usage_posting(terms, now));
    }

    let mut writes = Vec::new();
    let next_at = if due != Some(now) {
        due.into_iter().chain(poll_at).min()
    } else if may_be_undercounted(facts, key, terms)? {
        Some(now + RESTORE_RETRY_SECONDS)
    } else {
        let at = schedule.terms_start(key.ledger.terms(), now);
        writes.push(Write::Meter {
            id: key.id,
            terms,
            postings,
            at,
        });
        writes.extend(
            siblings
                .iter()
                .map(|sibling| Write::RequestReview(sibling.id)),
        );
        poll_at
    };
    Ok(Metering { writes, next_at })
}

/// The other keys in service that name the same account. Unless they have the same carry space, they
/// are other customers, and share no money with `key`.
fn siblings<'a>(facts: &'a Facts, key: &Subscription) -> Known<Vec<&'a Subscription>> {
    let keys = facts.keys_of_account(key)?.iter();
    Ok(keys
        .filter(|other| other.id != key.id && other.is_served())
        .collect())
}

/// If several keys of one account host the same space, only the first in
/// [`Subscription::payment_order`] pays for it.
fn measured_terms(facts: &Facts, key: &Subscription, measured: Measurement<'_>) -> Known<Terms> {
    let now = facts.clocks.now;
    let mut paid_elsewhere = BTreeSet::new();
    for sibling in siblings(facts, key)? {
        if let Some(carry) = &sibling.carry
            && sibling.ledger.balance().state(now) != ledger::State::Lapsed
            && sibling.payment_order(now) < key.payment_order(now)
        {
            let theirs = facts.measure(sibling)?;
            paid_elsewhere.extend(theirs.usage.evaluate(&theirs.limits, now).hosted);
            paid_elsewhere.insert(carry.space);
        }
    }

    let mut usage = measured.usage.clone();
    usage
        .passed
        .retain(|passed| !paid_elsewhere.contains(&passed.space));
    if key
        .carry
        .as_ref()
        .is_some_and(|carry| paid_elsewhere.contains(&carry.space))
    {
        usage.carry_space_bytes = 0;
    }

    let mut terms = key.ledger.terms();
    if facts.host.is_price_known {
        let bytes = usage.evaluate(&measured.limits, now).bytes;
        terms = facts.policy().terms(&key.id, bytes);
    }
    terms.is_paused = key.lifecycle.is_on_hold() || facts.host.schedule().pauses(terms.is_paused);
    if !key.is_served() {
        terms.bytes = 0;
        terms.monthly_rate = Money::ZERO;
    }
    Ok(terms)
}

/// Whether the `measured` rate is below the one in the ledger while a restore is incomplete. Spaces
/// that are not restored yet may then be the only reason.
fn may_be_undercounted(facts: &Facts, key: &Subscription, measured: Terms) -> Known<bool> {
    Ok(key.is_served()
        && measured.monthly_rate < key.ledger.terms().monthly_rate
        && !*lookup(&facts.may_charge_less, key.id, Need::MayChargeLess)?)
}
