//! The shared state that per-peer components use while they handle one input.

use minca_record::did::Did;
use minca_sync::message::{Holds, RequestId};

use super::event::{Effect, Event};
use super::gains::Gains;
use super::pending::PendingBuffer;
use super::progress::Progress;
use crate::storage::files::FileStore;

/// Timeout for a response to a session round, a `want` or a `want-file`. The time for which the
/// response waits behind other transfers does not count.
const RESPONSE_TIMEOUT_MS: u64 = 30_000;

/// Collects effects until they are returned to the caller, and allocates request ids.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    effects: Vec<Effect>,
    last_request_id: u32,
    /// What the latest connection has achieved. It outlasts that connection.
    pub(super) gains: Gains,
}

impl Outbox {
    /// Queues the message that `encode` writes.
    pub(super) fn send(&mut self, to: Did, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut payload = Vec::new();
        encode(&mut payload);
        self.effects.push(Effect::Send { to, payload });
    }

    pub(super) fn emit(&mut self, event: Event) {
        self.effects.push(Effect::Event(event));
    }

    pub(super) fn take(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }
}

/// The state machine's shared state, borrowed on behalf of one peer.
pub(super) struct Context<'a> {
    /// The peer's session DID.
    pub(super) peer: Did,
    /// This device's session DID.
    pub(super) local: Did,
    /// Monotonic milliseconds.
    pub(super) now: u64,
    /// The collections that this device syncs.
    pub(super) holds: &'a Holds,
    pub(super) max_batch_bytes: usize,
    pub(super) pending: &'a PendingBuffer,
    pub(super) files: &'a mut dyn FileStore,
    pub(super) progress: &'a mut Progress,
    pub(super) outbox: &'a mut Outbox,
}

impl Context<'_> {
    /// Sends the peer the message that `encode` writes.
    pub(super) fn send(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        self.outbox.send(self.peer, encode);
    }

    /// Sends the peer a request with a new id, and returns that id.
    pub(super) fn request(&mut self, encode: impl FnOnce(&mut Vec<u8>, RequestId)) -> RequestId {
        self.outbox.last_request_id += 1;
        let id = RequestId::from(self.outbox.last_request_id);
        self.send(|out| encode(out, id));
        id
    }

    /// Returns whether a response that has been awaited since `since` has timed out.
    pub(super) fn is_expired(&self, since: u64) -> bool {
        let since = since.max(self.progress.advanced_at());
        self.now.saturating_sub(since) >= RESPONSE_TIMEOUT_MS
    }
}
