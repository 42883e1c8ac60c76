//! Predicts how long a payment would last, by applying it to a copy of the subscription.

use minca_hosting::billing::{Event, Money, Posting, State, Terms};
use minca_hosting::offline::{OfflineTariff, Quote};
use minca_hosting::quota::Limits;
use minca_hosting::subscription::Subscription;
use store::StoreError;

use super::SubscriptionService;
use super::ledger::Measurement;

/// A subscription's state after a payment.
#[derive(Clone, Copy)]
pub(in crate::hosting) struct Forecast {
    /// The size and the rate that are charged once the offline spaces are online again.
    pub(in crate::hosting) terms: Terms,
    /// The status's `paidUntil`, in seconds since 1970.
    pub(in crate::hosting) paid_until: u64,
}

impl SubscriptionService {
    /// Returns one forecast for each of the alternative `payments`, as if that payment settled at `now`,
    /// in seconds since 1970. A forecast is `None` if the payment does not cover the debt and the time
    /// offline. `quote` is the subscription's current quote. Nothing is written.
    ///
    /// A forecast reveals the subscription's balance and size.
    pub(in crate::hosting) async fn forecast(
        &self,
        subscription: &Subscription,
        quote: &Quote,
        payments: &[Money],
        now: u64,
    ) -> Result<Vec<Option<Forecast>>, StoreError> {
        let policy = self.policy();
        let (mut offline, _) = self.quoted_spaces(subscription, None, now).await?;
        for space in &mut offline {
            // A paused space returns with the service, and needs no consent.
            space.is_new &= !space.is_paused;
        }
        let mut entries = Vec::new();
        if offline.iter().any(|space| space.is_new) {
            entries = self.store.ledger_entries(&subscription.id).await?;
        }
        let usage = self.measure(subscription, now).await?.usage;
        let mut others = Vec::new();
        if let Some(referrer) = subscription.referrer_id() {
            others = self.store.subscriptions_for(&referrer).await?;
            others.retain(|other| other.id != subscription.id);
        }
        let mut forecasts = Vec::new();
        for &payment in payments {
            let mut paid = after_payment(subscription, quote, payment, now);
            let mut attached = others.clone();
            attached.push(paid.clone());
            let limits = Limits::new(&attached, &policy, now);
            let tariff = OfflineTariff::new(&paid, &policy, &usage, &limits);
            let returning = tariff.select(offline.clone(), &entries);
            let charges = tariff.postings(&returning);
            let is_covered = offline
                .iter()
                .all(|space| space.is_new || returning.contains(space));

            let mut measured = Measurement {
                usage: usage.clone(),
                limits,
            };
            for passed in &mut measured.usage.passed {
                if returning.iter().any(|space| space.space == passed.space) {
                    passed.offline_since = None;
                }
            }
            let terms = self.terms_to_record(&paid, &measured).await?;
            paid.ledger.append(terms, charges, now);
            let is_active = paid.ledger.balance().state(now) == State::Active;
            forecasts.push((is_covered && is_active).then(|| Forecast {
                terms,
                paid_until: paid.effective_paid_until(now),
            }));
        }
        Ok(forecasts)
    }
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
