//! One payer's recent usage: the total in the database, plus what this worker has not yet written
//! there.

use std::sync::atomic::{AtomicUsize, Ordering};

use billing::allowances::RecentUsage;
use minca_hosting::allowances::{Scope, Traffic};
use minca_hosting::subscription::SubscriptionId;
use parking_lot::Mutex;
use tokio::time::Duration;

use super::rate::MinimumRate;
use crate::scheduling::PayerId;

/// The smallest amount of unwritten traffic that is worth a database write, indexed by [`Traffic`]:
/// bytes of egress, and then the number of bucket writes.
const MIN_RECORDED_TRAFFIC: [u64; 2] = [256 << 10, 16];
const MIN_RECORDED_MICROS: u64 = 100_000;
const MIN_RECORDED_BACKLOG_MS: u64 = 5_000;

/// The database stores when a payer's traffic was last slowed and when its write was last refused.
/// While such events keep occurring, they cause one database write in this many seconds.
const HIT_INTERVAL_SECONDS: u64 = 60;

/// How much usage a payer must have accumulated in memory before the usage is written to the
/// database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UsageThreshold {
    /// Only an amount that is worth a database write.
    Significant,
    /// Any amount, however small. This threshold is for the last chance to write a payer's usage,
    /// such as when the payer has no open space left.
    Any,
}

/// One payer's counters on this worker.
pub(super) struct PayerUsage {
    id: SubscriptionId,
    payer: PayerId,
    sockets: AtomicUsize,
    rate: MinimumRate,
    usage: Mutex<Counters>,
}

#[derive(Default)]
struct Counters {
    recorded: Option<RecentUsage>,
    pending: RecentUsage,
}

impl PayerUsage {
    pub(super) fn new(id: SubscriptionId) -> PayerUsage {
        PayerUsage {
            id,
            payer: PayerId::of(&id),
            sockets: AtomicUsize::new(0),
            rate: MinimumRate::default(),
            usage: Mutex::default(),
        }
    }

    pub(super) fn id(&self) -> SubscriptionId {
        self.id
    }

    pub(super) fn payer(&self) -> PayerId {
        self.payer
    }

    pub(super) fn sockets(&self) -> usize {
        self.sockets.load(Ordering::Relaxed)
    }

    /// Updates the payer's socket count after one of its spaces went from `before` to `after`
    /// sockets.
    pub(super) fn change_sockets(&self, before: usize, after: usize) {
        self.sockets
            .fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.usage.lock().recorded.is_some()
    }

    pub(super) fn load(&self, recorded: RecentUsage) {
        let mut usage = self.usage.lock();
        if usage.recorded.is_none() {
            usage.recorded = Some(recorded);
            self.rate
                .set_backlog(Duration::from_millis(recorded.backlog_ms));
        }
    }

    pub(super) fn rate(&self) -> &MinimumRate {
        &self.rate
    }

    /// Returns the usage that counts against the allowances now, including usage that is not yet in
    /// the database.
    pub(super) fn current(&self) -> RecentUsage {
        let usage = self.usage.lock();
        let mut current = usage.recorded.unwrap_or_default().at(clock::unix_seconds());
        current.add(&usage.pending);
        current
    }

    pub(super) fn charge(&self, traffic: Traffic, scope: Scope, amount: u64) {
        self.usage.lock().pending.charge(traffic, scope, amount);
    }

    /// Records traffic beyond the payer's allowances. `millis` is the time that the traffic would
    /// take at the minimum rate.
    pub(super) fn charge_backlog(&self, millis: u64) {
        let pending = &mut self.usage.lock().pending;
        pending.backlog_ms += millis;
        pending.hits.slowed_at = clock::unix_seconds();
        self.rate.add_backlog(Duration::from_millis(millis));
    }

    /// Records that one of the payer's own writes was refused for lack of storage.
    pub(super) fn record_refusal(&self) {
        self.usage.lock().pending.hits.refused_at = clock::unix_seconds();
    }

    /// Records `basis`, the size in bytes to which the allowances of the payer's paid plan are
    /// scaled. Does nothing unless `basis` is larger than the value that is already recorded.
    pub(super) fn record_paid_basis(&self, basis: u64) {
        if basis > self.current().paid_basis {
            self.usage.lock().pending.paid_basis = basis;
        }
    }

    pub(super) fn charge_cpu(&self, micros: u64) {
        self.usage.lock().pending.cpu += micros;
    }

    /// Returns the usage that is not yet in the database, or `None` if that usage is below
    /// `threshold`.
    pub(super) fn pending(&self, threshold: UsageThreshold) -> Option<RecentUsage> {
        let Counters { recorded, pending } = *self.usage.lock();
        let hits = pending.hits;
        let known = recorded.unwrap_or_default().hits;
        let totals = pending.traffic.map(|scopes| scopes.iter().sum::<u64>());
        let is_large = pending.cpu >= MIN_RECORDED_MICROS
            || pending.backlog_ms >= MIN_RECORDED_BACKLOG_MS
            || hits.slowed_at >= known.slowed_at + HIT_INTERVAL_SECONDS
            || hits.refused_at >= known.refused_at + HIT_INTERVAL_SECONDS
            || totals
                .into_iter()
                .zip(MIN_RECORDED_TRAFFIC)
                .any(|(amount, min)| amount >= min);
        let includes_small = threshold == UsageThreshold::Any;
        (is_large || (includes_small && pending != RecentUsage::default())).then_some(pending)
    }

    /// Records that the usage `added` was written to the database, so that it is not written again.
    /// `total` is the payer's usage in the database after that write.
    pub(super) fn mark_recorded(&self, added: &RecentUsage, total: RecentUsage) {
        let Counters { recorded, pending } = &mut *self.usage.lock();
        let amounts = pending.traffic.as_flattened_mut().iter_mut();
        for (amount, added) in amounts.zip(added.traffic.as_flattened()) {
            *amount = amount.saturating_sub(*added);
        }
        pending.backlog_ms = pending.backlog_ms.saturating_sub(added.backlog_ms);
        if pending.hits == added.hits {
            pending.hits = Default::default();
        }
        if pending.paid_basis == added.paid_basis {
            pending.paid_basis = 0;
        }
        self.rate
            .set_backlog(Duration::from_millis(total.backlog_ms + pending.backlog_ms));
        pending.cpu = pending.cpu.saturating_sub(added.cpu);
        *recorded = Some(total);
    }
}
