//! The customer: the subscription keys that have attached the same carry space, or a space's own
//! subscription (08 §18). All times are in Unix seconds.
//!
//! An app makes a second key when its user types the host's address after a recovery. It keeps
//! either key, and closes the carry space if that one lapses. So a customer's keys pay in turn, and
//! all stay in service while any of them pays. Each key has its own ledger.

use minca_hosting::subscription::SubscriptionId;

use crate::policy::Policy;
use crate::quota::Limits;
use crate::subscription::{Action, Debit, Pool, Renewal, Subscription};

/// A key joins a customer that has fewer keys than this without paying or signing up. Each key costs
/// rows and reviews, so further ones count as new subscribers.
pub const MAX_FREE_KEYS: usize = 4;

/// One customer's keys at one moment. Most customers have one.
#[derive(Clone, Debug)]
pub struct Customer<'a> {
    /// In their order of payment.
    keys: Vec<&'a Subscription>,
    now: u64,
}

impl<'a> Customer<'a> {
    /// The customer with these `keys`, which have the same [`Subscription::referrer_id`].
    pub fn new(keys: impl IntoIterator<Item = &'a Subscription>, now: u64) -> Customer<'a> {
        let mut keys: Vec<_> = keys.into_iter().collect();
        keys.sort_by_key(|key| key.payment_order(now));
        Customer { keys, now }
    }

    /// The customer of `key`, which replaces its own copy among the `stored` keys.
    pub fn of(key: &'a Subscription, stored: &'a [Subscription], now: u64) -> Customer<'a> {
        let others = stored.iter().filter(|other| other.id != key.id);
        Customer::new(others.chain([key]), now)
    }

    /// All keys, beginning with the one whose turn it is to pay.
    pub fn keys(&self) -> &[&'a Subscription] {
        &self.keys
    }

    /// `key`, and then the other keys whose money it shares. Only the keys in service share money.
    pub fn sharing_with(&self, key: &'a Subscription) -> Vec<&'a Subscription> {
        let others = self.others(key.id).filter(|other| other.is_served());
        let others = others.filter(|_| key.active_pool().is_some());
        [key].into_iter().chain(others).collect()
    }

    /// The limits on the customer's spaces.
    pub fn limits(&self, policy: &Policy) -> Limits {
        Limits::new(self.keys.iter().copied(), policy, self.now)
    }

    /// The payer and the dates of the keys in service, or `None` without any key. The dates follow
    /// from the ledgers, so the passage of time does not move them.
    pub fn dates(&self, policy: &Policy) -> Option<Pool> {
        let payer = self.keys.first()?.id;
        let mut served = self.keys.clone();
        served.retain(|key| key.is_served() || key.is_readmitted(policy));
        let disputes = self.keys.iter().filter_map(|key| key.ledger.disputed_at());
        Some(Pool {
            disputed_at: disputes.max(),
            ..policy.schedule().pool(payer, &served, self.now)
        })
    }

    /// Whether `key` has left, while other keys keep all the data in service.
    pub(crate) fn continues_without(&self, key: &Subscription, policy: &Policy) -> bool {
        if key.lifecycle.left_at.is_none() || policy.schedule().has_ended(self.now) {
            return false;
        }
        // Their stored dates may still count the money of `key`.
        let served = self.others(key.id).filter(|other| other.is_served());
        let dates = Customer::new(served, self.now).dates(policy);
        dates.is_some_and(|dates| dates.projection.lapses_at.is_none_or(|at| at > self.now))
    }

    /// The monthly payments of all keys, oldest first, each with its key.
    pub fn renewals(&self) -> Vec<(&'a Subscription, &'a Renewal)> {
        let mut renewals = Vec::new();
        for &key in &self.keys {
            renewals.extend(key.lifecycle.renewals.iter().map(|renewal| (key, renewal)));
        }
        renewals.sort_by_key(|(key, renewal)| (renewal.started_at, key.id));
        renewals
    }

    /// The single payment to any key that has failed last, if that is still news.
    pub(crate) fn failed_payment(&self) -> Option<&'a Debit> {
        let keys = self.keys.iter();
        let failures = keys.filter_map(|key| key.lifecycle.failed_payment(self.now));
        failures.max_by_key(|failure| failure.at)
    }

    /// The recent actions that concern the addresses of `key`. Each key has its own record of the
    /// keys that have joined it.
    pub(crate) fn actions(&self, key: &'a Subscription) -> Vec<&'a Action> {
        let others = self.others(key.id);
        let shared = others
            .flat_map(|other| other.lifecycle.completed_actions(self.now))
            .filter(|action| !action.is_new_key && action.at >= key.created_at);
        let own = key.lifecycle.completed_actions(self.now);
        let mut actions: Vec<_> = own.chain(shared).collect();
        actions.sort_by_key(|action| (action.at, action.key()));
        actions
    }

    /// The dates that the key `id` gets from the others by attaching this customer's carry space.
    /// `None` if it must pay or sign up for itself.
    pub fn dates_for_joining(&self, id: SubscriptionId, policy: &Policy) -> Option<Pool> {
        let has_room = self.keys.len() < MAX_FREE_KEYS || self.keys.iter().any(|key| key.id == id);
        let served = self.others(id).filter(|other| other.is_served());
        Customer::new(served, self.now)
            .dates(policy)
            .filter(|_| has_room)
    }

    /// The keys other than `id`.
    pub(crate) fn others(&self, id: SubscriptionId) -> impl Iterator<Item = &'a Subscription> {
        self.keys.iter().copied().filter(move |key| key.id != id)
    }
}
