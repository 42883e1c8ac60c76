//! Detects outages, which are not charged (08 §18).
//!
//! The heartbeat is kept in the bucket, so that it also covers the time until a lost database is
//! restored. An unavailable bucket therefore counts as an outage too.

use std::time::Duration;

use billing::{Entry, Event, Money};
use jobs::Error;
use store::Topic;

use crate::hosting::service::{PAGE_SIZE, SubscriptionService};

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// A longer gap between heartbeats is an outage.
const MAX_GAP_SECONDS: u64 = 60 * 60;

impl SubscriptionService {
    /// Writes the heartbeat, after recording any outage since the previous one in every ledger that
    /// was being charged. Safe to repeat, because an outage's key is its start.
    pub(super) async fn heartbeat(&self) -> Result<(), Error> {
        let now = self.billing_time().await?;
        let previous = self.bucket.heartbeat().await?.unwrap_or(now);
        if now.saturating_sub(previous) > MAX_GAP_SECONDS {
            let seconds = now - previous;
            tracing::info!(seconds, "excluding an outage from all balances");
            self.record_outage(previous, now).await?;
        }
        Ok(self
            .bucket
            .put_heartbeat(self.billing_time().await?)
            .await?)
    }

    async fn record_outage(&self, from: u64, until: u64) -> Result<(), Error> {
        let outage = [Entry {
            at: from,
            sequence: 0,
            key: format!("outage:{from}"),
            event: Event::Outage { until },
        }];
        let mut last = None;
        loop {
            let page = self.store.subscriptions(last.as_ref(), PAGE_SIZE).await?;
            for subscription in &page {
                let ledger = &subscription.ledger;
                if ledger.terms().monthly_rate > Money::ZERO && ledger.balance().lapses_at() > from
                {
                    self.store
                        .merge_into_ledger(&subscription.id, &outage, false)
                        .await?;
                }
            }
            if page.len() < PAGE_SIZE {
                self.control.publish(Topic::Subscriptions).await;
                return Ok(());
            }
            last = page.last().map(|subscription| subscription.id);
        }
    }
}
