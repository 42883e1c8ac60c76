//! Injects faults in rounds. The seed determines their kinds, targets, order and spacing.
//!
//! Each round has five faults: one cuts a worker off until its leases are taken over, three others
//! overlap with it, and one changes the number of workers. Kinds are dealt from shuffled decks, so
//! each occurs within four rounds.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use testkit::cluster::{Cluster, NodeId, Route};

use super::audit::Audit;
use super::{log, until};

pub const FAULTS_PER_ROUND: u64 = 5;

/// Enough for every kind of fault.
pub const MIN_FAULTS: u64 = 4 * FAULTS_PER_ROUND;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    KillWorker,
    PauseWorker,
    KillFront,
    Blackhole(Route),
    Reset(Route),
    CrashPostgres,
    ScaleTo(usize),
}

const LEASE_FAULTS: [Fault; 4] = [
    Fault::KillWorker,
    Fault::PauseWorker,
    Fault::Blackhole(Route::Postgres),
    Fault::Reset(Route::Postgres),
];

const OTHER_FAULTS: [Fault; 6] = [
    Fault::KillFront,
    Fault::CrashPostgres,
    Fault::Blackhole(Route::Link),
    Fault::Reset(Route::Link),
    Fault::Blackhole(Route::Bucket),
    Fault::Reset(Route::Bucket),
];

/// The number of workers after each round. It starts at 3.
const WORKER_COUNTS: [usize; 4] = [1, 4, 2, 3];

pub struct Nemesis {
    rng: StdRng,
    fronts: [NodeId; 2],
    workers: [NodeId; 4],
    lease_deck: Vec<Fault>,
    other_deck: Vec<Fault>,
    rounds: usize,
    injected: BTreeMap<String, u64>,
}

impl Nemesis {
    pub fn new(seed: u64, fronts: [NodeId; 2], workers: [NodeId; 4]) -> Nemesis {
        Nemesis {
            rng: StdRng::seed_from_u64(seed),
            fronts,
            workers,
            lease_deck: Vec::new(),
            other_deck: Vec::new(),
            rounds: 0,
            injected: BTreeMap::new(),
        }
    }

    /// Injects one round of faults and heals them.
    pub async fn run_round(&mut self, cluster: &mut Cluster, audit: &Audit) {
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
            inject(cluster, fault, node);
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
                Fault::PauseWorker => cluster.resume(node),
                Fault::Blackhole(route) | Fault::Reset(route) => cluster[node].proxy(route).heal(),
                Fault::CrashPostgres | Fault::ScaleTo(_) => {}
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

    /// Asserts that at least `count` faults were injected, including every kind.
    pub fn assert_coverage(&self, count: u64) {
        let total: u64 = self.injected.values().sum();
        log(format_args!("{total} faults: {:?}", self.injected));
        assert!(total >= count);
        assert_eq!(
            self.injected.len(),
            LEASE_FAULTS.len() + OTHER_FAULTS.len() + WORKER_COUNTS.len()
        );
    }
}

fn deal(deck: &mut Vec<Fault>, kinds: &[Fault], rng: &mut StdRng) -> Fault {
    if deck.is_empty() {
        deck.extend(kinds);
        deck.shuffle(rng);
    }
    deck.pop().unwrap()
}

fn inject(cluster: &mut Cluster, fault: Fault, node: NodeId) {
    match fault {
        Fault::KillWorker | Fault::KillFront => cluster.kill(node),
        Fault::PauseWorker => cluster.pause(node),
        Fault::Blackhole(route) => cluster[node].proxy(route).blackhole(),
        Fault::Reset(route) => cluster[node].proxy(route).reset(),
        Fault::CrashPostgres => {
            cluster.postgres().crash();
            cluster.postgres().start_again();
        }
        Fault::ScaleTo(_) => unreachable!("scaling is in no deck"),
    }
}
