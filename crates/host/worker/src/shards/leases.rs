//! The read-only view of the worker's leases, which open spaces, the batcher and background jobs
//! use.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use minca_record::content_id::ContentId;
use store::{Lease, Shard};
use tokio::sync::watch;
use tokio::time::Instant;

/// A snapshot of this worker's leases.
///
/// A lease is *valid* until it expires by this process's clock. After that it is *paused*: nothing
/// is read or written under it, but it resumes if it is renewed before another worker takes over.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leases {
    /// The lease of each shard that this worker holds, including the leader lease under
    /// [`Shard::LEADER`].
    pub(super) entries: BTreeMap<Shard, Entry>,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) lease: Lease,
    /// When the lease was acquired or last resumed.
    pub(super) valid_since: Instant,
    /// When the lease expires by this process's clock. It is measured from before the renewal
    /// request was sent, so it is never later than the expiry in the database.
    pub(super) valid_until: Instant,
    /// Tells the shard's open spaces when to close. Each open space holds one receiver.
    pub(super) phase: watch::Sender<Phase>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Serving,
    /// The shard's open spaces must finish their commits and then close.
    Draining,
    /// The shard's open spaces must close at once, without finishing their commits.
    Revoked,
}

impl Entry {
    pub(super) fn is_valid(&self) -> bool {
        Instant::now() < self.valid_until
    }

    pub(super) fn is_draining(&self) -> bool {
        *self.phase.borrow() != Phase::Serving
    }

    fn is_admitting(&self) -> bool {
        self.is_valid() && !self.is_draining()
    }
}

impl Leases {
    /// The shard's lease, if it is valid.
    pub(crate) fn valid_lease(&self, shard: Shard) -> Option<Lease> {
        let entry = self.entries.get(&shard)?;
        entry.is_valid().then_some(entry.lease)
    }

    /// When the shard's lease was acquired or last resumed.
    pub(crate) fn valid_since(&self, shard: Shard) -> Option<Instant> {
        Some(self.entries.get(&shard)?.valid_since)
    }

    /// Whether this worker holds `lease`, with the same term, and the lease is valid.
    pub(crate) fn is_valid(&self, lease: &Lease) -> bool {
        self.valid_lease(lease.shard) == Some(*lease)
    }

    /// Whether this worker still holds `lease`, with the same term. The lease may be paused.
    pub(crate) fn contains(&self, lease: &Lease) -> bool {
        let entry = self.entries.get(&lease.shard);
        entry.is_some_and(|entry| entry.lease == *lease)
    }

    /// The shards whose leases are valid.
    pub(crate) fn shards(&self) -> impl Iterator<Item = Shard> + '_ {
        let valid = self.shard_entries().filter(|entry| entry.is_valid());
        valid.map(|entry| entry.lease.shard)
    }

    /// Whether any shard's lease is paused.
    pub(crate) fn is_paused(&self) -> bool {
        !self.shard_entries().all(Entry::is_valid)
    }

    /// Whether every shard's lease in `earlier` has been valid ever since.
    pub(crate) fn is_uninterrupted_since(&self, earlier: &Leases) -> bool {
        earlier.shard_entries().all(|before| {
            let now = self.entries.get(&before.lease.shard);
            now.is_some_and(|now| now.is_valid() && now.valid_since == before.valid_since)
        })
    }

    fn shard_entries(&self) -> impl Iterator<Item = &Entry> {
        let entries = self.entries.values();
        entries.filter(|entry| entry.lease.shard != Shard::LEADER)
    }
}

type ShardFn = dyn Fn(&ContentId) -> Shard + Send + Sync;

/// A read-only handle to the current [`Leases`].
#[derive(Clone)]
pub(crate) struct LeaseWatch {
    leases: watch::Receiver<Leases>,
    shard_of: Arc<ShardFn>,
}

impl LeaseWatch {
    pub(super) fn new(leases: watch::Receiver<Leases>, shard_of: Arc<ShardFn>) -> LeaseWatch {
        LeaseWatch { leases, shard_of }
    }

    /// Returns the current leases under a read lock. Clone them to keep them across an `await`.
    pub(crate) fn current(&self) -> watch::Ref<'_, Leases> {
        self.leases.borrow()
    }

    /// The shard's lease, if it is valid.
    pub(crate) fn for_shard(&self, shard: Shard) -> Option<Lease> {
        self.current().valid_lease(shard)
    }

    /// The lease of the space's shard, if it is valid.
    pub(crate) fn for_space(&self, space: &ContentId) -> Option<Lease> {
        self.for_shard((self.shard_of)(space))
    }

    /// The shards whose leases are valid.
    pub(crate) fn shards(&self) -> Vec<Shard> {
        self.current().shards().collect()
    }

    /// Whether peers may join the space: its shard is owned, and neither paused nor draining.
    pub(crate) fn is_admitting(&self, space: &ContentId) -> bool {
        let leases = self.current();
        let entry = leases.entries.get(&(self.shard_of)(space));
        entry.is_some_and(Entry::is_admitting)
    }

    /// Returns the guard that a space must hold while it is open, or `None` if the space's shard is
    /// not admitting peers.
    pub(crate) fn guard(&self, space: &ContentId) -> Option<ShardGuard> {
        let leases = self.current();
        let entry = leases.entries.get(&(self.shard_of)(space))?;
        // Create the guard before checking whether the shard admits peers. A concurrent handover
        // then either waits for this guard, or makes the check fail.
        let guard = ShardGuard {
            lease: entry.lease,
            phase: entry.phase.subscribe(),
            leases: self.leases.clone(),
        };
        entry.is_admitting().then_some(guard)
    }

    /// Resolves once `lease` is valid, which is at once unless the lease is paused. Never resolves
    /// if this worker no longer holds the lease.
    pub(crate) fn until_valid(&self, lease: Lease) -> impl Future<Output = ()> + use<> {
        let mut leases = self.leases.clone();
        async move {
            let is_valid = |leases: &Leases| leases.is_valid(&lease);
            if leases.wait_for(is_valid).await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Runs `work`, or cancels it and returns `None` once `lease` is not valid.
    ///
    /// The lease's expiry is checked against the clock before every poll of `work`. A process that
    /// was frozen in the middle of a job may have lost the lease meanwhile. It must not send the
    /// job's next request to the bucket, because the bucket, unlike the database, cannot reject a
    /// former owner's writes.
    pub(crate) async fn while_valid<T>(
        &self,
        lease: Lease,
        mut work: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        let checked = poll_fn(|context| {
            if !self.current().is_valid(&lease) {
                return Poll::Ready(None);
            }
            std::pin::Pin::new(&mut work).poll(context).map(Some)
        });
        let mut changes = self.leases.clone();
        tokio::select! {
            output = checked => output,
            _ = changes.wait_for(|leases| !leases.is_valid(&lease)) => None,
        }
    }
}

/// Ties an open space to its shard's lease, and tells the space when to close. A handover waits, up
/// to a timeout, until all of the shard's guards are dropped.
pub(crate) struct ShardGuard {
    lease: Lease,
    phase: watch::Receiver<Phase>,
    leases: watch::Receiver<Leases>,
}

impl ShardGuard {
    pub(crate) fn lease(&self) -> Lease {
        self.lease
    }

    /// Whether peers may still join under this guard's lease.
    pub(crate) fn is_admitting(&self) -> bool {
        let leases = self.leases.borrow();
        let entry = leases.entries.get(&self.lease.shard);
        entry.is_some_and(|entry| entry.lease == self.lease && entry.is_admitting())
    }

    /// Waits until the space must close.
    pub(crate) async fn closing(&mut self) {
        let _ = self.phase.wait_for(|phase| *phase != Phase::Serving).await;
    }

    /// Waits until the space must close without finishing its commits.
    pub(crate) async fn revoked(&mut self) {
        let _ = self.phase.wait_for(|phase| *phase == Phase::Revoked).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use store::Holder;
    use tokio::time::{Duration, advance, sleep};

    use super::*;

    /// Simulates a process that was frozen and has just resumed: time has passed, but the heartbeat
    /// has not run yet.
    #[tokio::test(start_paused = true)]
    async fn expiry_by_the_clock_alone_stops_admissions_reads_and_jobs() {
        let shard = Shard(0);
        let holder = Holder([1; 16]);
        let ttl = Duration::from_secs(15);
        let lease = Lease {
            shard,
            holder,
            term: 1,
        };
        let entry = Entry {
            lease,
            valid_since: Instant::now(),
            valid_until: Instant::now() + ttl,
            phase: watch::Sender::new(Phase::Serving),
        };
        let entries = BTreeMap::from([(shard, entry)]);
        let (_table, leases) = watch::channel(Leases { entries });
        let leases = LeaseWatch::new(leases, Arc::new(move |_| shard));
        let space = ContentId::of(b"space");
        let mut job = leases.while_valid(lease, sleep(ttl / 2).boxed()).boxed();
        assert_eq!((&mut job).now_or_never(), None);
        let guard = leases.guard(&space).unwrap();
        assert!(guard.is_admitting() && leases.is_admitting(&space));
        assert!(leases.until_valid(lease).now_or_never().is_some());

        advance(ttl).await;
        assert_eq!(job.await, None);
        assert!(leases.guard(&space).is_none());
        assert!(!guard.is_admitting() && !leases.is_admitting(&space));
        assert!(leases.until_valid(lease).now_or_never().is_none());
    }
}
