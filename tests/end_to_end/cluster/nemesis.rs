//! Injects faults in rounds. The seed determines their kinds, targets, order and spacing.
//!
//! A [`Campaign`] selects the kinds. They are dealt from shuffled decks, so each occurs within a
//! fixed number of rounds. Service must return after each part of a round.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::TryStreamExt;
use object_store::ObjectStoreExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use testkit::cluster::{Cluster, NodeId, Route};

use super::audit::Audit;
use super::database_faults::{DATABASE_FAULTS, DatabaseFault};
use super::load::Load;
use super::{log, until};

/// The kinds of fault that one test injects. Both campaigns also change the number of workers, and
/// delete objects from the bucket.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Campaign {
    /// A round begins with five faults: one cuts a worker off until its leases are taken over,
    /// three others overlap with it, and one changes the number of workers. Then the database has a
    /// fault.
    Outages,
    /// In each round, one worker has a partition until the others serve its spaces.
    Partitions,
}

impl Campaign {
    pub fn min_faults_per_round(self) -> u64 {
        match self {
            Campaign::Outages => 6,
            Campaign::Partitions => 1,
        }
    }

    /// Enough for every kind of fault.
    pub fn min_faults(self) -> u64 {
        let rounds = match self {
            Campaign::Outages => DATABASE_FAULTS.len(),
            Campaign::Partitions => LASTING_FAULTS.len(),
        };
        rounds as u64 * self.min_faults_per_round()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    KillWorker,
    PauseWorker,
    KillFront,
    Blackhole(Route),
    Reset(Route),
    OneWay(Route),
    CrashPostgres,
    ScaleTo(usize),
    Database(DatabaseFault),
    /// A partition that lasts until the worker is unhealthy and the others serve its spaces.
    Lasting(&'static Fault),
    /// The same, but the partition keeps ending and returning.
    Intermittent(Route),
    /// A lasting partition of one worker, while no worker has the bucket.
    DuringBucketOutage(Route),
    /// A lasting partition of one worker's bucket, during which the database fails over.
    DuringFailover,
    DeleteObjects,
}

const LEASE_FAULTS: [Fault; 5] = [
    Fault::KillWorker,
    Fault::PauseWorker,
    Fault::Blackhole(Route::Postgres),
    Fault::Reset(Route::Postgres),
    Fault::OneWay(Route::Postgres),
];

const OTHER_FAULTS: [Fault; 6] = [
    Fault::KillFront,
    Fault::CrashPostgres,
    Fault::Blackhole(Route::Link),
    Fault::Reset(Route::Link),
    Fault::Blackhole(Route::Bucket),
    Fault::Reset(Route::Bucket),
];

const LASTING_FAULTS: [Fault; 9] = [
    Fault::Intermittent(Route::Link),
    Fault::Intermittent(Route::Postgres),
    Fault::DuringBucketOutage(Route::Link),
    Fault::DuringBucketOutage(Route::Postgres),
    Fault::DuringFailover,
    Fault::Lasting(&Fault::Blackhole(Route::Link)),
    Fault::Lasting(&Fault::OneWay(Route::Link)),
    Fault::Lasting(&Fault::Reset(Route::Bucket)),
    Fault::Lasting(&Fault::OneWay(Route::Bucket)),
];

/// The kinds of object that [`Fault::DeleteObjects`] deletes a few of, by a part of their keys.
const DELETED_KINDS: [&str; 5] = [
    ".seg",
    "files/",
    "host/carried/",
    "host/writers/",
    "host/revisions/",
];

/// The number of workers after each round of outages. It starts at 3.
const WORKER_COUNTS: [usize; 4] = [1, 4, 2, 3];

/// The number of workers during each round of partitions. A single worker would have nobody to hand
/// over to.
const PARTITION_WORKER_COUNTS: [usize; LASTING_FAULTS.len()] = [4, 4, 4, 4, 3, 3, 3, 2, 2];

pub struct Nemesis {
    campaign: Campaign,
    rng: StdRng,
    fronts: [NodeId; 2],
    workers: [NodeId; 4],
    lease_deck: Vec<Fault>,
    other_deck: Vec<Fault>,
    database_deck: Vec<Fault>,
    lasting_deck: Vec<Fault>,
    rounds: usize,
    injected: BTreeMap<String, u64>,
}

impl Nemesis {
    pub fn new(
        campaign: Campaign,
        seed: u64,
        fronts: [NodeId; 2],
        workers: [NodeId; 4],
    ) -> Nemesis {
        Nemesis {
            campaign,
            rng: StdRng::seed_from_u64(seed),
            fronts,
            workers,
            lease_deck: Vec::new(),
            other_deck: Vec::new(),
            database_deck: Vec::new(),
            lasting_deck: Vec::new(),
            rounds: 0,
            injected: BTreeMap::new(),
        }
    }

    /// Injects one round of faults and heals them.
    pub async fn run_round(&mut self, cluster: &mut Cluster, audit: &Audit, load: &mut Load) {
        match self.campaign {
            Campaign::Outages => Box::pin(self.run_outages(cluster, audit, load)).await,
            Campaign::Partitions => Box::pin(self.run_partition(cluster, audit, load)).await,
        }
    }

    async fn run_outages(&mut self, cluster: &mut Cluster, audit: &Audit, load: &mut Load) {
        Box::pin(self.disturb_processes(cluster, audit)).await;
        self.until_recovered(cluster, load).await;

        let kinds = DATABASE_FAULTS.map(Fault::Database);
        if let fault @ Fault::Database(kind) = deal(&mut self.database_deck, &kinds, &mut self.rng)
        {
            self.record(fault, "");
            Box::pin(kind.run(cluster, load)).await;
        }
        self.until_recovered(cluster, load).await;

        if self.rounds % WORKER_COUNTS.len() == 1 {
            self.delete_objects(cluster).await;
            self.until_recovered(cluster, load).await;
        }
    }

    async fn run_partition(&mut self, cluster: &mut Cluster, audit: &Audit, load: &mut Load) {
        let step = self.rounds % PARTITION_WORKER_COUNTS.len();
        let worker_count = PARTITION_WORKER_COUNTS[step];
        self.rounds += 1;

        let (mut running, mut spare): (Vec<NodeId>, Vec<NodeId>) = self
            .workers
            .into_iter()
            .partition(|&id| cluster[id].is_running());
        if worker_count != running.len() {
            self.record(Fault::ScaleTo(worker_count), "");
            spare.truncate(worker_count.saturating_sub(running.len()));
            cluster.start_all(&spare).await;
            running.extend(spare);
            cluster.stop_all(&running.split_off(worker_count)).await;
            self.until_recovered(cluster, load).await;
        }

        // The workers take turns, because one that fails again soon waits longer before it takes
        // shards.
        running.rotate_left(step % worker_count);
        let fault = deal(&mut self.lasting_deck, &LASTING_FAULTS, &mut self.rng);
        self.record(fault, &cluster[running[0]].process_name());
        Box::pin(isolate(cluster, fault, &running, audit, load)).await;
        self.until_recovered(cluster, load).await;

        if step == 1 {
            self.delete_objects(cluster).await;
            self.until_recovered(cluster, load).await;
        }
    }

    /// Waits until service has returned, with no action but the end of the faults.
    async fn until_recovered(&self, cluster: &Cluster, load: &mut Load) {
        for id in self.fronts.into_iter().chain(self.workers) {
            let node = &cluster[id];
            until(&node.process_name(), async || {
                !node.is_running() || node.is_ready().await
            })
            .await;
        }
        cluster.until_balanced().await;
        load.until_served().await;
    }

    /// Deletes objects as a lifecycle rule would. The missing owner record is what starts a scrub
    /// early.
    async fn delete_objects(&mut self, cluster: &Cluster) {
        self.record(Fault::DeleteObjects, "");
        let bucket = cluster.bucket();
        let objects: Vec<_> = bucket.list(None).try_collect().await.unwrap();
        for kind in DELETED_KINDS {
            let keys = objects.iter().map(|object| &object.location);
            let keys: Vec<_> = keys.filter(|key| key.as_ref().contains(kind)).collect();
            for key in keys.sample(&mut self.rng, 3) {
                bucket.delete(key).await.unwrap();
            }
        }
        bucket.delete(&backup::OWNER_KEY.into()).await.unwrap();
    }

    async fn disturb_processes(&mut self, cluster: &mut Cluster, audit: &Audit) {
        self.workers.shuffle(&mut self.rng);
        let (mut running, stopped): (Vec<NodeId>, Vec<NodeId>) = self
            .workers
            .into_iter()
            .partition(|&id| cluster[id].is_running());
        let victim = cluster[running[0]].process_name();
        assert!(audit.leases_of(&victim).await > 0);
        let faults = self.plan(&running);
        let worker_count = WORKER_COUNTS[self.rounds % WORKER_COUNTS.len()];
        self.rounds += 1;

        for &(fault, node) in &faults {
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..500))).await;
            self.record(fault, &cluster[node].process_name());
            inject(cluster, fault, node).await;
        }
        if worker_count > running.len() {
            self.record(Fault::ScaleTo(worker_count), "");
            cluster
                .start_all(&stopped[..worker_count - running.len()])
                .await;
        }
        until("other workers take over", async || {
            audit.leases_of(&victim).await == 0
        })
        .await;

        log("healing");
        let mut killed = Vec::new();
        for (fault, node) in faults {
            match fault {
                Fault::KillWorker | Fault::KillFront => killed.push(node),
                _ => heal(cluster, fault, node),
            }
        }
        cluster.start_all(&killed).await;
        if worker_count < running.len() {
            self.record(Fault::ScaleTo(worker_count), "");
            running.shuffle(&mut self.rng);
            cluster.stop_all(&running[worker_count..]).await;
        }
        cluster.until_balanced().await;
    }

    /// The first worker gets the lease fault. Other partitions hit the survivors, if there are any.
    fn plan(&mut self, workers: &[NodeId]) -> Vec<(Fault, NodeId)> {
        let rng = &mut self.rng;
        let mut faults = vec![(deal(&mut self.lease_deck, &LEASE_FAULTS, rng), workers[0])];
        for _ in 0..3 {
            let fault = deal(&mut self.other_deck, &OTHER_FAULTS, rng);
            let targets = match fault {
                Fault::KillFront => &self.fronts[..],
                _ => &workers[1..],
            };
            faults.push((fault, *targets.choose(rng).unwrap_or(&workers[0])));
        }
        faults.shuffle(rng);
        faults
    }

    fn record(&mut self, fault: Fault, target: &str) {
        let target = if fault == Fault::CrashPostgres {
            ""
        } else {
            target
        };
        log(format_args!("round {}: {fault:?} {target}", self.rounds));
        *self.injected.entry(format!("{fault:?}")).or_default() += 1;
    }

    /// Asserts that at least `count` faults were injected, including every kind of the campaign.
    pub fn assert_coverage(&self, count: u64) {
        let total: u64 = self.injected.values().sum();
        log(format_args!("{total} faults: {:?}", self.injected));
        assert!(total >= count);
        let kinds = match self.campaign {
            Campaign::Outages => {
                LEASE_FAULTS.len()
                    + OTHER_FAULTS.len()
                    + WORKER_COUNTS.len()
                    + DATABASE_FAULTS.len()
            }
            Campaign::Partitions => {
                LASTING_FAULTS.len() + BTreeSet::from(PARTITION_WORKER_COUNTS).len()
            }
        };
        // The other kind is `DeleteObjects`.
        assert_eq!(self.injected.len(), kinds + 1);
    }
}

/// Keeps up `fault` until the first of `workers` has no shards and the others serve its spaces.
async fn isolate(
    cluster: &mut Cluster,
    fault: Fault,
    workers: &[NodeId],
    audit: &Audit,
    load: &mut Load,
) {
    let victim = workers[0];
    let name = cluster[workers[0]].process_name();
    let partition = match fault {
        Fault::Lasting(partition) => *partition,
        Fault::Intermittent(route) => Fault::Reset(route),
        Fault::DuringBucketOutage(route) => {
            workers
                .iter()
                .for_each(|id| cluster[*id].proxy(Route::Bucket).reset());
            Fault::Blackhole(route)
        }
        _ => Fault::Reset(Route::Bucket),
    };

    inject(cluster, partition, victim).await;
    if fault == Fault::DuringFailover {
        Box::pin(DatabaseFault::Failover.run(cluster, load)).await;
    }

    let flap = async {
        while let Fault::Intermittent(route) = fault {
            tokio::time::sleep(Duration::from_secs(4)).await;
            cluster[victim].proxy(route).heal();
            tokio::time::sleep(Duration::from_secs(2)).await;
            cluster[victim].proxy(route).reset();
        }
        std::future::pending().await
    };
    let served = async {
        until("a worker becomes unhealthy", async || {
            audit.leases_of(&name).await == 0
        })
        .await;
        load.until_served().await;
    };
    tokio::select! {
        () = flap => {}
        () = served => {}
    }

    heal(cluster, partition, victim);
    workers
        .iter()
        .for_each(|id| cluster[*id].proxy(Route::Bucket).heal());
}

fn deal(deck: &mut Vec<Fault>, kinds: &[Fault], rng: &mut StdRng) -> Fault {
    if deck.is_empty() {
        deck.extend(kinds);
        deck.shuffle(rng);
    }
    deck.pop().unwrap()
}

async fn inject(cluster: &mut Cluster, fault: Fault, node: NodeId) {
    match fault {
        Fault::KillWorker | Fault::KillFront => cluster.kill(node),
        Fault::PauseWorker => cluster.pause(node),
        Fault::Blackhole(route) => cluster[node].proxy(route).blackhole(),
        Fault::Reset(route) => cluster[node].proxy(route).reset(),
        Fault::OneWay(route) => cluster[node].proxy(route).hold_replies(),
        Fault::CrashPostgres => {
            let primary = cluster.patroni().until_healthy().await;
            cluster.patroni().crash_postgres(primary);
        }
        _ => unreachable!("{fault:?} is not injected into a node"),
    }
}

fn heal(cluster: &Cluster, fault: Fault, node: NodeId) {
    match fault {
        Fault::PauseWorker => cluster.resume(node),
        Fault::Blackhole(route) | Fault::Reset(route) | Fault::OneWay(route) => {
            cluster[node].proxy(route).heal();
        }
        _ => {}
    }
}
