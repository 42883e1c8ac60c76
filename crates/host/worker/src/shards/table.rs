//! The write side of [`Leases`], shared by the heartbeat and the balancer.

use std::collections::BTreeMap;
use std::sync::Arc;

use instrumentation::gauge_value;
use minca_record::content_id::ContentId;
use prometheus::{IntCounterVec, IntGauge};
use store::{LeaderLease, Lease, Shard};
use tokio::sync::watch;
use tokio::time::{Duration, Instant, timeout};

use super::leases::{Entry, LeaseWatch, Leases, Phase};
use crate::metrics::WorkerMetrics;

/// How long peers stay attached to a shard whose lease is paused, as a multiple of the lease
/// duration. With the default lease duration, peers stay attached through a database outage of one
/// minute.
const MAX_PAUSE_LEASES: u32 = 5;

/// The leases that this worker holds.
pub(crate) struct LeaseTable {
    ttl: Duration,
    leases: watch::Sender<Leases>,
    leader: watch::Sender<Option<LeaderLease>>,
    on_valid: Box<dyn Fn(Shard) + Send + Sync>,
    owned_shards: IntGauge,
    is_leader: IntGauge,
    changes: IntCounterVec,
}

impl LeaseTable {
    /// An empty table. `on_valid` is called whenever a lease is acquired or resumed.
    pub(crate) fn new(
        ttl: Duration,
        on_valid: impl Fn(Shard) + Send + Sync + 'static,
        metrics: &WorkerMetrics,
    ) -> LeaseTable {
        LeaseTable {
            ttl,
            leases: watch::Sender::default(),
            leader: watch::Sender::new(None),
            on_valid: Box::new(on_valid),
            owned_shards: metrics.owned_shards.clone(),
            is_leader: metrics.leader.clone(),
            changes: metrics.lease_changes.clone(),
        }
    }

    /// A read-only handle. `shard_of` maps a space to its shard.
    pub(crate) fn watch(
        &self,
        shard_of: impl Fn(&ContentId) -> Shard + Send + Sync + 'static,
    ) -> LeaseWatch {
        LeaseWatch::new(self.leases.subscribe(), Arc::new(shard_of))
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    /// The shards whose leases are valid.
    pub(super) fn shards(&self) -> Vec<Shard> {
        self.leases.borrow().shards().collect()
    }

    pub(super) fn leadership(&self) -> watch::Receiver<Option<LeaderLease>> {
        self.leader.subscribe()
    }

    /// All leases, including paused and draining ones.
    pub(super) fn all(&self) -> Vec<Lease> {
        let leases = self.leases.borrow();
        leases.entries.values().map(|entry| entry.lease).collect()
    }

    pub(super) fn get(&self, shard: Shard) -> Option<Entry> {
        self.leases.borrow().entries.get(&shard).cloned()
    }

    /// Records a lease that was acquired by a request sent at `sent`.
    pub(super) fn insert(&self, lease: Lease, sent: Instant) {
        let entry = Entry {
            lease,
            valid_since: Instant::now(),
            valid_until: sent + self.ttl,
            phase: watch::Sender::new(Phase::Serving),
        };
        self.update(|entries| entries.insert(lease.shard, entry).is_none());
        self.count(&lease, "acquired");
        (self.on_valid)(lease.shard);
    }

    /// Extends the leases in `renewed`, which the database renewed in response to a request sent at
    /// `sent`. Ignores leases that have since been removed from the table.
    pub(super) fn renew(&self, renewed: &[Lease], sent: Instant) {
        let mut resumed = Vec::new();
        self.update(|entries| {
            for entry in entries
                .values_mut()
                .filter(|entry| renewed.contains(&entry.lease))
            {
                if !entry.is_valid() {
                    entry.valid_since = Instant::now();
                    resumed.push(entry.lease.shard);
                }
                entry.valid_until = sent + self.ttl;
            }
            !resumed.is_empty()
        });
        for shard in resumed {
            (self.on_valid)(shard);
        }
    }

    /// Pauses the leases that expire within `margin`. Also closes the spaces of any shard whose
    /// lease has been paused for longer than [`MAX_PAUSE_LEASES`] lease durations.
    pub(super) fn pause_expiring(&self, margin: Duration) {
        let now = Instant::now();
        let mut paused = 0;
        let max_pause = self.ttl * MAX_PAUSE_LEASES;
        self.update(|entries| {
            for entry in entries.values_mut() {
                if entry.is_valid() && entry.valid_until < now + margin {
                    entry.valid_until = now;
                    paused += 1;
                } else if entry.valid_until + max_pause < now && !entry.is_draining() {
                    entry.phase.send_replace(Phase::Revoked);
                    entry.phase = watch::Sender::new(Phase::Serving);
                }
            }
            !entries.values().all(Entry::is_valid)
        });
        if paused > 0 {
            tracing::warn!(
                leases = paused,
                "leases could not be renewed in time; writes are paused until they are renewed"
            );
        }
    }

    /// Immediately stops admitting peers to the shard's spaces. The returned future waits until
    /// those spaces have finished their commits and closed. After `limit`, it tells the remaining
    /// spaces to close at once, and resolves.
    pub(super) fn drain(&self, shard: Shard, limit: Duration) -> impl Future<Output = ()> + use<> {
        let phase = self.get(shard).map(|entry| entry.phase);
        if let Some(phase) = &phase {
            phase.send_replace(Phase::Draining);
        }
        async move {
            if let Some(phase) = phase
                && timeout(limit, phase.closed()).await.is_err()
            {
                tracing::warn!(
                    shard = shard.0,
                    spaces = phase.receiver_count(),
                    "closing spaces with unfinished commits; peers will resend them"
                );
                phase.send_replace(Phase::Revoked);
            }
        }
    }

    /// Removes a lease from the table, closes the shard's spaces, and counts `event` in the lease
    /// metric. Returns false if the lease was already removed.
    pub(super) fn remove(&self, lease: &Lease, event: &str) -> bool {
        let Some(entry) = self.get(lease.shard).filter(|entry| entry.lease == *lease) else {
            return false;
        };
        self.update(|entries| entries.remove(&lease.shard).is_some());
        entry.phase.send_replace(Phase::Revoked);
        self.count(lease, event);
        true
    }

    /// Applies `change` to the table, and updates the gauges and the leader lease. `change` returns
    /// whether to wake the tasks that watch the table.
    fn update(&self, change: impl FnOnce(&mut BTreeMap<Shard, Entry>) -> bool) {
        self.leases
            .send_if_modified(|leases| change(&mut leases.entries));
        let leases = self.leases.borrow();
        self.owned_shards.set(gauge_value(leases.shards().count()));
        let leader = leases.valid_lease(Shard::LEADER).and_then(LeaderLease::new);
        self.is_leader.set(leader.is_some().into());
        self.leader
            .send_if_modified(|current| std::mem::replace(current, leader) != leader);
    }

    fn count(&self, lease: &Lease, event: &str) {
        if lease.shard != Shard::LEADER {
            self.changes.with_label_values(&[event]).inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use store::Holder;
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn acquiring_and_resuming_a_lease_are_reported_but_a_timely_renewal_is_not() {
        let ttl = Duration::from_secs(15);
        let reported = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&reported);
        let on_valid = move |shard| log.lock().push(shard);
        let table = LeaseTable::new(ttl, on_valid, &WorkerMetrics::for_test());
        let lease = Lease {
            shard: Shard(3),
            holder: Holder([1; 16]),
            term: 1,
        };
        table.insert(lease, Instant::now());
        table.renew(&[lease], Instant::now());
        assert_eq!(*reported.lock(), [lease.shard]);

        advance(ttl).await;
        assert_eq!(table.shards(), []);
        table.renew(&[lease], Instant::now());
        assert_eq!(table.shards(), [lease.shard]);
        assert_eq!(*reported.lock(), [lease.shard; 2]);
    }
}
