//! Ping scheduling and dead peer detection (04 §7.3).
//!
//! The host pings when either side has been silent for an interval. Its own silence counts, because
//! clients and proxies close a connection on which nothing arrives. Any received byte answers a
//! ping, because a long frame can delay a pong.

use std::time::Duration;
use tokio::time::Instant;

/// The result of [`Heartbeat::tick`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeartbeatAction {
    /// No action is due.
    Wait,
    /// Send a ping.
    Ping,
    /// The peer has sent nothing for an interval after a ping; drop the socket.
    Dead,
}

/// The times of a socket's last activity and ping.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heartbeat {
    last_read: Instant,
    last_write: Instant,
    last_ping: Instant,
    awaits_answer: bool,
}

impl Heartbeat {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            last_read: now,
            last_write: now,
            last_ping: now,
            awaits_answer: false,
        }
    }

    pub(crate) fn record_read(&mut self, now: Instant) {
        self.last_read = now;
        self.awaits_answer = false;
    }

    pub(crate) fn record_write(&mut self, now: Instant) {
        self.last_write = now;
    }

    /// Records that the host was not reading until `now`, and so could not see an answer.
    pub(crate) fn record_pause(&mut self, now: Instant) {
        self.record_read(now);
    }

    /// When to call [`tick`](Self::tick) next.
    pub(crate) fn deadline(&self, interval: Duration) -> Instant {
        self.last_read.min(self.last_write).max(self.last_ping) + interval
    }

    pub(crate) fn tick(&mut self, now: Instant, interval: Duration) -> HeartbeatAction {
        if now < self.deadline(interval) {
            return HeartbeatAction::Wait;
        }
        if self.awaits_answer {
            return HeartbeatAction::Dead;
        }
        self.last_ping = now;
        // A peer that is sending is alive, and has a full interval of silence before it must
        // answer.
        self.awaits_answer = now >= self.last_read + interval;
        HeartbeatAction::Ping
    }
}

#[cfg(test)]
mod tests {
    use super::HeartbeatAction::{Dead, Ping, Wait};
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(35);

    /// The actions during 150 s, when `act` runs before each second's tick.
    fn actions(act: impl Fn(&mut Heartbeat, u64, Instant)) -> Vec<(u64, HeartbeatAction)> {
        let start = Instant::now();
        let mut heartbeat = Heartbeat::new(start);
        let mut actions = Vec::new();
        for second in 1..=150 {
            let now = start + Duration::from_secs(second);
            act(&mut heartbeat, second, now);
            match heartbeat.tick(now, INTERVAL) {
                Wait => {}
                Ping => actions.push((second, Ping)),
                Dead => return [actions, vec![(second, Dead)]].concat(),
            }
        }
        actions
    }

    #[test]
    fn a_silent_peer_is_dead_after_two_intervals_even_if_the_host_sends() {
        assert_eq!(actions(|_, _, _| {}), [(35, Ping), (70, Dead)]);
        let sending = actions(|heartbeat, _, now| heartbeat.record_write(now));
        assert_eq!(sending, [(35, Ping), (70, Dead)]);
    }

    #[test]
    fn a_peer_whose_hellos_are_answered_is_never_pinged() {
        let actions = actions(|heartbeat, second, now| {
            if second % 30 == 0 {
                heartbeat.record_read(now);
                heartbeat.record_write(now);
            }
        });
        assert_eq!(actions, []);
    }

    #[test]
    fn a_silent_host_pings_during_an_upload_and_during_backpressure() {
        let pings = [(35, Ping), (70, Ping), (105, Ping), (140, Ping)];
        assert_eq!(actions(|beat, _, now| beat.record_read(now)), pings);
        assert_eq!(actions(|beat, _, now| beat.record_pause(now)), pings);
    }

    #[test]
    fn a_late_answer_restarts_the_timeout() {
        let actions = actions(|heartbeat, second, now| {
            heartbeat.record_write(now);
            if second == 69 {
                heartbeat.record_read(now);
            }
        });
        assert_eq!(actions, [(35, Ping), (104, Ping), (139, Dead)]);
    }
}
