//! [`Flow`] decides whether a connection advances. Every timeout that limits the time without
//! progress reads it.
//!
//! On a slow link, one message can take minutes, so complete messages are not enough evidence:
//!
//! - **Receiving.** The bytes of a *long* message count while it arrives. They stop counting once
//!   several long messages in a row have brought nothing new.
//! - **Sending.** The socket accepts data long before the host has it. New data therefore counts
//!   as in transit until the host answers a ping that was sent behind it, or until the slowest
//!   supported link would have delivered it.

use std::time::Duration;

use tokio::time::Instant;

use crate::replica::protocol::MIN_PROGRESS_BYTES;

/// A message is long if it takes this much time to arrive.
const LONG_MESSAGE_TIME: Duration = Duration::from_secs(1);

/// Above one, because an honest host may send a version twice, and the next message may be new.
const MAX_USELESS_MESSAGES: u32 = 2;

/// Half of 64 kbit/s, in bytes per millisecond.
const MIN_RATE: u64 = 4;

/// The longest time for which data counts as in transit after the socket has accepted it.
const MAX_TRANSIT_TIME: Duration = Duration::from_secs(30);

/// A host closes a silent connection, and its ping may wait behind a long message.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);

/// The progress of one connection. Byte positions are the counts of the socket.
#[derive(Debug)]
pub(super) struct Flow {
    progress_at: Instant,
    transfer_at: Instant,
    busy_at: Option<Instant>,
    /// The received bytes at the last message or progress.
    received: u64,
    /// When the first bytes of an incomplete message arrived.
    arriving_since: Option<Instant>,
    /// The long messages without anything new since the last progress.
    useless_messages: u32,
    sent: u64,
    /// When the socket last accepted bytes.
    sent_at: Instant,
    /// The position at which the queued new data ends.
    new_data_end: u64,
    /// When the new data that the socket has accepted no longer counts as in transit.
    delivered_at: Option<Instant>,
    /// The payload of the unanswered ping, which is the `new_data_end` of its time.
    ping: Option<u64>,
}

impl Flow {
    pub(super) fn new(now: Instant, received: u64, sent: u64) -> Flow {
        Flow {
            progress_at: now,
            transfer_at: now,
            busy_at: None,
            received,
            arriving_since: None,
            useless_messages: 0,
            sent,
            sent_at: now,
            new_data_end: 0,
            delivered_at: None,
            ping: None,
        }
    }

    /// Returns the time of the last progress of any kind.
    pub(super) fn progress_at(&self) -> Instant {
        self.progress_at
    }

    /// Returns the last time at which the connection was busy, or new file data was sent.
    pub(super) fn transfer_at(&self) -> Instant {
        self.transfer_at
    }

    /// Returns the last time at which a slow transfer delayed the other messages.
    pub(super) fn busy_at(&self) -> Option<Instant> {
        self.busy_at
    }

    /// Returns whether [`tick`](Flow::tick) has work.
    pub(super) fn is_active(&self) -> bool {
        self.delivered_at.is_some() || self.arriving_since.is_some()
    }

    pub(super) fn note_progress(&mut self, now: Instant) {
        self.progress_at = now;
        self.useless_messages = 0;
    }

    pub(super) fn note_file_served(&mut self, now: Instant) {
        self.note_progress(now);
        self.transfer_at = now;
    }

    /// Records that the bytes up to the position `end` include new data.
    pub(super) fn note_new_data(&mut self, end: u64) {
        self.new_data_end = end;
    }

    /// Records the socket's count of sent bytes. Returns whether the socket has accepted new data.
    pub(super) fn on_sent(&mut self, sent: u64, now: Instant) -> bool {
        let before = std::mem::replace(&mut self.sent, sent);
        if sent > before {
            self.sent_at = now;
        }

        let new_bytes = sent.min(self.new_data_end).saturating_sub(before);
        if new_bytes > 0 {
            let start = self.delivered_at.map_or(now, |time| time.max(now));
            let end = start + Duration::from_millis(new_bytes / MIN_RATE);
            self.delivered_at = Some(end.min(now + MAX_TRANSIT_TIME));
        }
        new_bytes > 0
    }

    /// Records the socket's count of received bytes while no message is complete.
    pub(super) fn on_partial_message(&mut self, received: u64, now: Instant) {
        if received < self.received + MIN_PROGRESS_BYTES as u64 {
            return;
        }

        let since = *self.arriving_since.get_or_insert(now);
        if now >= since + LONG_MESSAGE_TIME && self.useless_messages < MAX_USELESS_MESSAGES {
            self.received = received;
            self.note_busy(now);
        }
    }

    /// Records that a message of `length` bytes is complete. Returns whether it was long.
    pub(super) fn on_message(&mut self, length: usize, received: u64, now: Instant) -> bool {
        self.received = received;
        let since = self.arriving_since.take();
        let is_long = length >= MIN_PROGRESS_BYTES
            && since.is_some_and(|since| now >= since + LONG_MESSAGE_TIME);
        self.useless_messages = self.useless_messages.saturating_add(is_long.into());
        is_long
    }

    /// Records that a long message has brought something new.
    pub(super) fn note_long_progress(&mut self, now: Instant) {
        self.note_progress(now);
        self.note_busy(now);
    }

    pub(super) fn on_pong(&mut self, payload: &[u8]) {
        let answered = self.ping.take_if(|end| end.to_be_bytes() == payload);
        if answered == Some(self.new_data_end) {
            self.new_data_end = self.sent;
            self.delivered_at = None;
        }
    }

    /// Runs once per second. Returns the payload of a ping to send behind all queued messages.
    pub(super) fn tick(&mut self, now: Instant) -> Option<Vec<u8>> {
        if self.delivered_at.take_if(|time| *time <= now).is_some() {
            self.ping = None;
        }
        if self.delivered_at.is_some() {
            if self.ping.is_none() {
                self.ping = Some(self.new_data_end);
                return Some(self.new_data_end.to_be_bytes().into());
            }
            self.note_busy(now);
        }

        if self.arriving_since.is_some() && now >= self.sent_at + KEEPALIVE_INTERVAL {
            self.sent_at = now;
            return Some(Vec::new());
        }
        None
    }

    fn note_busy(&mut self, now: Instant) {
        self.progress_at = now;
        self.transfer_at = now;
        self.busy_at = Some(now);
    }
}
