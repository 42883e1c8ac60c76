//! Ping scheduling and dead peer detection (04 §7.3).
//!
//! Any received byte counts as activity, because a long frame can delay a pong.

use std::time::Duration;
use tokio::time::Instant;

/// The result of [`Heartbeat::tick`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeartbeatAction {
    /// No action is due.
    Wait,
    /// Send a ping.
    Ping,
    /// The peer has been silent for two pings; drop the socket.
    Dead,
}

/// The times of a socket's pings and last activity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heartbeat {
    next_ping: Instant,
    last_ping: Option<Instant>,
    second_last_ping: Option<Instant>,
    last_activity: Instant,
}

impl Heartbeat {
    pub(crate) fn new(now: Instant, interval: Duration) -> Self {
        Self {
            next_ping: now + interval,
            last_ping: None,
            second_last_ping: None,
            last_activity: now,
        }
    }

    /// Called when bytes arrive, and while the host is not reading.
    pub(crate) fn record_activity(&mut self, now: Instant) {
        self.last_activity = now;
    }

    /// When to call [`tick`](Self::tick) next.
    pub(crate) fn deadline(&self) -> Instant {
        self.next_ping
    }

    pub(crate) fn tick(&mut self, now: Instant, interval: Duration) -> HeartbeatAction {
        if now < self.next_ping {
            return HeartbeatAction::Wait;
        }
        if self
            .second_last_ping
            .is_some_and(|ping| self.last_activity < ping)
        {
            return HeartbeatAction::Dead;
        }
        self.second_last_ping = self.last_ping;
        self.last_ping = Some(now);
        self.next_ping = now + interval;
        HeartbeatAction::Ping
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(20);

    fn at(start: Instant, seconds: u64) -> Instant {
        start + Duration::from_secs(seconds)
    }

    #[test]
    fn a_silent_socket_is_dead_after_two_unanswered_pings() {
        let start = Instant::now();
        let mut heartbeat = Heartbeat::new(start, INTERVAL);
        assert_eq!(
            heartbeat.tick(at(start, 19), INTERVAL),
            HeartbeatAction::Wait
        );
        assert_eq!(
            heartbeat.tick(at(start, 20), INTERVAL),
            HeartbeatAction::Ping
        );
        assert_eq!(
            heartbeat.tick(at(start, 40), INTERVAL),
            HeartbeatAction::Ping
        );
        assert_eq!(
            heartbeat.tick(at(start, 59), INTERVAL),
            HeartbeatAction::Wait
        );
        assert_eq!(
            heartbeat.tick(at(start, 60), INTERVAL),
            HeartbeatAction::Dead
        );
    }

    #[test]
    fn activity_delays_the_timeout_by_two_pings() {
        let start = Instant::now();
        let mut heartbeat = Heartbeat::new(start, INTERVAL);
        assert_eq!(
            heartbeat.tick(at(start, 20), INTERVAL),
            HeartbeatAction::Ping
        );
        assert_eq!(
            heartbeat.tick(at(start, 40), INTERVAL),
            HeartbeatAction::Ping
        );
        heartbeat.record_activity(at(start, 41));
        for ping in [60, 80] {
            assert_eq!(
                heartbeat.tick(at(start, ping), INTERVAL),
                HeartbeatAction::Ping
            );
        }
        assert_eq!(
            heartbeat.tick(at(start, 100), INTERVAL),
            HeartbeatAction::Dead
        );
    }

    #[test]
    fn activity_every_two_intervals_prevents_the_timeout() {
        let start = Instant::now();
        let mut heartbeat = Heartbeat::new(start, INTERVAL);
        for ping in 1..100 {
            assert_eq!(
                heartbeat.tick(at(start, ping * 20), INTERVAL),
                HeartbeatAction::Ping
            );
            if ping % 2 == 0 {
                heartbeat.record_activity(at(start, ping * 20 + 1));
            }
        }
    }
}
