//! Collects the output of the components while the engine handles one event.

use std::collections::BTreeSet;

use minca_sync::message::RequestId;

use crate::event::{Effect, FileEffect, JobId, Metric, PeerId};

/// The effects for the driver, and the peers that the engine must poll before it returns.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    effects: Vec<Effect>,
    woken: BTreeSet<PeerId>,
    last_job: u64,
    last_request: u32,
}

impl Outbox {
    pub(crate) fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Puts an effect before all others of the current event.
    pub(crate) fn push_first(&mut self, effect: Effect) {
        self.effects.insert(0, effect);
    }

    pub(crate) fn push_file(&mut self, effect: FileEffect) {
        self.push(Effect::File(effect));
    }

    pub(crate) fn record(&mut self, metric: Metric) {
        self.push(Effect::Metric(metric));
    }

    /// Records that the limit with this metric label was hit.
    pub(crate) fn record_limit(&mut self, limit: &'static str) {
        self.record(Metric::Limited(limit));
    }

    pub(crate) fn next_job(&mut self) -> JobId {
        self.last_job += 1;
        JobId(self.last_job)
    }

    /// A request id that is unique across peers until it wraps at 2^32.
    pub(crate) fn next_request(&mut self) -> RequestId {
        self.last_request = self.last_request.wrapping_add(1);
        RequestId::from(self.last_request)
    }

    pub(crate) fn last_request(&self) -> u32 {
        self.last_request
    }

    /// Makes the next request id higher than `used`.
    pub(crate) fn skip_requests(&mut self, used: u32) {
        self.last_request = self.last_request.max(used);
    }

    /// Schedules a peer to be polled, like waking a task.
    pub(crate) fn wake(&mut self, peer: PeerId) {
        self.woken.insert(peer);
    }

    pub(crate) fn cancel_wake(&mut self, peer: PeerId) {
        self.woken.remove(&peer);
    }

    pub(crate) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    pub(crate) fn next_woken(&mut self) -> Option<PeerId> {
        self.woken.pop_first()
    }

    /// Ends the current event, and moves its effects to `effects`.
    pub(crate) fn flush(&mut self, effects: &mut Vec<Effect>) {
        effects.append(&mut self.effects);
    }
}
