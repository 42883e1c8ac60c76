//! The state of the rate limits that all processes share, which use the generic cell rate algorithm
//! (GCRA). Stored times are in microseconds.

use std::time::Duration;

use store_macros::operation;

use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::RateLimit;
use crate::sql::Store;
use crate::sql::pages::{Pages, page_end};

const SELECT: &str = "SELECT refilled_at FROM rate_limits WHERE key = $1";

/// Counts one request for the key `$1`. Changes no row if the key is throttled. `$2` to `$5` come
/// from [`RateLimit::parameters`]: the current time, the cost of a request, and the bounds of the
/// `refilled_at` values that mean throttled.
const CHARGE: &str = "INSERT INTO rate_limits (key, refilled_at) VALUES ($1, $2 + $3)
    ON CONFLICT (key) DO UPDATE SET refilled_at = $3 + CASE
        WHEN rate_limits.refilled_at BETWEEN $2 AND $5 THEN rate_limits.refilled_at ELSE $2 END
    WHERE rate_limits.refilled_at <= $4 OR rate_limits.refilled_at > $5";

/// Deletes the keys of a page whose rate limit has fully refilled at the time `$3`, in seconds
/// since 1970. Also deletes the keys whose refill time is over two days after `$3`, because only a
/// wrong clock can have written such a time.
const PRUNE: &str = "DELETE FROM rate_limits
    WHERE key > $1 AND key <= $2 AND refilled_at / 1000000 NOT BETWEEN $3 AND $3 + 2 * 86400";

/// Storage for shared rate limits. `now` is in seconds since 1970.
impl Store {
    /// Atomically counts a request against the rate limit of `key`, and returns `None` if the
    /// request is allowed. If the key is throttled, writes nothing and returns the time to wait.
    /// `now` is in seconds since 1970.
    #[operation("rate_limit")]
    pub async fn charge_rate_limit(
        &self,
        key: &[u8; 32],
        limit: RateLimit,
        now: u64,
    ) -> StoreResult<Option<Duration>> {
        let [time, cost, low, high] = limit.parameters(now);
        loop {
            let refilled_at = self.read_optional(SELECT, &[key]).await?;
            if let Some(wait) = limit.wait(refilled_at, now) {
                return Ok(Some(wait));
            }
            if self
                .write(CHARGE, &[key, &time, &cost, &low, &high])
                .await?
                == 1
            {
                return Ok(None);
            }
        }
    }

    /// Returns the time to wait if `key` is throttled at `now`, without counting a request.
    pub fn rate_limit_wait<'a>(
        &'a self,
        key: &'a [u8; 32],
        limit: RateLimit,
        now: u64,
    ) -> StoreFuture<'a, Option<Duration>> {
        let op = Operation::new("rate_limit_wait", "rate_limit");
        self.run(op, async move {
            Ok(limit.wait(self.read_optional(SELECT, &[key]).await?, now))
        })
    }

    /// Deletes the keys whose rate limit has fully refilled, and returns how many there were.
    pub fn prune_rate_limits(&self, now: u64) -> StoreFuture<'_, u64> {
        let op = Operation::new("prune_rate_limits", "rate_limit");
        let pages = Pages::<Vec<u8>>::new(self, op, page_end!("rate_limits", "key"));
        Box::pin(async move { pages.write_all(PRUNE, &[&now]).await })
    }
}
