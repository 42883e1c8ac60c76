//! What was done to an account through a reminder address or another key (08 §20).
//!
//! Whoever reads that mailbox or holds that key may not be the subscriber, so each address is told
//! of each action once. Times are in Unix seconds.

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use super::lifecycle::{Action, Lifecycle, Renewal};
use crate::time::DAY;

/// How many actions a subscription remembers.
const MAX_ACTIONS: usize = 16;

/// An older action is not mailed.
const NEWS_SECONDS: u64 = 30 * DAY;

impl Action {
    /// The key `id` has joined the customer at `at`.
    pub fn new_key(id: &SubscriptionId, at: u64) -> Action {
        Action {
            at,
            recipient: ContentId::of(format!("key {id}").as_bytes()).to_string(),
            cancelled: None,
            is_new_key: true,
        }
    }

    /// Identifies the action within its subscription.
    pub fn key(&self) -> &str {
        self.cancelled
            .as_ref()
            .map_or(&self.recipient, |(payment, _)| payment)
    }
}

impl Lifecycle {
    /// Records an action, unless it is known.
    pub fn record_action(&mut self, action: &Action) {
        if self.actions.iter().all(|known| known.key() != action.key()) {
            self.actions.push(action.clone());
            let excess = self.actions.len().saturating_sub(MAX_ACTIONS);
            self.actions.drain(..excess);
        }
    }

    /// Whether the subscriber has asked the host to cancel `renewal`.
    pub fn is_cancellation_requested(&self, renewal: &Renewal) -> bool {
        self.actions.iter().any(|action| action.key() == renewal.id)
    }

    /// The recent actions that have taken effect. A cancellation has once the provider confirms it.
    pub(crate) fn completed_actions(&self, now: u64) -> impl Iterator<Item = &Action> {
        self.actions.iter().filter(move |action| {
            now.saturating_sub(action.at) < NEWS_SECONDS
                && self
                    .renewals
                    .iter()
                    .all(|renewal| renewal.id != action.key())
        })
    }
}
