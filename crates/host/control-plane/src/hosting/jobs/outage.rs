//! Detects outages, which are not charged (08 §18).
//!
//! The heartbeat is kept in the database, and less often in the bucket, so that it also covers the
//! time until a lost database is restored. An unavailable bucket therefore counts as an outage too.

use std::time::Duration;

use jobs::Error;
use minca_hosting::billing::{Entry, Event};
use store::{Milestone, Topic};

use crate::hosting::service::{MAX_HEARTBEAT_GAP_SECONDS, PAGE_SIZE, SubscriptionService};

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The first heartbeat in each period of this length is also written to the bucket. The period plus
/// [`HEARTBEAT_INTERVAL`] must be shorter than the gap that counts as an outage.
const BUCKET_PERIOD_SECONDS: u64 = 45 * 60;

impl SubscriptionService {
    /// Writes the heartbeat, after recording any outage since the previous one in every ledger that
    /// was being charged. Safe to repeat, because an outage's key is its start.
    ///
    /// # Errors
    /// If the bucket or the database fails.
    pub async fn heartbeat(&self) -> Result<(), Error> {
        let now = self.system_time().await?;
        let in_database = self.store.milestone(Milestone::Heartbeat).await?;
        if in_database.is_some_and(|at| at / BUCKET_PERIOD_SECONDS == now / BUCKET_PERIOD_SECONDS) {
            return Ok(self.store.set_milestone(Milestone::Heartbeat, now).await?);
        }
        let in_bucket = self.bucket.heartbeat(&self.secret).await?;
        let previous = in_bucket.max(in_database).unwrap_or(now);
        let seconds = now.abs_diff(previous);
        if seconds > MAX_HEARTBEAT_GAP_SECONDS {
            if previous < now {
                tracing::info!(seconds, "excluding an outage from all balances");
            } else {
                tracing::warn!(seconds, "the clock stepped back; resuming paused balances");
            }
            self.record_outage(previous.min(now), now).await?;
            self.store.record_outage(previous.min(now), now).await?;
        }
        let now = self.system_time().await?;
        let mut nonce = [0; 12];
        getrandom::fill(&mut nonce)?;
        self.bucket.put_heartbeat(now, &self.secret, nonce).await?;
        Ok(self.store.set_milestone(Milestone::Heartbeat, now).await?)
    }

    /// Adds an outage to every ledger that was being charged at `from`. If `from` equals `until`, the
    /// entry instead resumes the ledgers that a clock jump has paused.
    async fn record_outage(&self, from: u64, until: u64) -> Result<(), Error> {
        let outage = [Entry {
            at: from,
            sequence: 0,
            key: if from == until {
                format!("resume:{from}")
            } else {
                format!("outage:{from}")
            },
            event: Event::Outage { until },
        }];
        let mut last = None;
        loop {
            let page = self.store.subscriptions(last.as_ref(), PAGE_SIZE).await?;
            for subscription in &page {
                let ledger = &subscription.ledger;
                let is_affected = if from == until {
                    ledger.is_paused(until)
                } else {
                    ledger.balance().lapses_at() > from
                };
                if is_affected {
                    self.store
                        .merge_into_ledger(
                            &subscription.id,
                            &outage,
                            store::BackupState::NeedsBackup,
                        )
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
