//! Rate limits that all processes share, using the generic cell rate algorithm (GCRA).

use std::time::Duration;

use async_trait::async_trait;

use crate::StoreError;
use crate::codec::to_integer;

// Times in this module's SQL are in microseconds.
const SECOND: i64 = 1_000_000;
const HOUR: i64 = 3_600 * SECOND;
const DAY: i64 = 24 * HOUR;

pub(crate) const SELECT: &str = "SELECT refilled_at FROM rate_limits WHERE key = $1";

/// Changes no row if the key is throttled. See [`RateLimit::parameters`].
pub(crate) const CHARGE: &str = "INSERT INTO rate_limits (key, refilled_at) VALUES ($1, $2 + $3)
    ON CONFLICT (key) DO UPDATE SET refilled_at = $3 + CASE
        WHEN rate_limits.refilled_at BETWEEN $2 AND $5 THEN rate_limits.refilled_at ELSE $2 END
    WHERE rate_limits.refilled_at <= $4 OR rate_limits.refilled_at > $5";

/// `$1` is in seconds. A row over two days ahead was written by a wrong clock.
pub(crate) const PRUNE: &str =
    "DELETE FROM rate_limits WHERE refilled_at / 1000000 NOT BETWEEN $1 AND $1 + 2 * 86400";

/// A number of requests per period. All of them may come in one burst.
#[derive(Clone, Copy, Debug)]
pub struct RateLimit {
    count: u32,
    period: i64,
}

impl RateLimit {
    /// `count` requests an hour, and at least one.
    pub fn per_hour(count: u32) -> RateLimit {
        RateLimit {
            count,
            period: HOUR,
        }
    }

    /// `count` requests a day, and at least one.
    pub fn per_day(count: u32) -> RateLimit {
        RateLimit { count, period: DAY }
    }

    /// `$2` to `$5` of [`CHARGE`]: the time, the cost of a request, and the bounds between which
    /// `refilled_at` throttles. A later value is ignored, because only a wrong clock can produce it.
    pub(crate) fn parameters(self, now: u64) -> [i64; 4] {
        let now = to_integer(now).saturating_mul(SECOND);
        let cost = self.period / i64::from(self.count.max(1));
        [
            now,
            cost,
            now.saturating_add(self.period - cost),
            now.saturating_add(2 * self.period),
        ]
    }

    /// The time until the next request is allowed, if the key is throttled.
    pub(crate) fn wait(self, refilled_at: Option<i64>, now: u64) -> Option<Duration> {
        let [_, _, low, high] = self.parameters(now);
        let refilled_at = refilled_at.filter(|at| low < *at && *at <= high)?;
        Some(Duration::from_micros(refilled_at.abs_diff(low)))
    }
}

/// Storage for shared rate limits. `now` is in seconds since 1970.
#[async_trait]
pub trait RateLimitStore: Send + Sync {
    /// Atomically counts a request for `key`. If the key is throttled, writes nothing and returns the
    /// time to wait.
    async fn charge_rate_limit(
        &self,
        key: &[u8; 32],
        limit: RateLimit,
        now: u64,
    ) -> Result<Option<Duration>, StoreError>;

    /// Deletes the keys that have their full burst again, and returns their number.
    async fn prune_rate_limits(&self, now: u64) -> Result<u64, StoreError>;
}
