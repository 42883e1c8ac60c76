//! The cluster's targets: handover and failover time, balance and CPU per write.
//!
//! Each measurement gets a new cluster of real processes with Postgres, an S3 server, two
//! front-ends and 200 spaces, under a load of 400 writes/s.

use std::process::Stdio;
use std::time::{Duration, Instant};

use testkit::cluster::{Cluster, NodeId, Role, Route};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use crate::host::{self, Backend};
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::usage::cpu_seconds;
use crate::{Run, scaled};

const SPACES: usize = 200;
const LEASE_SECONDS: u32 = 5;
const WARM_UP_SECONDS: u32 = 4;
const MEASURED_SECONDS: u32 = 20;
const HANDOVER_SECONDS: u32 = 30;

/// Records every change of owner, so that short gaps cannot fall between two polls.
const RECORD_OWNERS: &str = "
    CREATE TABLE owners (shard integer, holder bytea, at timestamptz DEFAULT clock_timestamp());
    CREATE FUNCTION record_owner() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN INSERT INTO owners VALUES (NEW.shard, NEW.holder); RETURN NULL; END';
    CREATE TRIGGER record_owner AFTER UPDATE ON leases FOR EACH ROW
        WHEN (OLD.holder IS DISTINCT FROM NEW.holder) EXECUTE FUNCTION record_owner()";

/// How long a shard has no owner, in a planned handover and after a crash.
pub(crate) async fn handover(run: Run, report: &mut Report) {
    assert!(run.backend == Backend::Postgres, "a cluster needs Postgres");
    let rate = scaled(400, run.scale) as u32;
    let mut report = |measure, value, target| report.add(measure, value, AtMost(target));

    let (planned, crash) = Box::pin(unowned_milliseconds(rate)).await;
    report(
        "longest unowned time in a planned handover, ms",
        planned,
        500.0,
    );
    let target = f64::from(LEASE_SECONDS + 2) * 1e3;
    report("longest unowned time after a crash, ms", crash, target);
}

/// How evenly four workers share the load, and their CPU time per write relative to one worker.
pub(crate) async fn balance(run: Run, report: &mut Report) {
    assert!(run.backend == Backend::Postgres, "a cluster needs Postgres");
    let rate = scaled(400, run.scale) as u32;
    let mut report = |measure, value, target| report.add(measure, value, AtMost(target));

    let one = Box::pin(cost(1, rate)).await;
    let four = Box::pin(cost(4, rate)).await;
    // Space ids are random, which alone gives each share a standard deviation of 3 points.
    let deviation = |shares: &[f64]| {
        shares
            .iter()
            .map(|share| (share - 25.0).abs())
            .fold(0.0, f64::max)
    };
    report(
        "largest deviation from 25 % of writes, points",
        deviation(&four.write_shares),
        7.0,
    );
    report(
        "largest deviation from 25 % of worker CPU, points",
        deviation(&four.cpu_shares),
        7.0,
    );
    report(
        "CPU per write, 4 workers to 1",
        four.holdfast / one.holdfast,
        1.3,
    );
    let total = |cost: &Cost| cost.holdfast + cost.postgres;
    report(
        "CPU per write including Postgres, 4 workers to 1",
        total(&four) / total(&one),
        1.3,
    );
}

/// The time until every space accepts writes again, with the default lease on Patroni.
pub(crate) async fn failover(run: Run, report: &mut Report) {
    let flags = ["--lease-ttl=15s", "--limits-sockets-per-address=100000"];
    let mut cluster = Cluster::on_patroni(host::binary(), &flags).await;
    let [a, b, workers @ ..] =
        [Role::Front, Role::Front, Role::Worker, Role::Worker].map(|role| cluster.define(role));
    cluster.start_all(&[a, b, workers[0], workers[1]]).await;
    cluster.until_balanced().await;
    let mut load = Load::start(&cluster, [a, b], scaled(400, run.scale) as u32, 300).await;
    for (measure, is_killed) in [
        ("from a promotion until all spaces accept writes, s", true),
        ("the same while the old primary keeps running, s", false),
    ] {
        let patroni = cluster.patroni();
        let old = patroni.until_healthy().await;
        patroni.kill_patroni(old);
        if is_killed {
            patroni.crash_postgres(old);
        }
        patroni.until_promoted(old).await;
        // The old primary may have served until this moment, so a stall shows only after a while.
        report.add(measure, load.seconds_until_served(3).await, AtMost(30.0));
        patroni.start_member(old);
    }
    cluster.patroni().until_healthy().await;
    cluster.until_balanced().await;
    cluster[workers[0]].proxy(Route::Link).blackhole();
    let measure = "from an unreachable worker until all spaces accept writes, s";
    report.add(measure, load.seconds_until_served(3).await, AtMost(60.0));
    load.process.kill().await.unwrap();
}

/// The time until every space accepts writes after the promotion of a standby that lacks 45 s of
/// them.
pub(crate) async fn rollback(run: Run, report: &mut Report) {
    // The frequent flushes put the bucket ahead of the standby.
    let flags = [
        "--lease-ttl=15s",
        "--bucket-flush-interval=10s",
        "--limits-sockets-per-address=100000",
    ];
    let mut cluster = Cluster::new(host::binary(), &flags);
    let nodes =
        [Role::Front, Role::Front, Role::Worker, Role::Worker].map(|role| cluster.define(role));
    cluster.start_all(&nodes).await;
    cluster.until_balanced().await;
    let rate = scaled(400, run.scale) as u32;
    let mut load = Load::start(&cluster, [nodes[0], nodes[1]], rate, 300).await;
    cluster.postgres().base_backup();
    load.wait(45).await;
    cluster.postgres().fail_over();
    let promoted = Instant::now();
    // Writes can succeed before a process notices the rollback and closes its sockets.
    while !nodes
        .iter()
        .all(|&id| cluster[id].log().contains("serving again"))
    {
        load.next_second().await;
    }
    load.seconds_until_served(0).await;
    let measure = "from promoting a lagging standby until all spaces accept writes, s";
    report.add(measure, promoted.elapsed().as_secs_f64(), AtMost(30.0));
    load.process.kill().await.unwrap();
}

/// Returns a balanced cluster, its front-ends and its workers.
async fn start(workers: usize) -> (Cluster, [NodeId; 2], Vec<NodeId>) {
    let lease = format!("--lease-ttl={LEASE_SECONDS}s");
    // All devices share one address.
    let flags = [&lease, "--limits-sockets-per-address=100000"];
    let mut cluster = Cluster::direct(host::binary(), &flags);
    let fronts = [Role::Front; 2].map(|role| cluster.define(role));
    let workers: Vec<_> = (0..workers).map(|_| cluster.define(Role::Worker)).collect();
    cluster.start_all(&workers).await;
    cluster.start_all(&fronts).await;
    cluster.until_balanced().await;
    (cluster, fronts, workers)
}

/// A running `holdfast load`, which prints one line per second.
struct Load {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Load {
    /// Returns after the warm-up, with `seconds` of writing left.
    async fn start(cluster: &Cluster, fronts: [NodeId; 2], rate: u32, seconds: u32) -> Load {
        let [first, second] = fronts.map(|id| cluster[id].url_text());
        let seconds = WARM_UP_SECONDS + seconds;
        let arguments = format!(
            "load --json --url {first} --url {second} --spaces {SPACES} --connections 2 --rate {rate} --duration {seconds}s"
        );
        let mut command = cluster.command(fronts[0], &arguments);
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut load = Load { process, lines };
        load.wait(WARM_UP_SECONDS).await;
        load
    }

    async fn wait(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.next_second().await;
        }
    }

    /// Reads one line. Returns whether all devices were connected and their writes acknowledged.
    async fn next_second(&mut self) -> bool {
        let line = self
            .lines
            .next_line()
            .await
            .unwrap()
            .expect("the load ended early");
        let line: serde_json::Value = serde_json::from_str(&line).unwrap();
        let line = &line["second"];
        let [waiting, stored] =
            ["unacknowledged", "stored"].map(|name| line["live"][name].as_i64().unwrap_or(0));
        line["disconnected"] == 0 && waiting < stored / 4
    }

    /// The time until a second in which all devices are served, after skipping `seconds`.
    async fn seconds_until_served(&mut self, seconds: u32) -> f64 {
        let started = Instant::now();
        // The lines that are already waiting describe the past.
        while tokio::time::timeout(Duration::from_millis(20), self.next_second())
            .await
            .is_ok()
        {}
        self.wait(seconds).await;
        while !self.next_second().await {}
        started.elapsed().as_secs_f64()
    }

    /// Asserts that every write was acknowledged and read back.
    async fn finish(mut self) {
        let mut last = String::new();
        while let Some(line) = self.lines.next_line().await.unwrap() {
            last = line;
        }
        assert!(self.process.wait().await.unwrap().success(), "{last}");
    }
}

fn query(cluster: &mut Cluster, sql: &str) -> String {
    host::query(cluster.postgres(), sql)
}

/// The longest time from release to acquisition while a worker leaves and rejoins, and the time
/// from SIGKILL until the last of its leases is taken over.
async fn unowned_milliseconds(rate: u32) -> (f64, f64) {
    let (mut cluster, fronts, workers) = start(3).await;
    query(&mut cluster, RECORD_OWNERS);
    let load = Load::start(&cluster, fronts, rate, HANDOVER_SECONDS).await;
    let started = Instant::now();
    let changes = "(SELECT *, lag(at) OVER w AS since, lag(holder) OVER w AS previous FROM owners
        WINDOW w AS (PARTITION BY shard ORDER BY at)) changes";
    query(
        &mut cluster,
        "INSERT INTO owners SELECT shard, holder FROM leases",
    );

    cluster.stop(workers[0]).await;
    cluster.until_balanced().await;
    cluster.start(workers[0]).await;
    cluster.until_balanced().await;
    let expired = query(
        &mut cluster,
        &format!("SELECT count(*) FROM {changes} WHERE holder <> previous"),
    );
    assert_eq!(expired, "0", "leases expired instead of being released");
    let planned = query(
        &mut cluster,
        &format!(
            "SELECT extract(epoch FROM max(at - since)) * 1000 FROM {changes} WHERE previous IS NULL"
        ),
    );

    let killed_at = query(&mut cluster, "SELECT clock_timestamp()");
    cluster.kill(workers[1]);
    cluster.until_balanced().await;
    let crash = query(&mut cluster, &format!(
        "SELECT extract(epoch FROM max(at) - '{killed_at}') * 1000 FROM (
            SELECT min(at) AS at FROM owners WHERE at > '{killed_at}' AND holder IS NOT NULL AND shard IN (
                SELECT shard FROM {changes} WHERE at > '{killed_at}' AND previous NOT IN (
                    SELECT holder FROM leases WHERE holder IS NOT NULL AND expires_at > now()))
            GROUP BY shard) acquisitions"
    ));
    assert!(
        started.elapsed().as_secs() < HANDOVER_SECONDS.into(),
        "the handovers outlasted the load"
    );
    load.finish().await;
    cluster.assert_healthy();
    (planned.parse().unwrap(), crash.parse().unwrap())
}

/// CPU in microseconds per write, and each worker's shares in percent.
struct Cost {
    holdfast: f64,
    postgres: f64,
    write_shares: Vec<f64>,
    cpu_shares: Vec<f64>,
}

async fn cost(count: usize, rate: u32) -> Cost {
    let (mut cluster, fronts, workers) = start(count).await;
    let postgres = cluster.postgres().pid();
    let sample = async || {
        let mut writes = Vec::new();
        for &id in &workers {
            writes.push(
                cluster[id]
                    .metric(r#"minca_host_versions_total{result="stands"}"#)
                    .await,
            );
        }
        let cpu = |ids: &[NodeId]| {
            ids.iter()
                .map(|&id| cpu_seconds(cluster[id].pid()))
                .collect()
        };
        [
            writes,
            cpu(&workers),
            cpu(&fronts),
            vec![cpu_seconds(postgres)],
        ]
    };
    // The extra seconds keep the read-back out of the measurement.
    let mut load = Load::start(&cluster, fronts, rate, MEASURED_SECONDS + 2).await;
    let before = sample().await;
    load.wait(MEASURED_SECONDS).await;
    let mut deltas = sample().await;
    for (after, before) in deltas.iter_mut().flatten().zip(before.iter().flatten()) {
        *after -= before;
    }
    load.finish().await;
    cluster.assert_healthy();

    let sum = |values: &[f64]| values.iter().sum::<f64>();
    let shares = |values: &[f64]| {
        values
            .iter()
            .map(|value| 100.0 * value / sum(values))
            .collect::<Vec<_>>()
    };
    let [writes, cpu @ ..] = deltas;
    assert!(sum(&writes) > 0.0, "no writes were counted");
    let write_shares = shares(&writes);
    let cpu_shares = shares(&cpu[0]);
    let [workers, fronts, postgres] = cpu.map(|seconds| 1e6 * sum(&seconds) / sum(&writes));
    eprintln!(
        "  {count} worker(s), µs per write: workers {workers:.0}, front-ends {fronts:.0}, Postgres {postgres:.0}"
    );
    eprintln!("  % of writes {write_shares:.1?}, % of CPU {cpu_shares:.1?}");
    Cost {
        holdfast: workers + fronts,
        postgres,
        write_shares,
        cpu_shares,
    }
}
