//! The cluster's targets: handover time, balance, CPU per write and memory per idle socket.
//!
//! `cargo bench -p holdfast --bench cluster [WRITES_PER_SECOND]`. Each measurement gets a new
//! cluster of real processes with Postgres, an S3 server, two front-ends and 200 spaces.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::process::{ExitCode, Stdio};
use std::time::{Duration, Instant};

use member::hosts::api::HostClient;
use member::hosts::trial::Trial;
use member::identity::Account;
use member::identity::randomness::SystemRandomness;
use minca_record::constitution::Visibility;
use serde_json::Value;
use testkit::cluster::{Cluster, NodeId, Role};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

use support::{argument, devices, memory_kib, verdict};

const SPACES: usize = 200;
const IDLE_SOCKETS: usize = 2_000;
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

#[tokio::main]
async fn main() -> ExitCode {
    let rate = argument().unwrap_or(400);
    println!("{SPACES} spaces, {rate} writes/s, lease {LEASE_SECONDS} s");
    let mut are_met = true;
    let mut report = |name: &str, value: f64, target: f64| {
        println!(
            "{name}: {value:.2} (target {target}, {})",
            verdict(value / target)
        );
        are_met &= value <= target;
    };

    let (planned, crash) = Box::pin(unowned_milliseconds(rate)).await;
    report(
        "longest unowned time in a planned handover, ms",
        planned,
        500.0,
    );
    report(
        "longest unowned time after a crash, ms",
        crash,
        f64::from(LEASE_SECONDS + 2) * 1e3,
    );

    let (one, four) = (Box::pin(cost(1, rate)).await, Box::pin(cost(4, rate)).await);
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

    report(
        "idle socket over front-end and worker, KiB",
        Box::pin(idle_socket_kib()).await,
        40.0,
    );
    ExitCode::from(u8::from(!are_met))
}

/// Returns a balanced cluster, its front-ends and its workers.
async fn start(workers: usize) -> (Cluster, [NodeId; 2], Vec<NodeId>) {
    let lease = format!("--lease-ttl={LEASE_SECONDS}s");
    // All devices share one address.
    let flags = [
        &lease,
        "--limits-sockets-per-address=100000",
        "--sync-cpu-per-address=10m",
    ];
    let mut cluster = Cluster::direct(env!("CARGO_BIN_EXE_holdfast"), &flags);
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
            self.lines
                .next_line()
                .await
                .unwrap()
                .expect("the load ended early");
        }
    }

    /// Asserts that every write was acknowledged and read back.
    async fn finish(mut self) {
        let mut last = String::new();
        while let Some(line) = self.lines.next_line().await.unwrap() {
            last = line;
        }
        assert!(self.process.wait().await.unwrap().success(), "{last}");
        let total = &serde_json::from_str::<Value>(&last).unwrap()["total"];
        let (live, redials, refused) = (
            &total["live"],
            &total["redials"],
            &total["refused_handshakes"],
        );
        println!("  load: {live}, {redials} redials, {refused} refused handshakes");
    }
}

fn query(cluster: &mut Cluster, sql: &str) -> String {
    let server = cluster.postgres();
    let output = server.psql(&server.url(), sql).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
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
                .map(|&id| cpu_micros(cluster[id].pid()))
                .collect()
        };
        [
            writes,
            cpu(&workers),
            cpu(&fronts),
            vec![cpu_micros(postgres)],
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
    let (write_shares, cpu_shares) = (shares(&writes), shares(&cpu[0]));
    let [workers, fronts, postgres] = cpu.map(|micros| sum(&micros) / sum(&writes));
    println!(
        "  {count} worker(s), µs per write: workers {workers:.0}, front-ends {fronts:.0}, Postgres {postgres:.0}"
    );
    println!("  % of writes {write_shares:.1?}, % of CPU {cpu_shares:.1?}");
    Cost {
        holdfast: workers + fronts,
        postgres,
        write_shares,
        cpu_shares,
    }
}

/// The CPU time of a process and its children, running or exited.
fn cpu_micros(pid: u32) -> f64 {
    let pid = pid.to_string();
    let ticks = std::fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .filter_map(|entry| {
            let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
            // From the third field of proc_pid_stat(5).
            let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
            let times = fields[11..15]
                .iter()
                .map(|ticks| ticks.parse::<f64>().unwrap());
            (entry.file_name() == *pid || fields[1] == pid).then(|| times.sum::<f64>())
        });
    ticks.sum::<f64>() * 1e4
}

async fn idle_socket_kib() -> f64 {
    let (cluster, fronts, workers) = start(3).await;
    let account = Account::new(&mut SystemRandomness).unwrap();
    let spaces: Vec<_> = (0..SPACES)
        .map(|_| devices::create_space(&account, Visibility::Public))
        .collect();
    let front = &cluster[fronts[0]];
    let client =
        HostClient::new(&hosting::device::origin(&format!("http://{}", front.address())).unwrap());
    let (host, timeout) = (client.describe().await.unwrap(), Duration::from_secs(120));
    Trial::start(client, &host, &front.url(), &account, &spaces, timeout)
        .await
        .unwrap();

    let (mut sockets, mut resident) = (Vec::new(), Vec::new());
    // The first round opens every space and session, so that the second adds only sockets.
    for count in [SPACES, IDLE_SOCKETS] {
        for n in 0..count {
            let device = account.new_device(&mut SystemRandomness).unwrap();
            let (address, space) = (cluster[fronts[n % 2]].address(), spaces[n % SPACES].id());
            sockets.push(devices::admit(address, &device, &space.to_string()).await);
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        let kib = |ids: &[NodeId]| {
            ids.iter()
                .map(|&id| anonymous_kib(cluster[id].pid()))
                .sum::<f64>()
        };
        resident.push([kib(&fronts), kib(&workers)]);
    }
    let open = front.metric("minca_host_sockets").await
        + cluster[fronts[1]].metric("minca_host_sockets").await;
    assert!(
        open as usize >= sockets.len(),
        "only {open} sockets are still open"
    );
    let [front, worker] =
        [0, 1].map(|role| (resident[1][role] - resident[0][role]) / IDLE_SOCKETS as f64);
    println!("  KiB per socket: front-end {front:.1}, worker {worker:.1}");
    assert!(
        front > 0.0 && worker > 0.0,
        "memory shrank, so the baseline is invalid"
    );
    front + worker
}

/// Heap and stacks. `VmRSS` also counts the executable's pages, which the kernel may evict.
fn anonymous_kib(pid: u32) -> f64 {
    memory_kib(pid, "RssAnon") + memory_kib(pid, "VmSwap")
}
