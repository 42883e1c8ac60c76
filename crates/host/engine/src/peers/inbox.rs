//! One peer's unhandled messages, and the conditions under which the next may be handled.

use std::collections::VecDeque;
use std::sync::Arc;

use minca_sync::message::{Message, Reconcile};

use super::IngestSlots;
use crate::claims;
use crate::config::EngineConfig;
use crate::connection::PeerIo;
use crate::event::{Effect, Millis, PeerId, PeerMessage};
use crate::ingest::{Capacity, Ingest};
use crate::limits::{RequestLimiter, Throttled};
use crate::memory;
use crate::outbox::Outbox;

/// A queued message.
#[derive(Debug)]
pub(crate) struct InboxEntry {
    pub(crate) message: PeerMessage,
    /// The message's length.
    pub(crate) bytes: usize,
    /// The credit for later messages that bypassed the inbox, in bytes.
    pub(crate) later_credit: usize,
}

/// The rate limit that the next message is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Throttle {
    None,
    /// A request rate, until this time.
    Requests(Millis),
    /// The CPU budget, for which the peer is queued. An access change may pass at the given time.
    Cpu(Option<Millis>),
}

/// A FIFO of messages with admission control.
#[derive(Debug)]
pub(crate) struct Inbox {
    config: Arc<EngineConfig>,
    queue: VecDeque<InboxEntry>,
    requests: RequestLimiter,
    throttle: Throttle,
}

impl Inbox {
    pub(super) fn new(config: Arc<EngineConfig>) -> Inbox {
        Inbox {
            queue: VecDeque::new(),
            requests: RequestLimiter::new(&config),
            throttle: Throttle::None,
            config,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// The length of the next message, or 0.
    pub(crate) fn next_bytes(&self) -> usize {
        self.queue.front().map_or(0, |entry| entry.bytes)
    }

    pub(super) fn memory(&self) -> usize {
        self.queue.iter().map(|entry| entry.bytes).sum::<usize>() * memory::PARSED_BYTE
    }

    pub(crate) fn push(&mut self, message: PeerMessage, bytes: usize) {
        self.queue.push_back(InboxEntry {
            message,
            bytes,
            later_credit: 0,
        });
    }

    /// Adds `bytes` to the credit of the last queued message of versions. Returns false if there is
    /// none.
    pub(crate) fn defer_credit(&mut self, bytes: usize) -> bool {
        let mut entries = self.queue.iter_mut();
        let Some(write) = entries.rfind(|entry| has_versions(&entry.message)) else {
            return false;
        };
        write.later_credit += bytes;
        true
    }

    /// The `reconcile` requests among the next `count` messages.
    pub(crate) fn next_reconciles(&self, count: usize) -> impl Iterator<Item = &Reconcile> {
        let entries = self.queue.iter().take(count);
        entries.filter_map(|entry| match &entry.message {
            PeerMessage::Sync(Message::Reconcile(request)) => Some(request),
            _ => None,
        })
    }

    /// Takes the next message regardless of limits.
    pub(crate) fn pop(&mut self) -> Option<InboxEntry> {
        self.queue.pop_front()
    }

    /// Takes the next message if backpressure, ordering and rate limits allow it. Otherwise
    /// arranges for the peer to be polled again when that may have changed.
    pub(crate) fn admit(
        &mut self,
        io: &mut PeerIo<'_>,
        slots: &mut IngestSlots,
        ingest: &Ingest,
    ) -> Option<InboxEntry> {
        let message = &self.queue.front()?.message;
        if io.is_backlogged(&self.config) {
            return None;
        }

        let peer = io.id();
        let capacity = ingest.capacity();
        let can_pipeline = ingest.batch_count(peer) < self.config.batches_per_peer;
        let is_change = has_only_changes(message);
        let awaits_budget = self.awaits_budget();
        let is_ready = match message {
            _ if has_versions(message) => {
                let fits = (capacity == Capacity::Free && slots.is_available_to(peer))
                    || (capacity != Capacity::Full && is_change);
                if can_pipeline && !fits && (!awaits_budget || is_change) {
                    slots.enqueue(io.principal(), peer);
                }
                can_pipeline && fits
            }
            // Comparing sums or items now would make the peer resend versions that are about to be
            // stored.
            PeerMessage::Sync(Message::Hello(_) | Message::Reconcile(_)) => {
                !ingest.is_ingesting_from(peer) && !ingest.is_retrying_for(peer)
            }
            _ => !ingest.is_ingesting_from(peer),
        };
        if !is_ready {
            return None;
        }

        let admitted = match message {
            PeerMessage::Sync(message) if is_metered(message) => io
                .admit(is_change, awaits_budget)
                .and_then(|()| self.requests.admit(message, io.now())),
            _ => Ok(()),
        };
        let Err(limit) = admitted else {
            // A slot covers one message, so that other peers are not starved.
            slots.release();
            return self.queue.pop_front();
        };

        let can_ingest = can_pipeline && capacity != Capacity::Full;
        let change = can_ingest
            .then(|| self.take_change(io))
            .flatten()
            .transpose();
        let change_at = change.as_ref().err().and_then(|limit| limit.retry_at());
        self.start_throttle(limit, change_at, io);
        change.ok().flatten()
    }

    /// Lets access changes and deletes overtake throttled requests, on which they do not depend.
    /// They never overtake other versions. Returns an error if they are throttled too.
    fn take_change(&mut self, io: &mut PeerIo<'_>) -> Option<Result<InboxEntry, Throttled>> {
        let index = self
            .queue
            .iter()
            .position(|entry| has_versions(&entry.message))?;
        if !has_only_changes(&self.queue[index].message) {
            return None;
        }
        match io.admit(true, self.awaits_budget()) {
            Ok(()) => self.queue.remove(index).map(Ok),
            Err(limit) => Some(Err(limit)),
        }
    }

    /// `change_at` is when a throttled access change behind the next message may pass.
    fn start_throttle(&mut self, limit: Throttled, change_at: Option<Millis>, io: &mut PeerIo<'_>) {
        let before = self.throttle;
        let timer = self.next_wake();
        let retry_at = timer.or(limit.retry_at().into_iter().chain(change_at).min());
        if matches!(limit, Throttled::Cpu(_)) && !self.awaits_budget() {
            io.await_budget();
        }
        self.throttle = match (limit, retry_at) {
            (Throttled::Requests(_), Some(at)) if !self.awaits_budget() => Throttle::Requests(at),
            _ => Throttle::Cpu(retry_at),
        };
        if before == Throttle::None {
            report_throttle(io.id(), true, io.out());
            io.out().record_limit(limit.label());
        }
    }

    /// Ends the throttle of a peer whose CPU budget has refilled.
    pub(crate) fn on_budget(&mut self, peer: PeerId, out: &mut Outbox) {
        self.throttle = Throttle::None;
        report_throttle(peer, false, out);
    }

    pub(super) fn next_wake(&self) -> Option<Millis> {
        match self.throttle {
            Throttle::None => None,
            Throttle::Requests(at) => Some(at),
            Throttle::Cpu(at) => at,
        }
    }

    pub(crate) fn tick(&mut self, io: &mut PeerIo<'_>) {
        if self.next_wake().is_some_and(|at| at <= io.now()) {
            io.wake();
            if self.awaits_budget() {
                self.throttle = Throttle::Cpu(None);
            } else {
                self.throttle = Throttle::None;
                report_throttle(io.id(), false, io.out());
            }
        }
    }

    fn awaits_budget(&self) -> bool {
        matches!(self.throttle, Throttle::Cpu(_))
    }
}

fn report_throttle(peer: PeerId, is_throttled: bool, out: &mut Outbox) {
    out.push(Effect::Throttled { peer, is_throttled });
}

pub(crate) fn has_versions(message: &PeerMessage) -> bool {
    matches!(
        message,
        PeerMessage::Sync(Message::Versions(_) | Message::PushUpdate(_))
    )
}

/// Whether a message contains only access changes and deletes.
fn has_only_changes(message: &PeerMessage) -> bool {
    match message {
        PeerMessage::Sync(Message::Versions(message)) => claims::are_all_changes(&message.versions),
        PeerMessage::Sync(Message::PushUpdate(push)) => claims::is_change(&push.version),
        _ => false,
    }
}

/// Whether a message needs CPU budget.
fn is_metered(message: &Message) -> bool {
    matches!(
        message,
        Message::Reconcile(_)
            | Message::Reconciled(_)
            | Message::Want(_)
            | Message::Versions(_)
            | Message::PushUpdate(_)
    )
}

#[cfg(test)]
mod tests {
    use minca_record::json::{Object, Value};
    use minca_sync::message::{PushUpdate, RequestId, Want};

    use super::*;
    use crate::fixtures::{Bench, idle_ingest};

    #[test]
    fn a_delete_overtakes_a_throttled_request() {
        let config = Arc::new(EngineConfig {
            wants_per_minute: 1,
            ..EngineConfig::default()
        });
        let mut bench = Bench::new(&config);
        let ingest = idle_ingest(&config);
        let mut inbox = Inbox::new(config);
        let mut slots = IngestSlots::default();
        let want = Message::Want(Want {
            id: RequestId::from(1),
            ids: Vec::new(),
        });
        let version = Object::from([("deleted", Value::Bool(true))]);
        let delete = Message::PushUpdate(PushUpdate { version });
        for (message, bytes) in [(want.clone(), 1), (want, 2), (delete, 3)] {
            inbox.push(PeerMessage::Sync(message), bytes);
        }
        let mut next = |inbox: &mut Inbox, now| {
            inbox.tick(&mut bench.io(now));
            let entry = inbox.admit(&mut bench.io(now), &mut slots, &ingest);
            entry.map(|entry| entry.bytes)
        };
        assert_eq!(
            [0; 3].map(|now| next(&mut inbox, now)),
            [Some(1), Some(3), None]
        );
        assert_eq!(inbox.next_wake(), Some(60_000));
        assert_eq!(next(&mut inbox, 60_000), Some(2));
    }
}
