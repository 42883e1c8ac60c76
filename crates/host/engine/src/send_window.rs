//! How much file data may be queued for one socket.
//!
//! A window of one frame costs a round trip between worker and front-end for each frame. A large
//! window delays everything that is queued later, because a front-end writes file frames first and
//! in order. The window therefore follows the rate at which the socket drains.

use crate::event::Millis;

/// One file frame may always be queued while the backlog is below this many bytes. It equals the
/// credit that a front-end may defer.
const MIN_WINDOW: usize = 16 << 10;

/// The largest backlog of file frames, in bytes.
const MAX_WINDOW: usize = 256 << 10;

/// The window is half of what the socket accepted in the current and the previous interval, so it
/// drains within one interval.
const INTERVAL: Millis = 1_000;

/// A socket that accepts nothing for this long is slow or idle, and its measurement restarts.
const MAX_PAUSE: Millis = 750;

/// A shorter measurement is ignored. Even a slow socket accepts a burst while its buffers fill.
const MIN_MEASUREMENT: Millis = 100;

/// A socket's send backlog, and the rate at which it drains.
#[derive(Debug, Default)]
pub(crate) struct SendWindow {
    /// Bytes sent that the socket has not accepted yet.
    backlog: usize,
    /// The part of `backlog` in ordinary messages. Credit does not say which messages were written,
    /// so it counts for the priority messages first.
    ordinary: usize,
    /// The bytes of all priority messages so far.
    priority_sent: u64,
    /// `None` until the socket has accepted a message.
    rate: Option<DrainRate>,
}

/// The bytes that a socket has recently accepted without a pause.
#[derive(Debug)]
struct DrainRate {
    started_at: Millis,
    last_credit_at: Millis,
    interval_ends_at: Millis,
    current_bytes: usize,
    previous_bytes: usize,
}

impl SendWindow {
    /// Bytes sent that the socket has not accepted yet.
    pub(crate) fn backlog(&self) -> usize {
        self.backlog
    }

    pub(crate) fn record_ordinary(&mut self, bytes: usize) {
        self.backlog += bytes;
        self.ordinary += bytes;
    }

    /// Records a priority message, and returns its position for [`SendWindow::is_unsent`].
    pub(crate) fn record_priority(&mut self, bytes: usize) -> u64 {
        self.backlog += bytes;
        self.priority_sent += bytes as u64;
        self.priority_sent
    }

    /// Whether the priority message at `position` is certainly still queued.
    pub(crate) fn is_unsent(&self, position: u64) -> bool {
        let uncredited = (self.backlog - self.ordinary) as u64;
        let behind_it = self.priority_sent - position;
        uncredited >= behind_it + MIN_WINDOW as u64
    }

    /// Whether the socket is behind, beyond the credit that a front-end may defer.
    pub(crate) fn is_behind(&self) -> bool {
        self.backlog >= MIN_WINDOW
    }

    /// Records that the socket has accepted `bytes`.
    pub(crate) fn on_credit(&mut self, bytes: usize, now: Millis) {
        self.backlog = self.backlog.saturating_sub(bytes);
        self.ordinary = self.ordinary.min(self.backlog);

        self.rate.take_if(|rate| rate.has_paused(now));
        let rate = self.rate.get_or_insert_with(|| DrainRate::new(now));
        rate.record(bytes, now);
    }

    /// Whether a file frame of `bytes` may be queued now.
    pub(crate) fn admits_frame(&self, bytes: usize, now: Millis) -> bool {
        if !self.is_behind() {
            return true;
        }
        // An ordinary message is written only when no file frame is queued.
        if self.ordinary > 0 {
            return false;
        }
        let window = self.rate.as_ref().map_or(0, |rate| rate.window(now));
        self.backlog + bytes <= window
    }
}

impl DrainRate {
    fn new(now: Millis) -> DrainRate {
        DrainRate {
            started_at: now,
            last_credit_at: now,
            interval_ends_at: now + INTERVAL,
            current_bytes: 0,
            previous_bytes: 0,
        }
    }

    fn has_paused(&self, now: Millis) -> bool {
        self.last_credit_at + MAX_PAUSE <= now
    }

    fn record(&mut self, bytes: usize, now: Millis) {
        // A pause is shorter than an interval, so no interval is skipped.
        if self.interval_ends_at <= now {
            self.interval_ends_at += INTERVAL;
            self.previous_bytes = std::mem::take(&mut self.current_bytes);
        }
        self.current_bytes = self.current_bytes.saturating_add(bytes);
        self.last_credit_at = now;
    }

    fn window(&self, now: Millis) -> usize {
        if self.has_paused(now) || self.last_credit_at < self.started_at + MIN_MEASUREMENT {
            return 0;
        }
        let accepted = self.current_bytes.saturating_add(self.previous_bytes);
        (accepted / 2).min(MAX_WINDOW)
    }
}
