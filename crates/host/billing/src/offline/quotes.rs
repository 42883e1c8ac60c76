//! Quotes the payments that bring data back, and predicts how long a payment would last. Times are in
//! Unix seconds.

use minca_hosting::billing::Money;
use minca_hosting::retention::Notice;
use minca_hosting::status::Quote;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use super::spaces::{entries_for, paused_spaces, quoted_spaces};
use super::tariff::OfflineTariff;
use crate::facts::{Facts, Known, Measurement};
use crate::ledger::{self, Event, Posting, Terms};
use crate::metering::terms_for;
use crate::subscription::Subscription;
use crate::usage::OfflineSpace;

/// A subscription's state after a payment.
#[derive(Clone, Copy, Debug)]
pub struct Forecast {
    /// The size and the rate that are charged once the offline spaces are online again.
    pub terms: Terms,
    /// When the paid time ends.
    pub paid_until: u64,
}

/// The payments that bring the offline spaces of `key` back online, including the spaces that
/// attaching the space `attaching` would add.
pub fn quote(facts: &Facts, key: &Subscription, attaching: Option<ContentId>) -> Known<Quote> {
    // No payment brings back a subscriber whom the host does not admit.
    if attaching.is_none() && key.referrer_id().is_some() && !key.is_allowed(facts.policy()) {
        return Ok(Quote::default());
    }

    let spaces = quoted_spaces(facts, key, attaching)?;
    // A service whose end has yet to be recorded has no time offline that could be quoted.
    if spaces.is_empty() && key.is_served() {
        return Ok(Quote::default());
    }
    Ok(OfflineTariff::new(key, facts.policy(), facts.measure(key)?).quote(&spaces))
}

/// The payment to a space's `own` subscription that brings its `bytes` back online on any day until
/// `notice` comes due. The space need not be offline yet. `None` if no payment is needed.
pub fn quote_for_space(
    facts: &Facts,
    own: &Subscription,
    bytes: u64,
    notice: Notice,
) -> Known<Option<Money>> {
    let SubscriptionId::Space(space) = own.id else {
        return Ok(None);
    };
    let offline = OfflineSpace {
        space,
        bytes,
        offline_at: notice.ends_at,
        since: notice.ends_at,
        until: notice.due_at(),
        is_paused: true,
        is_new: false,
    };
    let tariff = OfflineTariff::new(own, facts.policy(), facts.measure(own)?);
    Ok(tariff.quote(&[offline]).amount_due)
}

/// Whether a further `payment` would cover the time offline that `key` must pay for before its ended
/// service can resume.
pub fn would_resume(facts: &Facts, key: &Subscription, payment: Money) -> Known<bool> {
    let mut spaces = paused_spaces(facts, key, None)?;
    let tariff = OfflineTariff::new(key, facts.policy(), facts.measure(key)?);
    spaces.retain(|offline| !tariff.is_optional(offline));
    Ok(tariff.is_covered(&spaces, payment))
}

/// What follows if `payment` settles now. `None` if it does not cover the debt and the time offline.
/// `quote` is the current one of `key`. `deleted_spaces` are not counted.
///
/// A forecast reveals the balance and the size.
pub fn forecast(
    facts: &Facts,
    key: &Subscription,
    quote: &Quote,
    deleted_spaces: &[ContentId],
    payment: Money,
) -> Known<Option<Forecast>> {
    let policy = facts.policy();
    let now = facts.clocks.now;
    let mut offline = quoted_spaces(facts, key, None)?;
    for space in &mut offline {
        // A space that returns together with the service is charged for without asking the payer.
        space.is_new &= !space.is_paused;
    }
    let mut usage = facts.measure(key)?.usage.clone();
    usage
        .passed
        .retain(|passed| !deleted_spaces.contains(&passed.space));

    let mut paid = after_payment(key, quote, payment, now);
    let customer = facts.customer(&paid)?;
    let limits = customer.limits(policy);
    let is_pool_paid = key.lifecycle.pool.is_some_and(|pool| pool.paid_until > now);
    paid.lifecycle.pool = customer.dates(policy).filter(|_| is_pool_paid);

    let tariff = OfflineTariff::new(
        &paid,
        policy,
        Measurement {
            usage: &usage,
            limits,
        },
    );
    let returning = tariff.select(offline.clone(), entries_for(facts, &offline)?);
    let mut charges = tariff.postings(&returning);
    let is_covered = offline
        .iter()
        .all(|space| space.is_new || returning.contains(space));
    for passed in &mut usage.passed {
        if returning.iter().any(|space| space.space == passed.space) {
            passed.offline_since = None;
        }
    }

    let terms = terms_for(
        facts,
        &paid,
        Measurement {
            usage: &usage,
            limits,
        },
    )?;
    charges.push(paid.ledger.usage_posting(terms, now));
    paid.ledger.append(terms, charges, now);
    let is_active = paid.ledger.balance().state(now) == ledger::State::Active;
    Ok((is_covered && is_active).then(|| Forecast {
        terms,
        paid_until: paid.project(policy, now).paid_until,
    }))
}

/// Returns a copy of `subscription` that has received `payment` and is in service.
fn after_payment(
    subscription: &Subscription,
    quote: &Quote,
    payment: Money,
    now: u64,
) -> Subscription {
    let mut paid = subscription.clone();
    let posting = Posting {
        key: "forecast".to_owned(),
        event: Event::Payment(payment),
    };
    paid.ledger
        .append(subscription.ledger.terms(), vec![posting], now);
    paid.lifecycle.resume(now);
    if let Some((offer, _)) = &quote.offer
        && payment >= *offer
    {
        paid.lifecycle.accepted_charge = *offer;
    }
    paid
}
