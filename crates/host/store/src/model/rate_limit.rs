//! Rate limits that all processes share, using the generic cell rate algorithm (GCRA).

use std::time::Duration;

use crate::codec::to_integer;

// These durations are in microseconds, the unit of the column `rate_limits.refilled_at`.
const SECOND: i64 = 1_000_000;
const HOUR: i64 = 3_600 * SECOND;
const DAY: i64 = 24 * HOUR;

/// A number of requests per period. All of them may come in one burst.
#[derive(Clone, Copy, Debug)]
pub struct RateLimit {
    count: u32,
    period: i64,
}

impl RateLimit {
    /// Allows `count` requests an hour. A count of 0 is treated as 1.
    pub fn per_hour(count: u32) -> RateLimit {
        RateLimit {
            count,
            period: HOUR,
        }
    }

    /// Allows `count` requests a day. A count of 0 is treated as 1.
    pub fn per_day(count: u32) -> RateLimit {
        RateLimit { count, period: DAY }
    }

    /// Converts `now`, in seconds since 1970, to the query parameters `[now, cost, low, high]`, all
    /// in microseconds. `cost` is the time that it takes to regain one request.
    ///
    /// A key's `refilled_at` is the time at which it will have regained all of its requests. The
    /// key is throttled if that time is in `(low, high]`. A time after `high` is ignored, because
    /// only a wrong clock can produce it.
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

    /// Returns the time until a key's next request is allowed, or `None` if the key is not
    /// throttled. `refilled_at` is when the key will have regained all of its requests, in
    /// microseconds since 1970. `now` is in seconds since 1970.
    pub(crate) fn wait(self, refilled_at: Option<i64>, now: u64) -> Option<Duration> {
        let [_, _, low, high] = self.parameters(now);
        let refilled_at = refilled_at.filter(|at| low < *at && *at <= high)?;
        Some(Duration::from_micros(refilled_at.abs_diff(low)))
    }
}
