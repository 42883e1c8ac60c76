//! Suspends an operator's drain of this worker while the workers that replace it have a fault.
//!
//! The worker suspends the drain by clearing its own draining flag in the database, and resumes the
//! drain by setting the flag again. The rule that assigns shards stays the same, so workers of
//! every release agree on the assignment. A suspension moves shards only as
//! `holdfast admin drain --undo` would, and the ranks then decide which workers keep shards.

use store::{ClusterSnapshot, WorkerStatus};
use tokio::sync::watch;
use tokio::time::Duration;

use super::health::MAX_WAIT_PERIODS;
use super::hysteresis::{Fault, Hysteresis};

/// Decides when this worker suspends and resumes its drain.
pub(super) struct DrainSuspension {
    /// The state of the other workers, taken as one. The drain is suspended while they are out of
    /// service.
    others: Hysteresis,
    /// True from before the draining flag is cleared until a snapshot shows that the flag is set
    /// again, so that a failed request or a lost reply cannot cancel the drain.
    is_suspended: watch::Sender<bool>,
}

impl DrainSuspension {
    /// `period` is the duration of a lease.
    pub(super) fn new(period: Duration) -> DrainSuspension {
        DrainSuspension {
            others: Hysteresis::new(period, period * MAX_WAIT_PERIODS),
            is_suspended: watch::Sender::new(false),
        }
    }

    /// Returns a receiver of whether the drain is suspended.
    pub(super) fn subscribe(&self) -> watch::Receiver<bool> {
        self.is_suspended.subscribe()
    }

    /// Returns the value that this worker's draining flag should have. `own` is this worker's entry
    /// in `snapshot`. Do not call this method for a stopping worker, which must stay draining.
    pub(super) fn should_drain(&mut self, snapshot: &ClusterSnapshot, own: &WorkerStatus) -> bool {
        let was_suspended = *self.is_suspended.borrow();
        if !own.is_draining && !was_suspended {
            self.others.observe(Fault::Absent);
            return false;
        }
        let fault = fault_of_others(snapshot, own);
        self.others.observe(fault);
        if own.is_draining && fault == Fault::Absent {
            // An operator who repeats the drain after a repair need not wait.
            self.others.end_wait();
        }
        let is_needed = self.others.is_out_of_service();
        let is_suspended = is_needed || !own.is_draining;
        self.is_suspended.send_replace(is_suspended);
        if is_suspended && !was_suspended {
            tracing::warn!(
                "suspending this worker's drain, because the other workers have a fault"
            );
        } else if was_suspended && !is_suspended {
            tracing::info!("resuming this worker's drain, because another worker can serve");
        }
        !is_needed
    }
}

/// Compares the other workers with `own`, a worker that an operator has drained.
///
/// - [`Fault::Absent`]: a worker that is not drained takes shards, and serves at least as well as
///   `own`.
/// - [`Fault::Local`]: shards depend on a worker that serves worse than `own`, and only a drained
///   worker could serve them better.
/// - [`Fault::Shared`]: neither is the case, so the drain stays as it is.
fn fault_of_others(snapshot: &ClusterSnapshot, own: &WorkerStatus) -> Fault {
    let own_rank = snapshot.proven_rank(own.info.id, snapshot.worker_fault(own.info.id));
    let is_worse = |worker: &WorkerStatus| {
        let fault = snapshot.worker_fault(worker.info.id);
        fault.is_some_and(|(rank, _)| rank > own_rank)
    };
    let others = || {
        let workers = snapshot.workers.iter();
        workers.filter(|worker| worker.info.id != own.info.id)
    };
    // Leave out workers whose drain is suspended. Two of them would otherwise rely on each other,
    // and both would resume their drains.
    let undrained = || {
        others()
            .filter(|worker| !worker.is_draining && !snapshot.is_drain_suspended(worker.info.id))
    };
    if undrained().any(|worker| worker.is_active() && !is_worse(worker)) {
        return Fault::Absent;
    }
    // If all workers are drained, they keep their shards.
    let is_relied_on = |worker: &WorkerStatus| {
        !worker.is_draining || snapshot.shards_of(worker.info.id).next().is_some()
    };
    if undrained().all(is_worse) && others().any(|worker| is_relied_on(worker) && is_worse(worker))
    {
        Fault::Local
    } else {
        Fault::Shared
    }
}

#[cfg(test)]
mod tests {
    use store::{
        BucketHealth, Holder, Lease, LeaseStatus, ProcessReport, Rank, Shard, WorkerInfo,
        WorkerLoad,
    };

    use super::*;

    const PERIOD: Duration = Duration::from_secs(15);

    /// A simulated cluster with one front-end. Each worker sets its draining flag once a second.
    struct Cluster {
        snapshot: ClusterSnapshot,
        drains: Vec<DrainSuspension>,
    }

    impl Cluster {
        /// Starts a healthy worker for each of the draining flags. The workers' ids count from 0.
        async fn start(draining: &[bool]) -> Cluster {
            let mut snapshot = ClusterSnapshot::default();
            let mut drains = Vec::new();
            let mut ids = Vec::new();
            for (index, is_draining) in (0..).zip(draining) {
                let id = Holder([index; 16]);
                snapshot.workers.push(WorkerStatus {
                    info: WorkerInfo {
                        id,
                        name: String::new(),
                        address: None,
                        version: String::new(),
                    },
                    load: WorkerLoad::default(),
                    is_draining: *is_draining,
                    rank: Rank::Healthy,
                    is_unhealthy: false,
                    expires_in: PERIOD,
                });
                snapshot.processes.push((id, ProcessReport::default()));
                drains.push(DrainSuspension::new(PERIOD));
                ids.push(index);
            }
            let front = (Holder([255; 16]), ProcessReport::default());
            snapshot.processes.push(front);
            let mut cluster = Cluster { snapshot, drains };
            cluster.link(&ids);
            assert_eq!(cluster.run(60).await, draining);
            cluster
        }

        /// Sets the workers that the front-end reaches.
        fn link(&mut self, workers: &[u8]) {
            let ids = workers.iter().map(|index| Holder([*index; 16]).to_string());
            self.snapshot.processes.last_mut().unwrap().1.links = Some(ids.collect());
        }

        fn report(&mut self, worker: usize) -> &mut ProcessReport {
            &mut self.snapshot.processes[worker].1
        }

        /// Advances the simulation by `seconds`, and returns each worker's draining flag.
        async fn run(&mut self, seconds: u32) -> Vec<bool> {
            for _ in 0..seconds {
                tokio::time::advance(Duration::from_secs(1)).await;
                let seen = self.snapshot.clone();
                for (index, drain) in self.drains.iter_mut().enumerate() {
                    let should_drain = drain.should_drain(&seen, &seen.workers[index]);
                    self.snapshot.workers[index].is_draining = should_drain;
                    self.snapshot.processes[index].1.is_drain_suspended =
                        *drain.subscribe().borrow();
                }
            }
            let workers = self.snapshot.workers.iter();
            workers.map(|worker| worker.is_draining).collect()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_is_suspended_until_the_other_worker_is_reachable_and_takes_shards() {
        let mut cluster = Cluster::start(&[true, false]).await;
        cluster.link(&[0]);
        assert_eq!(cluster.run(14).await, [true, false]);
        assert_eq!(cluster.run(1).await, [false, false]);
        assert!(cluster.report(0).is_drain_suspended);

        cluster.snapshot.workers[1].is_unhealthy = true;
        cluster.link(&[0, 1]);
        assert_eq!(cluster.run(60).await, [false, false]);
        cluster.snapshot.workers[1].is_unhealthy = false;
        assert_eq!(cluster.run(14).await, [false, false]);
        assert_eq!(cluster.run(2).await, [true, false]);
        assert!(!cluster.report(0).is_drain_suspended);

        // The operator undoes the drain.
        cluster.snapshot.workers[0].is_draining = false;
        assert_eq!(cluster.run(60).await, [false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_continues_if_the_drained_worker_is_no_better_than_another() {
        let mut cluster = Cluster::start(&[true, false, false]).await;
        cluster.link(&[0, 1]);
        assert_eq!(cluster.run(60).await, [true, false, false]);
        cluster.link(&[]);
        assert_eq!(cluster.run(60).await, [true, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_fault_of_the_bucket_suspends_a_drain_only_if_the_drained_worker_passed_the_test() {
        let mut cluster = Cluster::start(&[true, false]).await;
        cluster.report(1).bucket = BucketHealth::Failing(String::new());
        assert_eq!(cluster.run(60).await, [true, false]);
        cluster.report(0).bucket = BucketHealth::Working;
        assert_eq!(cluster.run(15).await, [false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn two_drained_workers_do_not_rely_on_each_other() {
        let mut cluster = Cluster::start(&[true, true, false]).await;
        cluster.link(&[0, 1]);
        cluster.run(15).await;
        for _ in 0..60 {
            assert_eq!(cluster.run(1).await, [false; 3]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_drained_worker_replaces_another_drained_worker_only_if_that_one_owns_shards() {
        let mut cluster = Cluster::start(&[true, true]).await;
        cluster.link(&[0]);
        assert_eq!(cluster.run(60).await, [true, true]);
        let lease = Lease {
            shard: Shard(0),
            holder: Holder([1; 16]),
            term: 1,
        };
        cluster.snapshot.shards.push(Some(LeaseStatus {
            lease,
            expires_in: PERIOD,
        }));
        assert_eq!(cluster.run(15).await, [false, true]);
        cluster.snapshot.shards.clear();
        assert_eq!(cluster.run(60).await, [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_writes_of_the_flag_are_repeated_and_a_repeated_drain_applies_at_once() {
        let mut cluster = Cluster::start(&[true, false]).await;
        cluster.link(&[0]);
        assert_eq!(cluster.run(15).await, [false, false]);
        // The request that cleared the flag failed.
        cluster.snapshot.workers[0].is_draining = true;
        assert_eq!(cluster.run(1).await, [false, false]);

        cluster.link(&[0, 1]);
        assert_eq!(cluster.run(15).await, [true, false]);
        // The request that set the flag failed.
        cluster.snapshot.workers[0].is_draining = false;
        assert_eq!(cluster.run(2).await, [true, false]);

        cluster.link(&[0]);
        assert_eq!(cluster.run(15).await, [false, false]);
        cluster.link(&[0, 1]);
        // The operator repeats the drain.
        cluster.snapshot.workers[0].is_draining = true;
        assert_eq!(cluster.run(1).await, [true, false]);
    }
}
