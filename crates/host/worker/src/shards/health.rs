//! Decides this worker's rank.
//!
//! Each worker decides only its own rank and publishes it in the database. All workers therefore
//! compute the assignment of shards from the same data. A fault worsens a worker's rank only while
//! another worker is known not to have that fault, so a fault that all workers share moves no
//! shards.

use prometheus::IntGauge;
use store::{ClusterSnapshot, Rank, WorkerStatus};
use tokio::sync::watch;
use tokio::time::Duration;

use super::hysteresis::{Fault, Hysteresis};

/// A worker whose fault keeps recurring waits longer each time before it takes shards again. This
/// is the longest such wait after the fault ends, as a multiple of the lease duration.
pub(super) const MAX_WAIT_PERIODS: u32 = 32;

pub(super) struct Health {
    /// One entry for each kind of fault: the rank that the fault gives the worker, and the state
    /// that decides whether the fault is in effect. The entries are ordered from the better rank to
    /// the worse.
    faults: [(Rank, Hysteresis); 2],
    /// Whether the worker has not yet been healthy since it started. While this is true, a fault
    /// changes the worker's rank at once, without the usual delay.
    is_new: bool,
    cause: watch::Sender<Option<String>>,
    gauge: IntGauge,
}

impl Health {
    /// `period` is the duration of a lease. `gauge` is 1 while the worker takes no shards.
    pub(super) fn new(period: Duration, gauge: IntGauge) -> Health {
        let hysteresis = || Hysteresis::new(period, period * MAX_WAIT_PERIODS);
        Health {
            faults: [Rank::NoBucket, Rank::NoSync].map(|rank| (rank, hysteresis())),
            is_new: true,
            cause: watch::Sender::new(None),
            gauge,
        }
    }

    /// Returns a receiver of the reason why the worker takes no shards. The value is `None` while
    /// it takes shards.
    pub(super) fn cause(&self) -> watch::Receiver<Option<String>> {
        self.cause.subscribe()
    }

    /// Records that other workers took over this worker's leases. The takeover shows that the other
    /// workers are working while this one was not, so this worker is marked as unable to serve
    /// without the usual delay.
    pub(super) fn record_takeover(&mut self) {
        self.faults[1].1.leave();
    }

    /// Records that this worker could not use the database. The other workers may have the same
    /// fault, so this only restarts the wait of a worker that is already out of service.
    pub(super) fn record_database_failure(&mut self) {
        self.faults[1].1.observe(Fault::Shared);
    }

    /// Updates the fault states from `snapshot`, and returns the rank that this worker should
    /// publish. `own` is this worker's entry in the snapshot.
    pub(super) fn decide(&mut self, snapshot: &ClusterSnapshot, own: &WorkerStatus) -> Rank {
        let fault = snapshot.worker_fault(own.info.id);
        let current = fault.as_ref().map_or(Rank::Healthy, |(rank, _)| *rank);
        let others = || {
            let others = snapshot.workers.iter();
            others.filter(|worker| worker.info.id != own.info.id && !worker.is_draining)
        };
        let is_outranked = |rank| others().any(|worker| worker.rank < rank);
        let faults: Vec<_> = others()
            .map(|worker| (worker.info.id, snapshot.worker_fault(worker.info.id)))
            .collect();

        // Only front-ends report whether a worker's link works. While no front-end is running, a
        // worker that was taken out of service as unable to sync cannot be seen to recover, so it
        // stays out of service.
        let is_unobserved = !snapshot.processes.is_empty() && snapshot.fronts().next().is_none();
        for (rank, state) in &mut self.faults {
            let is_pending = is_unobserved && *rank == Rank::NoSync && state.is_out_of_service();
            let has_fault = current == *rank;
            let is_shared = faults
                .iter()
                .all(|(id, fault)| snapshot.proven_rank(*id, fault.clone()) >= *rank);
            state.observe(if !has_fault && !is_pending {
                Fault::Absent
            } else if is_shared {
                Fault::Shared
            } else {
                Fault::Local
            });

            // A worker that has just started without the bucket normally leaves service at once.
            // Make an exception if every other worker has a fault too. The bucket is then probably
            // down for all of them, so the new worker serves no worse than they do.
            let is_outage =
                *rank == Rank::NoBucket && faults.iter().all(|(_, fault)| fault.is_some());
            if has_fault && self.is_new && !is_outage {
                state.leave();
            } else if (self.is_new && current <= *rank) || (current < *rank && !is_outranked(*rank))
            {
                state.end_wait();
            }
        }

        let worst = self
            .faults
            .iter()
            .rfind(|(_, state)| state.is_out_of_service());
        let rank = worst.map_or(Rank::Healthy, |(rank, _)| *rank);
        let cause = is_outranked(rank).then(|| match fault {
            Some((_, cause)) => cause,
            None => "it is recovering from a fault".to_owned(),
        });

        match (self.cause.send_replace(cause.clone()), &cause) {
            _ if self.is_new => {}
            (None, Some(cause)) => tracing::warn!(
                cause,
                "handing all shards to other workers until a fault ends"
            ),
            (Some(_), None) => tracing::info!("taking shards again"),
            _ => {}
        }
        self.gauge.set(cause.is_some().into());
        self.is_new &= rank != Rank::Healthy;
        rank
    }
}

#[cfg(test)]
mod tests {
    use store::{BucketHealth, Holder, ProcessReport, WorkerInfo};

    use super::Rank::{Healthy, NoBucket, NoSync};
    use super::*;

    const PERIOD: Duration = Duration::from_secs(15);

    /// A simulated cluster of front-ends and workers. Each worker decides its rank once a second.
    struct Cluster {
        snapshot: ClusterSnapshot,
        workers: Vec<Health>,
    }

    impl Cluster {
        /// Starts a cluster in which every front-end has a working link to every worker. The
        /// workers have the ids `0..workers`, and the front-ends have the ids that follow.
        async fn start(workers: u8, fronts: u8) -> Cluster {
            let mut cluster = Cluster {
                snapshot: ClusterSnapshot::default(),
                workers: Vec::new(),
            };
            for index in 0..workers + fronts {
                cluster
                    .snapshot
                    .processes
                    .push((Holder([index; 16]), ProcessReport::default()));
            }
            for index in 0..workers {
                let gauge = IntGauge::new("unhealthy", "unhealthy").unwrap();
                cluster.workers.push(Health::new(PERIOD, gauge));
                cluster.snapshot.workers.push(WorkerStatus {
                    info: WorkerInfo {
                        id: Holder([index; 16]),
                        name: String::new(),
                        address: None,
                        version: String::new(),
                    },
                    load: Default::default(),
                    is_draining: false,
                    rank: NoSync,
                    is_unhealthy: false,
                    expires_in: PERIOD,
                });
            }
            for front in workers..workers + fronts {
                cluster.link(front.into(), &(0..workers).collect::<Vec<_>>());
            }
            assert!(cluster.run(1).await.iter().all(|rank| *rank == Healthy));
            cluster
        }

        fn report(&mut self, process: usize) -> &mut ProcessReport {
            &mut self.snapshot.processes[process].1
        }

        fn link(&mut self, front: usize, workers: &[u8]) {
            let ids = workers.iter().map(|index| Holder([*index; 16]).to_string());
            self.report(front).links = Some(ids.collect());
        }

        /// Advances the simulation by `seconds`, and returns each worker's rank.
        async fn run(&mut self, seconds: u32) -> Vec<Rank> {
            for _ in 0..seconds {
                tokio::time::advance(Duration::from_secs(1)).await;
                for (index, health) in self.workers.iter_mut().enumerate() {
                    let rank = health.decide(&self.snapshot, &self.snapshot.workers[index]);
                    self.snapshot.workers[index].rank = rank;
                }
            }
            self.snapshot
                .workers
                .iter()
                .map(|worker| worker.rank)
                .collect()
        }
    }

    fn failing() -> BucketHealth {
        BucketHealth::Failing(String::new())
    }

    #[tokio::test(start_paused = true)]
    async fn a_fault_of_the_bucket_counts_only_while_another_worker_has_tested_it() {
        let mut cluster = Cluster::start(2, 1).await;
        cluster.report(0).bucket = failing();
        assert_eq!(cluster.run(60).await, [Healthy; 2]);
        cluster.report(1).bucket = failing();
        assert_eq!(cluster.run(60).await, [Healthy; 2]);
        cluster.report(1).bucket = BucketHealth::Working;
        assert_eq!(cluster.run(14).await, [Healthy; 2]);
        assert_eq!(cluster.run(1).await, [NoBucket, Healthy]);
        cluster.report(0).bucket = BucketHealth::Working;
        assert_eq!(cluster.run(14).await, [NoBucket, Healthy]);
        assert_eq!(cluster.run(1).await, [Healthy; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_worker_yields_to_one_that_only_lacks_the_bucket() {
        let mut cluster = Cluster::start(2, 1).await;
        cluster.report(0).bucket = failing();
        cluster.report(1).bucket = BucketHealth::Working;
        assert_eq!(cluster.run(15).await, [NoBucket, Healthy]);
        cluster.link(2, &[0]);
        assert_eq!(cluster.run(15).await, [NoBucket, NoSync]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_database_failure_restarts_a_wait_and_takes_no_worker_out_of_service() {
        let mut cluster = Cluster::start(2, 1).await;
        cluster.workers[0].record_takeover();
        assert_eq!(cluster.run(5).await, [NoSync, Healthy]);

        for _ in 0..20 {
            tokio::time::advance(Duration::from_secs(1)).await;
            let workers = cluster.workers.iter_mut();
            workers.for_each(Health::record_database_failure);
        }

        assert_eq!(cluster.run(14).await, [NoSync, Healthy]);
        assert_eq!(cluster.run(1).await, [Healthy; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_worker_returns_at_once_when_no_other_is_better() {
        let mut cluster = Cluster::start(2, 1).await;
        cluster.link(2, &[1]);
        assert_eq!(cluster.run(15).await, [NoSync, Healthy]);
        cluster.link(2, &[0, 1]);
        assert_eq!(cluster.run(2).await, [NoSync, Healthy]);
        cluster.snapshot.workers[1].is_draining = true;
        assert_eq!(cluster.run(1).await, [Healthy; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_worker_keeps_its_rank_whatever_happens_to_the_others() {
        let mut cluster = Cluster::start(2, 1).await;
        cluster.link(2, &[1]);
        assert_eq!(cluster.run(15).await, [NoSync, Healthy]);
        cluster.report(1).fault = Some(String::new());
        assert_eq!(cluster.run(60).await, [NoSync, Healthy]);
        cluster.link(2, &[]);
        assert_eq!(cluster.run(60).await, [NoSync, Healthy]);
        cluster.report(1).fault = None;
        cluster.report(2).links = None;
        assert_eq!(cluster.run(60).await, [NoSync, Healthy]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_worker_without_the_bucket_joins_only_if_the_others_lack_it_too() {
        let mut cluster = Cluster::start(2, 1).await;
        cluster.workers[0].is_new = true;
        cluster.report(0).bucket = failing();
        assert_eq!(cluster.run(1).await, [NoBucket, Healthy]);
        cluster.report(1).bucket = failing();
        assert_eq!(cluster.run(1).await, [Healthy; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_broken_link_is_blamed_on_a_worker_only_if_no_front_end_can_be_blamed() {
        let cases: [(&[&[u8]], _); 6] = [
            (&[&[0, 1, 2], &[0]], [Healthy; 3]),
            (&[&[0, 1, 2], &[0, 1], &[0, 2]], [Healthy; 3]),
            (&[&[], &[]], [Healthy; 3]),
            (&[&[0, 1, 2], &[1, 2], &[1, 2]], [NoSync, Healthy, Healthy]),
            (&[&[0, 1], &[2]], [Healthy, Healthy, NoSync]),
            (&[&[0], &[1], &[2]], [NoSync, NoSync, Healthy]),
        ];
        for (links, expected) in cases {
            let mut cluster = Cluster::start(3, links.len() as u8).await;
            for (front, workers) in links.iter().enumerate() {
                cluster.link(3 + front, workers);
            }
            assert_eq!(cluster.run(20).await, expected, "{links:?}");
            assert_eq!(cluster.run(200).await, expected, "{links:?}");
        }
    }
}
