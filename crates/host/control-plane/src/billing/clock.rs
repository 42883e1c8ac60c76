//! Chooses the current time for balances and for deletion dates, so that one wrong clock harms
//! neither.

use billing::shared_policy::SharedPolicy;
use billing::time::Clocks;
use store::{Milestone, RetentionClock, Store, StoreError, check_clock};

/// The longest gap between two billing heartbeats, in seconds, that is still normal. A longer gap
/// counts as an outage of the host, for which subscribers are not charged.
pub(crate) const MAX_HEARTBEAT_GAP_SECONDS: u64 = 60 * 60;

/// Reads the time from this process, the database and the billing heartbeat.
pub struct BillingClock<'a> {
    pub(super) store: &'a Store,
    pub(super) policy: &'a SharedPolicy,
    pub(super) clock: fn() -> u64,
    pub(super) retention: &'a RetentionClock,
}

impl BillingClock<'_> {
    /// Returns the current time for reading and changing balances, in seconds since 1970. Call this
    /// before reading the balance to which the time will be applied.
    ///
    /// The result is the earlier of this process's clock and the database's, so that one fast clock
    /// cannot charge for the future. After an outage of the host, the result stays at the time of
    /// the last billing heartbeat. It advances again once the leader has recorded the outage in the
    /// ledgers.
    pub(crate) async fn billing_time(&self) -> Result<u64, StoreError> {
        self.before_outage(self.system_time().await?).await
    }

    /// Returns the current time for deciding a subscription's state in a request, in seconds
    /// since 1970. This is normally the process's own clock, against which the request's signature
    /// was checked. After an outage of the host, the result stays at the time of the last billing
    /// heartbeat until the leader has recorded the outage in the ledgers.
    pub async fn subscription_time(&self) -> Result<u64, StoreError> {
        self.before_outage((self.clock)()).await
    }

    async fn before_outage(&self, now: u64) -> Result<u64, StoreError> {
        if self.policy.get().pricing.is_none() {
            return Ok(now);
        }
        let heartbeat = self.store.milestone(Milestone::Heartbeat).await?;
        let is_outage = |at: &u64| now.saturating_sub(*at) > MAX_HEARTBEAT_GAP_SECONDS;
        Ok(heartbeat.filter(is_outage).unwrap_or(now))
    }

    /// The earlier of this process's clock and the database's, in seconds since 1970.
    pub(crate) async fn system_time(&self) -> Result<u64, StoreError> {
        Ok((self.clock)().min(self.store.database_clock().await?))
    }

    /// The deletion time of a space whose last reference ends now, in seconds since 1970.
    pub async fn delete_at(&self) -> Result<u64, StoreError> {
        Ok(self.policy.get().deletion_date(self.latest_time().await?))
    }

    /// The current time, in seconds since 1970. The database's clock is a lower bound, so that a
    /// slow clock in this process cannot shorten a retention period.
    pub(super) async fn latest_time(&self) -> Result<u64, StoreError> {
        let now = (self.clock)();
        Ok(now.max(check_clock(self.store, now).await?.latest()))
    }

    /// Reads all three clocks.
    pub async fn read_clocks(&self) -> Result<Clocks, StoreError> {
        let now = self.billing_time().await?;
        let clock = self.retention.read().await?;
        Ok(Clocks {
            now,
            trusted: clock.trusted(),
            latest: clock.latest().max((self.clock)()),
        })
    }
}
