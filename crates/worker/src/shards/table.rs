//! The write side of [`Leases`], shared by the heartbeat and the balancer.

use std::collections::BTreeMap;
use std::sync::Arc;

use store::{LeaderLease, Lease, Shard};
use tokio::sync::watch;
use tokio::time::{Duration, Instant, timeout};

use super::leases::{Entry, Leases, Phase};
use crate::shared::Shared;

/// Peers of a paused shard stay connected for this many lease durations: by default, they outlast a
/// database outage of one minute.
const MAX_PAUSE_LEASES: u32 = 5;

pub(super) struct LeaseTable {
    shared: Arc<Shared>,
    leases: watch::Sender<Leases>,
    leader: watch::Sender<Option<LeaderLease>>,
}

impl LeaseTable {
    pub(super) fn new(shared: Arc<Shared>, leases: watch::Sender<Leases>) -> LeaseTable {
        LeaseTable {
            shared,
            leases,
            leader: watch::Sender::new(None),
        }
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
            valid_until: sent + self.shared.config.lease,
            phase: watch::Sender::new(Phase::Serving),
        };
        self.update(|entries| entries.insert(lease.shard, entry).is_none());
        self.count(&lease, "acquired");
        self.start_jobs(lease.shard);
    }

    /// Records a renewal by a request sent at `sent`. Ignores leases that have since been removed.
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
                entry.valid_until = sent + self.shared.config.lease;
            }
            !resumed.is_empty()
        });
        for shard in resumed {
            self.start_jobs(shard);
        }
    }

    /// Pauses the leases that expire within `margin`, and closes the spaces of long-paused ones.
    pub(super) fn pause_expiring(&self, margin: Duration) {
        let (now, mut paused) = (Instant::now(), 0);
        let max_pause = self.shared.config.lease * MAX_PAUSE_LEASES;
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

    /// Stops admissions to a shard now. The future waits until its spaces have finished their
    /// commits and closed, or for at most `limit`.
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

    /// Stops using a lease and counts it as `event`. False if it was already removed.
    pub(super) fn remove(&self, lease: &Lease, event: &str) -> bool {
        let Some(entry) = self.get(lease.shard).filter(|entry| entry.lease == *lease) else {
            return false;
        };
        self.update(|entries| entries.remove(&lease.shard).is_some());
        entry.phase.send_replace(Phase::Revoked);
        self.count(lease, event);
        true
    }

    /// `change` returns whether to wake the readers.
    fn update(&self, change: impl FnOnce(&mut BTreeMap<Shard, Entry>) -> bool) {
        self.leases
            .send_if_modified(|leases| change(&mut leases.entries));
        let leases = self.leases.borrow();
        let count = leases.shards().count().try_into().unwrap_or(i64::MAX);
        self.shared.metrics.owned_shards.set(count);
        let leader = leases.lease_of(Shard::LEADER).and_then(LeaderLease::new);
        self.shared.metrics.leader.set(leader.is_some().into());
        self.leader
            .send_if_modified(|current| std::mem::replace(current, leader) != leader);
    }

    /// Jobs drop the work of a lease that is not valid, and rely on this to find it again.
    fn start_jobs(&self, shard: Shard) {
        match shard == Shard::LEADER {
            true => self.shared.queues.expire_uploads.trigger(()),
            false => self.shared.queues.scan(shard),
        }
    }

    fn count(&self, lease: &Lease, event: &str) {
        if lease.shard != Shard::LEADER {
            self.shared
                .metrics
                .lease_changes
                .with_label_values(&[event])
                .inc();
        }
    }
}
