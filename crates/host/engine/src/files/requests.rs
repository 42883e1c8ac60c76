//! The file requests that one peer has yet to answer: how many more fit, and when the peer has
//! taken too long.
//!
//! A peer may answer in any order. It times out if it is silent, or if it delivers requested bytes
//! below a minimum rate without advancing its oldest request. While that request is overdue, the
//! peer gets no new ones. A request that it never answers therefore ends up as its only one.

use minca_sync::message::RequestId;

use super::request_window::RequestWindow;
use super::size_class::{PerClass, SizeClass};
use crate::connection::RESPONSE_TIMEOUT;
use crate::event::Millis;

/// The oldest request is overdue if it completes no chunk for this long.
const CHUNK_TIMEOUT: Millis = 60_000;

/// The minimum rate in bytes per millisecond. A link of 64 kbit/s carries 6 after encoding.
const MIN_RATE: u64 = 4;

/// The bytes that the end of a reply counts as, so that the framing of tiny files counts too.
const REPLY_OVERHEAD_BYTES: u64 = 1 << 10;

/// The size of a full message of versions.
const MAX_BATCH_BYTES: u64 = 1 << 20;

/// Other traffic delays a timeout to at most this long after the oldest request became overdue.
/// That allows for two full messages of versions at 64 kbit/s.
const MAX_EXTENSION: Millis = 220_000;

/// A `want-file` whose reply has not ended.
#[derive(Debug)]
struct OpenRequest {
    id: RequestId,
    class: SizeClass,
    /// The bytes that it takes of the window.
    bytes: u64,
    /// The bytes that may still count as progress.
    remaining: u64,
}

/// One peer's unanswered requests.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// Oldest first.
    open: Vec<OpenRequest>,
    window: RequestWindow,
    /// The sizes of the parts that await upload budget.
    reserved: PerClass<Vec<u64>>,
    /// When the peer will have sent no file message for too long.
    silent_at: Millis,
    /// When the peer will have fallen below the minimum rate.
    stalled_at: Millis,
    /// When the oldest request will be overdue, unless it is already.
    overdue_at: Millis,
    is_overdue: bool,
}

impl Requests {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether the peer may be sent another request. Reserved bytes count only if `needs_budget`,
    /// so a part that holds budget never waits for one that does not.
    pub(super) fn has_room(&self, class: SizeClass, needs_budget: bool) -> bool {
        let requests = self.open.iter().filter(|request| request.class == class);
        let reserved = self.reserved[class].iter().filter(|_| needs_budget);
        let sizes = requests.map(|request| &request.bytes).chain(reserved);
        let is_shared = self.open.iter().any(|request| request.class != class);
        !self.is_overdue && self.window.has_room(sizes.copied(), is_shared)
    }

    /// Whether nothing of this class is requested or about to be.
    pub(super) fn is_idle(&self, class: SizeClass) -> bool {
        !self.is_overdue
            && self.reserved[class].is_empty()
            && self.open.iter().all(|request| request.class != class)
    }

    /// Keeps room in the window for a part of `bytes` that awaits budget.
    pub(super) fn reserve(&mut self, class: SizeClass, bytes: u64) {
        self.reserved[class].push(bytes);
    }

    /// Undoes [`Requests::reserve`].
    pub(super) fn release(&mut self, class: SizeClass, bytes: u64) {
        let reserved = &mut self.reserved[class];
        if let Some(index) = reserved.iter().position(|size| *size == bytes) {
            reserved.swap_remove(index);
        }
    }

    /// Records a request for up to `bytes`.
    pub(super) fn add(&mut self, id: RequestId, class: SizeClass, bytes: u64, now: Millis) {
        if self.open.is_empty() {
            self.record_activity(now);
            self.restart_chunk_timeout(now);
        }
        self.window.record(0, now);
        self.open.push(OpenRequest {
            id,
            class,
            bytes,
            remaining: bytes,
        });
    }

    /// Records a `file` message with `bytes` of data.
    pub(super) fn on_bytes(&mut self, id: RequestId, bytes: u64, now: Millis) {
        self.record_activity(now);
        if let Some(request) = self.open.iter_mut().find(|request| request.id == id) {
            let requested = bytes.min(request.remaining);
            request.remaining -= requested;
            self.window.record(requested, now);
            self.record_delivery(requested, now);
        }
    }

    /// Records a verified chunk or list.
    pub(super) fn on_verified(&mut self, id: RequestId, now: Millis) {
        if self.open.first().is_some_and(|oldest| oldest.id == id) {
            self.restart_chunk_timeout(now);
        }
    }

    /// Ends a request, and returns its class if it was open.
    pub(super) fn on_done(&mut self, id: RequestId, now: Millis) -> Option<SizeClass> {
        self.record_activity(now);
        let index = self.open.iter().position(|request| request.id == id)?;
        if index == 0 {
            self.restart_chunk_timeout(now);
        } else {
            self.record_delivery(REPLY_OVERHEAD_BYTES, now);
        }
        Some(self.open.remove(index).class)
    }

    /// Extends the timeouts by the time that a message of `bytes` may block the link, in either
    /// direction. The host sees nothing of such a message until it has crossed.
    pub(super) fn allow_for_message(&mut self, bytes: u64, now: Millis) {
        let mut next_at = now + bytes.min(MAX_BATCH_BYTES) / MIN_RATE;
        if !self.open.is_empty() {
            next_at = next_at.min(self.overdue_at + MAX_EXTENSION);
        }
        self.silent_at = self.silent_at.max(next_at);
        self.stalled_at = self.stalled_at.max(next_at);
    }

    fn record_activity(&mut self, now: Millis) {
        self.silent_at = self.silent_at.max(now + RESPONSE_TIMEOUT);
    }

    fn record_delivery(&mut self, bytes: u64, now: Millis) {
        let extended = (self.stalled_at + bytes / MIN_RATE).min(now + CHUNK_TIMEOUT);
        self.stalled_at = self.stalled_at.max(extended);
    }

    fn restart_chunk_timeout(&mut self, now: Millis) {
        self.is_overdue = false;
        self.overdue_at = now + CHUNK_TIMEOUT;
        self.stalled_at = self.stalled_at.max(self.overdue_at);
    }

    /// When [`Requests::expire`] is next due.
    pub(super) fn next_wake(&self) -> Option<Millis> {
        let overdue_at = (!self.is_overdue).then_some(self.overdue_at);
        let timers = [Some(self.silent_at), Some(self.stalled_at), overdue_at];
        let earliest = timers.into_iter().flatten().min();
        earliest.filter(|_| !self.open.is_empty())
    }

    /// Advances the timers. If the peer has timed out, ends its requests and returns their ids.
    pub(super) fn expire(&mut self, now: Millis) -> Option<Vec<RequestId>> {
        if self.open.is_empty() {
            return None;
        }
        if now < self.silent_at.min(self.stalled_at) {
            self.is_overdue = self.overdue_at <= now;
            return None;
        }
        self.is_overdue = false;
        Some(self.open.drain(..).map(|request| request.id).collect())
    }
}
