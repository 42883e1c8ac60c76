//! Tests of `src/billing/rate_limits.rs`.

use std::time::Duration;

use control_plane::internals::{LocalRateLimit, MAX_KEYS};
use tokio::time::Instant;

#[test]
fn keys_beyond_the_table_size_are_limited_and_retries_add_no_delay() {
    let now = Instant::now();
    let minute = Duration::from_secs(60);
    let mut limit = LocalRateLimit::new(1, minute, now);
    for key in 0..=MAX_KEYS {
        assert_eq!(limit.try_acquire(key, now), Ok(()));
    }
    limit.record(MAX_KEYS, now);
    assert_eq!(limit.try_acquire(MAX_KEYS, now), Err(minute));
    assert_eq!(limit.try_acquire(MAX_KEYS, now + minute), Ok(()));
}
