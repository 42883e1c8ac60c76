//! Detects outages of the host, so that subscribers are not charged for that time (08 §18).
//!
//! The leader periodically records the current time as a heartbeat, and a long gap between
//! heartbeats is an outage. The heartbeat is written to the database, and less often to the bucket.
//! The copy in the bucket reveals the gap even if the database was lost and restored. If the write
//! to the bucket fails, the heartbeat is not recorded in the database either, so a long
//! unavailability of the bucket counts as an outage too.

use std::time::Duration;

use billing::ledger::{Entry, Event};
use jobs::Error;
use store::{Milestone, Topic};

use crate::billing::{MAX_HEARTBEAT_GAP_SECONDS, PAGE_SIZE, SubscriptionService};

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The first billing heartbeat in each period of this many seconds is also written to the bucket.
/// Two heartbeats in the bucket can thus be this period plus [`HEARTBEAT_INTERVAL`] apart. That sum
/// must be shorter than the gap that counts as an outage, or normal operation would look like an
/// outage.
const BUCKET_PERIOD_SECONDS: u64 = 45 * 60;

impl SubscriptionService {
    /// Records the current time as the billing heartbeat. A long gap since the previous heartbeat
    /// is an outage, which is first added to every ledger that was being charged, so that the gap
    /// costs nothing. Repeating the call is safe, because an outage's ledger key is its start time,
    /// so a ledger records it only once.
    ///
    /// # Errors
    /// If the bucket or the database fails.
    pub async fn heartbeat(&self) -> Result<(), Error> {
        let now = self.time().system_time().await?;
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
        let now = self.time().system_time().await?;
        let mut nonce = [0; 12];
        getrandom::fill(&mut nonce)?;
        self.bucket.put_heartbeat(now, &self.secret, nonce).await?;
        Ok(self.store.set_milestone(Milestone::Heartbeat, now).await?)
    }

    /// Records an outage from `from` to `until`, in seconds since 1970, in every ledger that was
    /// being charged at `from`.
    ///
    /// If `from` equals `until`, the system clock has stepped back to that time. An outage that was
    /// recorded earlier may then end in the future, and keep a ledger paused. This method adds an
    /// outage of zero length to each such ledger, which makes the ledger resume charging.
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
