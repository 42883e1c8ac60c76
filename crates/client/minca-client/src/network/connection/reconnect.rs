//! Reconnect policy: exponential backoff with jitter and a minimum delay for each kind of failure
//! (04 §8).

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

/// The delay before each attempt, without jitter. Jitter adds up to 100%, so the first delay is 0.5
/// to 1 s and the longest is 15 to 30 s.
const BASE_DELAYS: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(500))
    .with_max_delay(Duration::from_secs(15))
    .without_max_times();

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
#[derive(Debug)]
pub struct ReconnectBackoff {
    delays: ExponentialBackoff,
}

impl Default for ReconnectBackoff {
    fn default() -> ReconnectBackoff {
        let delays = BASE_DELAYS.with_jitter().build();
        ReconnectBackoff { delays }
    }
}

impl ReconnectBackoff {
    /// Resets the delay. Call this once a connection has proven to work.
    pub fn reset(&mut self) {
        *self = ReconnectBackoff::default();
    }

    /// Returns the delay before the next attempt.
    ///
    /// After close code `4003`, a client that has learned another key of the space may skip the
    /// delay.
    pub fn next_delay(&mut self, reason: DisconnectReason) -> Duration {
        let delay = self.delays.next().unwrap_or_default();
        delay.max(reason.min_delay())
    }
}

impl DisconnectReason {
    /// Returns the minimum delay required before the next attempt.
    pub(crate) fn min_delay(self) -> Duration {
        let seconds = match self {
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
}

/// Returns whether the host closed the connection because a message was too large.
pub(crate) fn requires_smaller_messages(reason: DisconnectReason) -> bool {
    reason == DisconnectReason::Closed(1009)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn without_jitter() -> ReconnectBackoff {
        let delays = BASE_DELAYS.build();
        ReconnectBackoff { delays }
    }

    fn min_delay_secs(reason: DisconnectReason) -> f64 {
        without_jitter().next_delay(reason).as_secs_f64()
    }

    #[test]
    fn delay_doubles_up_to_its_limit_and_resets() {
        let mut backoff = without_jitter();
        let delays = [(); 8].map(|()| backoff.next_delay(DisconnectReason::Lost).as_secs_f64());
        assert_eq!(delays, [0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 15.0, 15.0]);
        backoff.reset();
        let delay = backoff.next_delay(DisconnectReason::Lost).as_secs_f64();
        assert!((0.5..=1.0).contains(&delay), "{delay}");
    }

    #[test]
    fn delays_are_jittered() {
        let first_delay = || ReconnectBackoff::default().next_delay(DisconnectReason::Lost);
        let delay = first_delay();
        assert!((0..20).any(|_| first_delay() != delay));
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
        fn jittered_delay_is_between_half_and_full(attempts in 0u32..40) {
            let mut backoff = ReconnectBackoff::default();
            for _ in 0..attempts {
                backoff.next_delay(DisconnectReason::Lost);
            }
            let delay = backoff.next_delay(DisconnectReason::Lost).as_secs_f64();
            let capped = f64::from(1u32 << attempts.min(16)).min(30.0);
            prop_assert!((capped / 2.0..=capped).contains(&delay));
        }
    }
}
