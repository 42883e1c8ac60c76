//! The cost of sockets: while they are idle, and when all of them redial after a restart.

use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::host::{Host, Metrics, Storage};
use crate::report::Report;
use crate::report::Target::{AtLeast, AtMost};
use crate::tenant::{CONCURRENCY, Tenant, populate};
use crate::usage::{cpu_seconds, memory_kib};
use crate::{Run, scaled};

pub(crate) const HELLO_INTERVAL: Duration = Duration::from_secs(30);
const REDIAL_TIMEOUT: Duration = Duration::from_secs(180);

const SOCKETS_PER_IDLE_SPACE: usize = 4;

/// The reference client's backoff (04 §8).
pub(crate) fn redial_delay(failures: u32) -> Duration {
    let delay = Duration::from_secs(2_u64.saturating_pow(failures).min(30));
    delay.mul_f64(rand::random_range(0.75..1.25))
}

/// Returns a restarted host, and `per_space` devices for each of its spaces.
async fn restarted_host(
    storage: &Storage,
    sockets: usize,
    per_space: usize,
) -> (Host, Vec<Tenant>) {
    let tenants = populate(storage, sockets.div_ceil(per_space), 5).await;
    let devices = tenants
        .iter()
        .flat_map(|tenant| (0..per_space).map(|_| tenant.other_device()));
    let devices = devices.collect();
    (storage.serve(&[]), devices)
}

/// 2,000 sockets in 500 spaces each send a hello every 30 s.
pub(crate) async fn idle(run: Run, report: &mut Report) {
    let storage = Storage::new(run.backend);
    let (host, devices) =
        restarted_host(&storage, scaled(2_000, run.scale), SOCKETS_PER_IDLE_SPACE).await;
    let count = devices.len() as f64;
    let empty_kib = memory_kib(host.pid(), "RssAnon");
    let sockets = stream::iter(&devices).map(async |device| {
        let socket = device.connect(host.address).await.unwrap();
        (socket, device.hello())
    });
    let sockets: Vec<_> = sockets.buffer_unordered(CONCURRENCY).collect().await;

    eprintln!("  measuring: pid {}", host.pid());
    let before = host.metrics().await;
    let cpu_before = cpu_seconds(host.pid());
    let tasks = sockets.into_iter().map(|(mut socket, hello)| async move {
        let offset = HELLO_INTERVAL.mul_f64(rand::random());
        for pause in [offset, HELLO_INTERVAL] {
            assert_eq!(socket.recv_close(pause).await, None);
            hello.call(&mut socket).await.unwrap();
        }
        assert_eq!(socket.recv_close(HELLO_INTERVAL - offset).await, None);
        socket
    });
    let _sockets = tasks.collect::<JoinSet<_>>().join_all().await;
    let after = host.metrics().await;
    let cpu = cpu_seconds(host.pid()) - cpu_before;
    after.log_increases(&before, "database_operations_total");

    let hellos = 2.0 * count;
    // The measurement ends while the spaces are being parked, which takes one lookup each.
    let parked = after.since(&before, r#"database_operations_total{operation="lookup""#);
    let parked = parked.min((count / SOCKETS_PER_IDLE_SPACE as f64).ceil());
    let queries = space_queries(&after) - space_queries(&before) - parked;
    report.add("database queries per hello", queries / hellos, AtMost(0.0));
    let pongs = after.since(&before, r#"socket_messages_total{kind="pong""#);
    report.add("pings per socket and minute", pongs / count, None);
    let seconds = 2.0 * HELLO_INTERVAL.as_secs_f64();
    let rate = after.since(&before, "database_operations_total") / seconds;
    report.add("all store operations per second", rate, None);
    report.add("host CPU, % of a core", 100.0 * cpu / seconds, None);
    let kib = (memory_kib(host.pid(), "RssAnon") - empty_kib) / count;
    report.add("memory per socket, four per space, KiB", kib, None);
}

/// Store operations on single spaces. The other kinds are periodic and independent of sockets.
fn space_queries(metrics: &Metrics) -> f64 {
    let count = |kind| metrics.sum(&format!("database_operations_total{{operation=\"{kind}\""));
    ["commit", "lookup", "open_space", "read"]
        .into_iter()
        .map(count)
        .sum()
}

/// 10,000 sockets dial a host that has just started, all at the same moment.
pub(crate) async fn redial(run: Run, report: &mut Report) {
    let storage = Storage::new(run.backend);
    let (host, devices) = restarted_host(&storage, scaled(10_000, run.scale), 2).await;
    let count = devices.len();
    let address = host.address;
    eprintln!("  measuring: pid {}", host.pid());
    let before = host.metrics().await;
    let started = Instant::now();
    let (sender, mut admissions) = tokio::sync::mpsc::channel(count);
    let mut tasks = JoinSet::new();
    for device in devices {
        let sender = sender.clone();
        tasks.spawn(async move {
            for failures in 0_u32.. {
                if let Ok(mut socket) = device.connect(address).await {
                    sender.send(failures).await.unwrap();
                    socket.recv_close(REDIAL_TIMEOUT).await;
                    return;
                }
                sleep(redial_delay(failures)).await;
            }
        });
    }
    let mut failures = 0;
    let all_admitted = async {
        for _ in 0..count {
            failures += admissions.recv().await.unwrap();
        }
    };
    // A timeout shows as missing sockets.
    let _ = tokio::time::timeout(REDIAL_TIMEOUT, all_admitted).await;
    let seconds = started.elapsed().as_secs_f64();

    let after = host.metrics().await;
    after.log_increases(&before, "handshakes_total");
    after.limit_hits(&before);
    let open = after.sum(r#"sockets{state="open"}"#);
    report.add("open sockets", open, AtLeast(count as f64));
    report.add(
        "time until all are admitted and level, s",
        seconds,
        AtMost(30.0),
    );
    report.add("failed attempts", failures.into(), None);
    let peak = memory_kib(host.pid(), "VmHWM") / 1024.0;
    report.add("peak memory, MiB", peak, AtMost(1024.0));
}
