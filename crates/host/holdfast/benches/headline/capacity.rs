//! What idle devices cost one worker when each has its own space, and how soon a new worker takes
//! them over.
//!
//! A process may be limited to 20,000 descriptors, so the devices are spread over several
//! front-ends, and over as many *generators*: copies of this program that each hold one front-end's
//! sockets.

use std::net::SocketAddr;
use std::process::Stdio;

use futures::future::join_all;
use testkit::cluster::{Cluster, NodeId, Role};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::task::spawn_blocking;
use tokio::time::{Duration, Instant, sleep};

use crate::client::TIMEOUT;
use crate::deployment::{host_spaces, new_cluster, row};
use crate::fleet::{Arrival, Delivery, Fleet, Pair, until, until_delivered, warm_up};
use crate::report::Target::{AtLeast, AtMost};
use crate::report::{Report, Target};
use crate::sockets::HELLO_INTERVAL;
use crate::tenant::Tenant;
use crate::usage::{cpu_seconds, memory_kib};
use crate::{Run, scaled};

const DEVICES: usize = 100_000;
const DEVICES_PER_FRONT: usize = 14_500;
const WORKER_MEMORY: u64 = 6 << 30;
/// Further spaces with a writer and a reader each, which measure the latency of writes.
const LATENCY_PAIRS: usize = 200;
/// Further pairs, which stay quiet until the worker is killed and then write.
const TAKEOVER_PAIRS: usize = 100;
const PAIRS: usize = LATENCY_PAIRS + TAKEOVER_PAIRS;
/// How long all spaces are quiet before the cost of idle devices is measured.
const QUIET_PERIOD: Duration = Duration::from_secs(150);
/// The wait for devices ends when none has connected for this long.
const STALL: Duration = Duration::from_secs(120);

pub(crate) async fn capacity(run: Run, report: &mut Report) {
    let mut scenario = Box::pin(Scenario::start(run)).await;
    scenario.connect(report).await;
    eprintln!("  waiting {QUIET_PERIOD:?} for the spaces to be quiet");
    sleep(QUIET_PERIOD).await;
    scenario.measure_idle_devices(report).await;
    scenario.measure_latency(report).await;
    scenario.measure_takeover(report).await;
    scenario.samples.assert_healthy();
    scenario.cluster.assert_healthy();
}

struct Scenario {
    /// The number of devices in the generators.
    devices: usize,
    generators: Vec<Generator>,
    /// The devices of the pairs, which run in this process.
    samples: Fleet,
    /// The tenants whose pairs have not started yet.
    waiting_tenants: Vec<Tenant>,
    /// The [`LATENCY_PAIRS`], followed by the [`TAKEOVER_PAIRS`].
    pairs: Vec<Pair>,
    cluster: Cluster,
    worker: NodeId,
    fronts: Vec<NodeId>,
}

impl Scenario {
    /// Starts the cluster and the generators. No device dials yet.
    async fn start(run: Run) -> Scenario {
        let devices = scaled(DEVICES, run.scale);
        let mut cluster = new_cluster(run);
        let worker = cluster.define(Role::Worker);
        cluster.limit_memory(worker, WORKER_MEMORY);
        let count = (devices + 2 * PAIRS).div_ceil(DEVICES_PER_FRONT);
        let fronts: Vec<_> = (0..count).map(|_| cluster.define(Role::Front)).collect();
        let generators = fronts.iter().enumerate().map(|(index, front)| {
            let numbers = [index, index + 1].map(|index| PAIRS + devices * index / count);
            Generator::start(numbers, cluster[*front].address())
        });
        let (generators, mut rows): (Vec<_>, String) =
            join_all(generators).await.into_iter().unzip();
        let waiting_tenants: Vec<_> = (0..PAIRS).map(Tenant::new).collect();
        rows.extend(waiting_tenants.iter().map(row));
        host_spaces(&mut cluster, &rows);
        cluster.start(worker).await;
        cluster.start_all(&fronts).await;
        Scenario {
            devices,
            generators,
            samples: Fleet::new(Arrival::Paced),
            waiting_tenants,
            pairs: Vec::new(),
            cluster,
            worker,
            fronts,
        }
    }

    /// Connects all devices. Half of the takeover pairs connect first and half last, in case a
    /// takeover follows the order of connection.
    async fn connect(&mut self, report: &mut Report) {
        self.start_pairs(LATENCY_PAIRS + TAKEOVER_PAIRS / 2).await;
        let started = Instant::now();
        self.tell_generators("connect").await;
        let (connected, connected_at) = self.until_connected().await;
        let target = AtLeast(self.devices as f64);
        report.add("connected devices", connected as f64, target);
        let seconds = (connected_at - started).as_secs_f64();
        report.add("time to connect them, s", seconds, None);
        self.start_pairs(self.waiting_tenants.len()).await;
    }

    async fn start_pairs(&mut self, count: usize) {
        let first = self.pairs.len();
        for tenant in self.waiting_tenants.drain(..count) {
            let number = self.pairs.len();
            let addresses = [number, number + 1].map(|index| {
                let front = self.fronts[index % self.fronts.len()];
                self.cluster[front].address()
            });
            self.pairs.push(self.samples.add_pair(tenant, addresses));
        }
        warm_up(&self.samples, &mut self.pairs[first..]).await;
    }

    async fn measure_idle_devices(&self, report: &mut Report) {
        let [worker, fronts] = self.cores().await;
        let measure = "CPU of the worker when idle, cores";
        report.add(measure, worker, self.full_size_target(0.05));
        report.add("CPU of all front-ends when idle, cores", fronts, None);
        self.report_worker_memory("the worker", report);
        let current = self.memory_mib(&self.fronts, "VmRSS");
        report.add("memory of all front-ends when idle, MiB", current, None);
        let peak = self.memory_mib(&self.fronts, "VmHWM");
        let target = self.full_size_target(900.0);
        report.add("peak memory of all front-ends, MiB", peak, target);
    }

    /// Writes once to each quiet space, one at a time, and then again while the spaces are active.
    async fn measure_latency(&mut self, report: &mut Report) {
        let quiet = write_in_turn(&mut self.pairs[..LATENCY_PAIRS]).await;
        let active = write_in_turn(&mut self.pairs[..LATENCY_PAIRS]).await;
        let events: [(&str, Latency); 2] = [
            ("acknowledgement", Delivery::time_to_acknowledge),
            ("delivery", Delivery::time_to_arrive),
        ];
        for (event, latency) in events {
            for (state, deliveries) in [("quiet", &quiet), ("active", &active)] {
                for percentile in [50, 99] {
                    let measure = format!("{event} in {state} spaces, p{percentile}, ms");
                    report.add(&measure, latency_ms(deliveries, latency, percentile), None);
                }
            }
            // The target also allows three round trips, which take almost no time on one machine.
            let delay = latency_ms(&quiet, latency, 50) - latency_ms(&active, latency, 50);
            let measure = format!("{event}, p50 of quiet minus active, ms");
            report.add(&measure, delay, AtMost(10.0));
        }
    }

    async fn measure_takeover(&mut self, report: &mut Report) {
        let killed_at = Instant::now();
        self.cluster.kill(self.worker);
        self.cluster.spawn(self.worker);
        // Without a timeout, because redialling devices can slow the new worker's start.
        while !self.cluster[self.worker].is_ready().await {
            sleep(Duration::from_millis(200)).await;
        }
        self.tell_generators("reset").await;
        let pairs = self.pairs[LATENCY_PAIRS..].iter_mut();
        let deliveries: Vec<_> = pairs.map(Pair::write).collect();
        let (returned, returned_at) = self.until_connected().await;
        let missing = until_delivered(&deliveries).await;

        let arrivals = deliveries.iter().map(Delivery::arrived_at);
        let arrivals = arrivals.map(|arrival| arrival.unwrap_or_else(Instant::now));
        let seconds = (arrivals.max().unwrap() - killed_at).as_secs_f64();
        let measure = "from a SIGKILL until all sampled writes arrive, s";
        report.add(measure, seconds, self.full_size_target(45.0));
        report.add(
            "sampled writes that did not arrive",
            missing as f64,
            AtMost(0.0),
        );
        // A device that keeps its socket may hear nothing until its next hello, up to 30 s later.
        let seconds = (returned_at - killed_at).as_secs_f64();
        report.add(
            "from a SIGKILL until all devices get a hello, s",
            seconds,
            None,
        );
        let target = AtLeast(self.devices as f64);
        report.add("devices that get a hello", returned as f64, target);

        let [cores, _] = self.cores().await;
        report.add("CPU of the new worker when idle, cores", cores, None);
        self.report_worker_memory("the new worker", report);
        let peak = self.memory_mib(&self.fronts, "VmHWM");
        report.add("peak memory of all front-ends then, MiB", peak, None);
    }

    /// The allocator may keep freed memory resident, so the current figure can be close to the
    /// peak.
    fn report_worker_memory(&self, name: &str, report: &mut Report) {
        let current = self.memory_mib(&[self.worker], "VmRSS");
        let measure = format!("memory of {name} when idle, MiB");
        report.add(&measure, current, self.full_size_target(400.0));
        let peak = self.memory_mib(&[self.worker], "VmHWM");
        let limit = AtMost((WORKER_MEMORY >> 20) as f64);
        report.add(&format!("peak memory of {name}, MiB"), peak, limit);
    }

    /// An upper limit that applies only to a run with all [`DEVICES`].
    fn full_size_target(&self, limit: f64) -> Option<Target> {
        (self.devices == DEVICES).then_some(AtMost(limit))
    }

    /// The sum of a memory field of `/proc/PID/status` over `nodes`.
    fn memory_mib(&self, nodes: &[NodeId], field: &str) -> f64 {
        let pids = nodes.iter().map(|node| self.cluster[*node].pid());
        pids.map(|pid| memory_kib(pid, field) / 1024.0).sum()
    }

    /// The CPU usage of the worker and of all front-ends, while each device sends one hello.
    async fn cores(&self) -> [f64; 2] {
        let seconds = |nodes: &[NodeId]| -> f64 {
            let pids = nodes.iter().map(|node| self.cluster[*node].pid());
            pids.map(cpu_seconds).sum()
        };
        let worker_before = seconds(&[self.worker]);
        let fronts_before = seconds(&self.fronts);
        sleep(HELLO_INTERVAL).await;
        let worker = seconds(&[self.worker]) - worker_before;
        let fronts = seconds(&self.fronts) - fronts_before;
        [worker, fronts].map(|used| used / HELLO_INTERVAL.as_secs_f64())
    }

    async fn tell_generators(&mut self, command: &str) {
        for generator in &mut self.generators {
            generator.send(command).await;
        }
    }

    /// Waits until all devices are connected or no more connect. Returns their number, and the time
    /// at which the last one connected. The devices are asked, because a connected device's space
    /// need not be open in the worker.
    async fn until_connected(&mut self) -> (usize, Instant) {
        let started = Instant::now();
        let mut most = 0;
        let mut most_at = started;
        for round in 0_u32.. {
            let counts = join_all(self.generators.iter_mut().map(Generator::connected)).await;
            let connected: usize = counts.into_iter().sum();
            if round.is_multiple_of(15) {
                eprintln!("  {connected} devices after {:.0?}", started.elapsed());
            }
            if connected > most {
                most = connected;
                most_at = Instant::now();
            }
            if connected == self.devices || most_at.elapsed() > STALL {
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
        (most, most_at)
    }
}

/// One of the times that a [`Delivery`] records.
type Latency = fn(&Delivery) -> Option<Duration>;

/// Writes once per pair, and waits for each write before the next.
async fn write_in_turn(pairs: &mut [Pair]) -> Vec<Delivery> {
    let mut deliveries = Vec::new();
    for pair in pairs {
        let delivery = pair.write();
        let is_done =
            || delivery.arrived_at().is_some() && delivery.time_to_acknowledge().is_some();
        let is_in_time = until(TIMEOUT, is_done).await;
        assert!(is_in_time, "a write was not acknowledged and delivered");
        deliveries.push(delivery);
    }
    deliveries
}

fn latency_ms(deliveries: &[Delivery], latency: Latency, percentile: usize) -> f64 {
    let mut latencies: Vec<_> = deliveries.iter().filter_map(latency).collect();
    latencies.sort_unstable();
    latencies[(latencies.len() - 1) * percentile / 100].as_secs_f64() * 1e3
}

/// A child process that runs [`generate`].
struct Generator {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Generator {
    /// Returns the generator of the tenants `from..to`, and their rows.
    async fn start([from, to]: [usize; 2], front: SocketAddr) -> (Generator, String) {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .arg(format!("--generate={from} {to} {front}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        let mut rows = String::new();
        for _ in from..to {
            assert!(output.read_line(&mut rows).await.unwrap() > 0);
        }
        (Generator { process, output }, rows)
    }

    async fn send(&mut self, command: &str) {
        let input = self.process.stdin.as_mut().unwrap();
        let line = format!("{command}\n");
        input.write_all(line.as_bytes()).await.unwrap();
    }

    async fn connected(&mut self) -> usize {
        self.send("count").await;
        let mut line = String::new();
        self.output.read_line(&mut line).await.unwrap();
        line.trim().parse().expect("a generator has stopped")
    }
}

/// Runs a generator. `arguments` are those that [`Generator::start`] passes. It prints its tenants'
/// rows, and then follows one command per line until its input ends:
///
/// - `connect` starts the devices.
/// - `count` prints the number of devices that have received a matching hello since the last
///   `reset`.
/// - `reset` starts that count again.
pub(crate) async fn generate(arguments: &str) {
    let [from, to, front] = arguments.split(' ').collect::<Vec<_>>()[..] else {
        panic!("expected two numbers and an address");
    };
    let front: SocketAddr = front.parse().unwrap();
    let mut tenants: Vec<_> = (from.parse().unwrap()..to.parse().unwrap())
        .map(Tenant::new)
        .collect();
    print!("{}", tenants.iter().map(row).collect::<String>());
    let mut fleet = Fleet::new(Arrival::Paced);
    let mut reset_at = Instant::now();
    let next_line = || spawn_blocking(|| std::io::stdin().lines().next());
    while let Some(command) = next_line().await.unwrap() {
        fleet.assert_healthy();
        match command.unwrap().as_str() {
            "connect" => {
                for tenant in std::mem::take(&mut tenants) {
                    fleet.add(tenant, front);
                }
            }
            "count" => println!("{}", fleet.connected_since(reset_at)),
            "reset" => reset_at = Instant::now(),
            unknown => panic!("unknown command {unknown}"),
        }
    }
}
