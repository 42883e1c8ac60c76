//! How many devices one worker holds, when each has its own space.
//!
//! A process may be limited to 20,000 descriptors, so the devices are spread over several front-ends,
//! and over as many *generators*: copies of this program that each hold one front-end's sockets.

use std::io::Write;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use minca_record::hex;
use testkit::cluster::{Cluster, NodeId, Role};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::host::{self, Backend};
use crate::report::Report;
use crate::report::Target::{AtLeast, AtMost};
use crate::sockets::{HELLO_INTERVAL, redial_delay};
use crate::tenant::{CONCURRENCY, Tenant};
use crate::usage::{cpu_seconds, memory_kib};
use crate::{Run, scaled};

const DEVICES: usize = 100_000;
const DEVICES_PER_FRONT: usize = 14_500;
const WORKER_MEMORY: u64 = 6 << 30;
/// Further devices, which each write twice while the others are connected.
const WRITERS: usize = 200;
/// The wait for devices ends when none has connected for this long.
const STALL: Duration = Duration::from_secs(120);

/// Hosts the spaces that a file lists, as if they had been added and backed up. The admin API would take
/// longer than the measurement. The number of shards is a power of two.
const HOST_SPACES: &str = "INSERT INTO spaces (id, shard, read_key, is_hosted, revision)
        SELECT decode(id, 'hex'), get_byte(decode(id, 'hex'), 7) % shards, read_key, true, 1 FROM listed, deployment;
    INSERT INTO constitutions
        SELECT space, decode(l.constitution, 'hex') FROM listed l JOIN spaces s ON s.id = decode(l.id, 'hex');
    UPDATE spaces SET backup_revision = revision";

pub(crate) async fn capacity(run: Run, report: &mut Report) {
    assert!(run.backend == Backend::Postgres, "a cluster needs Postgres");
    let devices = scaled(DEVICES, run.scale);
    let mut cluster = Cluster::direct(host::binary(), &["--lease-ttl=15s"]);
    let worker = cluster.define(Role::Worker);
    cluster.limit_memory(worker, WORKER_MEMORY);
    let count = devices.div_ceil(DEVICES_PER_FRONT);
    let fronts: Vec<_> = (0..count).map(|_| cluster.define(Role::Front)).collect();
    let generators = fronts.iter().enumerate().map(|(index, front)| {
        let numbers = [index, index + 1].map(|index| WRITERS + devices * index / count);
        start_generator(numbers, cluster[*front].address())
    });
    let (mut generators, rows): (Vec<_>, String) = join_all(generators).await.into_iter().unzip();
    let mut writers: Vec<_> = (0..WRITERS).map(Tenant::new).collect();
    host_spaces(
        &mut cluster,
        &(rows + &writers.iter().map(row).collect::<String>()),
    );
    cluster.start(worker).await;
    cluster.start_all(&fronts).await;

    for generator in &mut generators {
        let input = generator.stdin.as_mut().unwrap();
        input.write_all(b"connect\n").await.unwrap();
    }
    let (connected, seconds) = until_connected(&cluster, worker, devices).await;
    report.add("connected devices", connected, AtLeast(devices as f64));
    report.add("time to connect them, s", seconds, None);

    let front_pids: Vec<_> = fronts.iter().map(|front| cluster[*front].pid()).collect();
    let cpu = || {
        let fronts = front_pids.iter().map(|pid| cpu_seconds(*pid));
        [cpu_seconds(cluster[worker].pid()), fronts.sum()]
    };
    let before = cpu();
    sleep(HELLO_INTERVAL).await;
    for ((name, before), after) in ["worker", "front-ends"].iter().zip(before).zip(cpu()) {
        let percent = 100.0 * (after - before) / HELLO_INTERVAL.as_secs_f64();
        report.add(
            &format!("CPU of the {name} when idle, % of a core"),
            percent,
            None,
        );
    }
    let mut latencies = Vec::new();
    for writer in &mut writers {
        let mut socket = writer.connect(cluster[fronts[0]].address()).await.unwrap();
        for push in [writer.push(1), writer.push(1)] {
            let sent = Instant::now();
            push.call(&mut socket).await.unwrap();
            latencies.push(sent.elapsed().as_secs_f64() * 1e3);
        }
    }
    latencies.sort_by(f64::total_cmp);
    for percentile in [50, 99] {
        let latency = latencies[latencies.len() * percentile / 100];
        report.add(&format!("write latency, p{percentile}, ms"), latency, None);
    }
    let peak_mib = |pid| memory_kib(pid, "VmHWM") / 1024.0;
    let limit = AtMost((WORKER_MEMORY >> 20) as f64);
    report.add(
        "peak memory of the worker, MiB",
        peak_mib(cluster[worker].pid()),
        limit,
    );
    let fronts_mib = || front_pids.iter().map(|pid| peak_mib(*pid)).sum();
    report.add("peak memory of all front-ends, MiB", fronts_mib(), None);

    let killed_at = Instant::now();
    cluster.kill(worker);
    cluster.spawn(worker);
    while !cluster[worker].is_ready().await {
        sleep(Duration::from_millis(200)).await;
    }
    let (returned, _) = until_connected(&cluster, worker, devices).await;
    report.add(
        "devices that return after a SIGKILL",
        returned,
        AtLeast(devices as f64),
    );
    report.add(
        "time until they have, s",
        killed_at.elapsed().as_secs_f64(),
        None,
    );
    report.add(
        "peak memory of the new worker, MiB",
        peak_mib(cluster[worker].pid()),
        limit,
    );
    report.add(
        "peak memory of all front-ends then, MiB",
        fronts_mib(),
        None,
    );
}

/// A tenant's line in the file of [`HOST_SPACES`].
fn row(tenant: &Tenant) -> String {
    let space = &tenant.space;
    let mut constitution = space.constitution_json().into_object().unwrap();
    constitution.remove("id");
    let id = hex::encode(space.id().digest());
    let read_key = space.read_key().unwrap().did();
    format!(
        "{id}\t{read_key}\t{}\n",
        hex::encode(&constitution.canonical())
    )
}

fn host_spaces(cluster: &mut Cluster, rows: &str) {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(rows.as_bytes()).unwrap();
    for sql in [
        "CREATE UNLOGGED TABLE listed (id text, read_key text, constitution text)",
        &format!("\\copy listed FROM '{}'", file.path().display()),
        HOST_SPACES,
        "DROP TABLE listed",
        "VACUUM ANALYZE",
    ] {
        host::query(cluster.postgres(), sql);
    }
}

/// Returns the generator of the tenants `from..to`, and their rows.
async fn start_generator([from, to]: [usize; 2], front: SocketAddr) -> (Child, String) {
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
    (process, rows)
}

/// The number of open spaces when all `devices` have connected or no more do, and the seconds until then.
async fn until_connected(cluster: &Cluster, worker: NodeId, devices: usize) -> (f64, f64) {
    let started = Instant::now();
    let mut most = (0.0, Instant::now());
    for second in 0_u32.. {
        let open = cluster[worker].metric("minca_host_open_spaces").await;
        if second.is_multiple_of(15) {
            eprintln!("  {open} open spaces after {:.0?}", started.elapsed());
        }
        if open > most.0 {
            most = (open, Instant::now());
        }
        if open >= devices as f64 || most.1.elapsed() > STALL {
            break;
        }
        sleep(Duration::from_secs(1)).await;
    }
    (most.0, (most.1 - started).as_secs_f64())
}

/// Runs a generator, until its input ends. `arguments` are those that [`start_generator`] passes.
pub(crate) async fn generate(arguments: &str) {
    let [from, to, front] = arguments.split(' ').collect::<Vec<_>>()[..] else {
        panic!("expected two numbers and an address");
    };
    let tenants: Vec<_> = (from.parse().unwrap()..to.parse().unwrap())
        .map(Tenant::new)
        .collect();
    print!("{}", tenants.iter().map(row).collect::<String>());
    let next_line = || spawn_blocking(|| std::io::stdin().read_line(&mut String::new()).unwrap());
    next_line().await.unwrap();
    let first_dials = Arc::new(Semaphore::new(CONCURRENCY));
    for tenant in tenants {
        tokio::spawn(stay_connected(
            tenant,
            front.parse().unwrap(),
            Arc::clone(&first_dials),
        ));
    }
    next_line().await.unwrap();
}

/// Behaves like an idle reference client. Only its first dial waits for a turn.
async fn stay_connected(tenant: Tenant, front: SocketAddr, first_dials: Arc<Semaphore>) {
    let mut turn = first_dials.acquire().await.ok();
    let mut failures = 0;
    let hello = tenant.hello();
    loop {
        let dialled = Box::pin(tenant.dial(front)).await;
        drop(turn.take());
        if let Ok(mut socket) = dialled {
            failures = 0;
            while socket.send_bytes(&hello.frame).await.is_ok()
                && socket.recv_close(HELLO_INTERVAL).await.is_none()
            {}
        }
        sleep(redial_delay(failures)).await;
        failures += 1;
    }
}
