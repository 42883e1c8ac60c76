//! Reconnect policy: exponential backoff with jitter and a minimum delay for each kind of failure
//! (04 §8).

use std::time::Duration;

const INITIAL_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(30);

/// How a connection or connection attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisconnectReason {
    /// The host closed the connection with this code.
    Closed(u16),
    /// The host rejected the WebSocket upgrade.
    UpgradeRejected {
        /// The HTTP status.
        status: u16,
        /// The `Retry-After` header.
        retry_after: Option<Duration>,
    },
    /// The client rejected the node because of a pin mismatch or an invalid handshake.
    UntrustedNode,
    /// Any other failure to connect, or a broken connection.
    Lost,
}

/// Backoff state for reconnecting to one host.
#[derive(Clone, Debug, Default)]
pub struct ReconnectBackoff {
    attempts: u32,
}

impl ReconnectBackoff {
    /// Creates a backoff with no failed attempts.
    pub fn new() -> ReconnectBackoff {
        ReconnectBackoff::default()
    }

    /// Resets the delay. Call this after a successful handshake.
    pub fn reset(&mut self) {
        self.attempts = 0;
    }

    /// Returns the delay before the next attempt. `jitter` is a random number in `0.0..=1.0`.
    ///
    /// After close code `4003`, a client that has learned another key of the space may skip the
    /// delay.
    pub fn next_delay(&mut self, reason: DisconnectReason, jitter: f64) -> Duration {
        let doubled = INITIAL_DELAY.saturating_mul(1 << self.attempts.min(16));
        self.attempts = self.attempts.saturating_add(1);
        let capped = doubled.min(MAX_DELAY);
        let jitter = if jitter.is_finite() {
            jitter.clamp(0.0, 1.0)
        } else {
            1.0
        };
        let jittered = capped / 2 + (capped / 2).mul_f64(jitter);
        jittered.max(min_delay(reason))
    }
}

/// Returns the minimum delay required after `reason`.
fn min_delay(reason: DisconnectReason) -> Duration {
    let seconds = match reason {
        DisconnectReason::UpgradeRejected {
            status: 429 | 503,
            retry_after,
        } => {
            return retry_after.unwrap_or(Duration::from_secs(30));
        }
        DisconnectReason::Closed(4003 | 1013) => 30,
        DisconnectReason::Closed(4009) => 10,
        DisconnectReason::Closed(4000 | 4002) | DisconnectReason::UntrustedNode => 60,
        DisconnectReason::Closed(_)
        | DisconnectReason::UpgradeRejected { .. }
        | DisconnectReason::Lost => 0,
    };
    Duration::from_secs(seconds)
}

/// Returns whether the host closed the connection because a message was too large.
pub fn requires_smaller_messages(reason: DisconnectReason) -> bool {
    reason == DisconnectReason::Closed(1009)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn min_delay_secs(reason: DisconnectReason) -> f64 {
        ReconnectBackoff::new()
            .next_delay(reason, 0.0)
            .as_secs_f64()
    }

    #[test]
    fn delay_doubles_from_1_to_30_seconds_and_resets() {
        let mut backoff = ReconnectBackoff::new();
        let mut next_delay = |jitter| {
            backoff
                .next_delay(DisconnectReason::Lost, jitter)
                .as_secs_f64()
        };
        let delays: Vec<f64> = (0..7).map(|_| next_delay(1.0)).collect();
        assert_eq!(delays, [1.0, 2.0, 4.0, 8.0, 16.0, 30.0, 30.0]);
        assert_eq!(next_delay(0.0), 15.0);
        backoff.reset();
        assert_eq!(
            backoff
                .next_delay(DisconnectReason::Lost, 0.0)
                .as_secs_f64(),
            0.5
        );
    }

    #[test]
    fn each_disconnect_reason_has_a_minimum_delay() {
        assert_eq!(min_delay_secs(DisconnectReason::Closed(4003)), 30.0);
        assert_eq!(min_delay_secs(DisconnectReason::Closed(4009)), 10.0);
        assert_eq!(min_delay_secs(DisconnectReason::Closed(1013)), 30.0);
        assert_eq!(min_delay_secs(DisconnectReason::Closed(4000)), 60.0);
        assert_eq!(min_delay_secs(DisconnectReason::Closed(4002)), 60.0);
        assert_eq!(min_delay_secs(DisconnectReason::UntrustedNode), 60.0);
        assert_eq!(min_delay_secs(DisconnectReason::Closed(1001)), 0.5);
        let rejected = |status, seconds: Option<u64>| DisconnectReason::UpgradeRejected {
            status,
            retry_after: seconds.map(Duration::from_secs),
        };
        assert_eq!(min_delay_secs(rejected(503, None)), 30.0);
        assert_eq!(min_delay_secs(rejected(429, Some(7))), 7.0);
        assert_eq!(min_delay_secs(rejected(404, Some(7))), 0.5);
    }

    #[test]
    fn only_close_code_1009_requires_smaller_messages() {
        assert!(requires_smaller_messages(DisconnectReason::Closed(1009)));
        assert!(!requires_smaller_messages(DisconnectReason::Closed(1008)));
    }

    proptest! {
        #[test]
        fn jittered_delay_is_between_half_and_full(attempts in 0u32..40, jitter in 0.0f64..=1.0) {
            let mut backoff = ReconnectBackoff { attempts };
            let delay = backoff.next_delay(DisconnectReason::Lost, jitter).as_secs_f64();
            let capped = f64::from(1u32 << attempts.min(16)).min(30.0);
            prop_assert!((capped / 2.0..=capped).contains(&delay));
        }
    }
}
