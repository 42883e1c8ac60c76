//! Drives a [`Connection`] by polling. The replica is borrowed only during each poll, and an idle
//! connection does not tick.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use minca_record::files::FileRef;
use minca_record::version::Version;
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::Message;

use super::error::MAX_QUEUED_BYTES;
use super::flow::Flow;
use super::sync_clock::TICK_INTERVAL;
use super::{Connection, ConnectionError, MAX_SILENCE, PING_AFTER};
use crate::replica::Replica;

/// More new versions than this are sent in batches.
const MAX_PUSHED_VERSIONS: usize = 256;

/// A host sends keep-alives for an open file request. A fetch that stalls after this much silence
/// has therefore lost its connection, and the caller may redial.
const MAX_FETCH_SILENCE: Duration = Duration::from_secs(25);

const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// A ping, with the socket's count of received bytes when it was queued.
pub(super) struct Ping {
    at: Instant,
    received: u64,
}

/// A period in which the client waits for the host.
pub(super) struct Wait {
    started_at: Instant,
    /// Time after this does not count as silence, because the client was late to look.
    ends_at: Instant,
    /// The socket's count of received bytes at the start.
    received: u64,
}

impl Connection {
    /// Sends what is queued. Is ready after handling one message, or when the sync status has
    /// changed or a fetch has ended. Any error ends the connection.
    pub(crate) fn poll_step(
        &mut self,
        context: &mut Context<'_>,
        replica: &mut Replica,
    ) -> Poll<Result<(), ConnectionError>> {
        if let Some(error) = self.read_failure.take() {
            return Poll::Ready(Err(error));
        }
        loop {
            if self.queued_bytes > MAX_QUEUED_BYTES {
                return Poll::Ready(Err(ConnectionError::SendQueueFull));
            }

            let now = Instant::now();
            if self.needs_tick(replica) && now >= self.next_tick_at {
                self.next_tick_at = now + TICK_INTERVAL;
                self.has_message_since_tick = false;
                if let Some(payload) = self.update_flow(replica, Flow::tick) {
                    self.queued_bytes += payload.len();
                    self.queue.push_back(Message::Ping(payload.into()));
                }

                let status = replica.sync().status(&self.node);
                let ended_fetches = self.fetch_results.len();
                let effects = replica.tick(self.clock.tick(now));
                self.apply_effects(effects);

                let has_fetch_ended = self.fetch_results.len() > ended_fetches;
                if has_fetch_ended && self.silence >= MAX_FETCH_SILENCE {
                    return Poll::Ready(Err(ConnectionError::Silent(self.silence)));
                }
                if has_fetch_ended || replica.sync().status(&self.node) != status {
                    return Poll::Ready(Ok(()));
                }
            }

            if let Poll::Ready(message) = self.poll_message(context, replica) {
                self.wait = None;
                self.silence = Default::default();
                self.has_message_since_tick = true;
                return Poll::Ready(
                    message.and_then(|message| self.handle_messages(message, context, replica)),
                );
            }

            let queued = self.queue.len();
            if let Err(error) = self.end_wait(now) {
                return Poll::Ready(Err(error));
            }
            let is_ping_queued = self.queue.len() > queued;
            if !is_ping_queued {
                let deadline = self.start_wait(now, replica);
                ready!(self.alarm.poll_until(context, deadline));
            }
        }
    }

    /// Queues versions that this device wrote (05 §7).
    pub(crate) fn queue_versions(&mut self, replica: &mut Replica, versions: &[Version]) {
        if versions.len() > MAX_PUSHED_VERSIONS || versions.iter().any(Version::is_stub) {
            let effects = replica.sync_mut().push_batches(versions);
            return self.apply_effects(effects);
        }
        for version in versions {
            let effects = replica.push(version);
            self.apply_effects(effects);
        }
    }

    /// Queues a hello. The replica is not level again until the host has answered.
    pub(crate) fn announce(&mut self, replica: &mut Replica) {
        replica.sync_mut().await_hello(&self.node);
        self.send_hello(replica);
    }

    /// Queues a ping, unless one is unanswered.
    pub(crate) fn ping(&mut self) {
        if self.unresponsive_at().is_none() {
            let stream = self.socket.get_ref();
            self.ping = Some(Ping {
                at: Instant::now(),
                received: stream.received,
            });
            self.queue.push_front(Message::Ping(Default::default()));
        }
    }

    /// Returns when the host counts as unresponsive, if it has shown no sign of life since the last
    /// [`ping`](Connection::ping). That does not end the connection, because a busy host reads
    /// nothing.
    pub(crate) fn unresponsive_at(&self) -> Option<Instant> {
        let ping = self.ping.as_ref()?;
        let is_alive = self.socket.get_ref().received > ping.received;
        // The ping may be queued behind an upload.
        (!is_alive).then_some(ping.at.max(self.transfer_at()) + PING_TIMEOUT)
    }

    /// Queues the question whether the host has a file.
    pub(crate) fn queue_probe(&mut self, replica: &mut Replica, file: FileRef) {
        let effects = replica.sync_mut().probe_file(self.node, file);
        self.apply_effects(effects);
    }

    fn needs_tick(&self, replica: &Replica) -> bool {
        self.has_message_since_tick
            || self.flow.is_active()
            || replica.sync().has_requests(&self.node)
    }

    /// Returns when the next tick, ping or timeout is due.
    fn start_wait(&mut self, now: Instant, replica: &Replica) -> Instant {
        let limit = if self.silence < PING_AFTER {
            PING_AFTER
        } else {
            MAX_SILENCE
        };
        let mut ends_at = now + limit.saturating_sub(self.silence);
        if self.needs_tick(replica) {
            ends_at = ends_at.min(self.next_tick_at);
        }
        self.wait = Some(Wait {
            started_at: now,
            ends_at,
            received: self.socket.get_ref().received,
        });
        ends_at
    }

    pub(super) fn end_wait(&mut self, now: Instant) -> Result<(), ConnectionError> {
        let Some(wait) = self.wait.take() else {
            return Ok(());
        };
        if self.socket.get_ref().received > wait.received {
            self.silence = Default::default();
            return Ok(());
        }
        let ended_at = now.min(wait.ends_at);
        self.add_silence(ended_at.saturating_duration_since(wait.started_at))
    }
}
