//! The cost of a write: many tenants that each push one version at a time, and bulk uploads.

use futures::{StreamExt, stream};
use testkit::postgres_server::Server;

use crate::client::{self, Client, Request, Round};
use crate::host::{Backend, Host, Storage};
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::tenant::{CONCURRENCY, Tenant, enroll, parallel_map};
use crate::usage::{Calibration, cpu_seconds};
use crate::{Run, scaled};

pub(crate) const TENANTS: usize = 500;
/// Writes per tenant before and during the measurement.
pub(crate) const WARM_UP: usize = 20;
pub(crate) const WRITES: usize = 80;

/// Each tenant has one write in flight.
pub(crate) async fn tenants(run: Run, report: &mut Report) {
    let cost = tenants_cost(run).await;
    cost.report_cpu(report, (run.backend == Backend::Sqlite).then_some(4.5));
    cost.report_details(report);
}

pub(crate) async fn tenants_cost(run: Run) -> Cost {
    let count = WARM_UP + scaled(WRITES, run.scale);
    let script = |tenant: &mut Tenant| (0..count).map(|_| tenant.push(1)).collect();
    on_new_host(run.backend, TENANTS, WARM_UP, script).await
}

/// Like [`tenants`], with the hello that the reference client sends after an isolated write.
pub(crate) async fn hellos(run: Run, report: &mut Report) {
    let count = WARM_UP + scaled(WRITES / 2, run.scale);
    let script = |tenant: &mut Tenant| {
        let pairs = (0..count).map(|_| [tenant.push(1), tenant.hello()]);
        pairs.flatten().collect()
    };
    let cost = on_new_host(run.backend, TENANTS, 2 * WARM_UP, script).await;
    cost.report_cpu(report, None);
}

/// A few tenants upload messages of 200 versions, as after a period offline.
pub(crate) async fn bulk(run: Run, report: &mut Report) {
    let count = 2 + scaled(20, run.scale);
    let script = |tenant: &mut Tenant| (0..count).map(|_| tenant.push(200)).collect();
    let cost = on_new_host(run.backend, 8, 2, script).await;
    cost.report_cpu(report, None);
}

async fn on_new_host(
    backend: Backend,
    tenants: usize,
    warm_up: usize,
    script: impl Fn(&mut Tenant) -> Vec<Request> + Sync,
) -> Cost {
    let storage = Storage::new(backend);
    let host = storage.serve(&[]);
    let mut tenants = enroll(&host, tenants).await;
    measure_host(&storage, &host, &mut tenants, warm_up, script).await
}

/// Runs each tenant's script, and measures all but its first `warm_up` requests.
pub(crate) async fn measure_host(
    storage: &Storage,
    host: &Host,
    tenants: &mut [Tenant],
    warm_up: usize,
    script: impl Fn(&mut Tenant) -> Vec<Request> + Sync,
) -> Cost {
    let scripts = parallel_map(tenants, |tenant| (tenant.hello(), script(tenant)));
    let clients = tenants.iter().zip(scripts);
    let clients = stream::iter(clients).map(|(tenant, (hello, requests))| async move {
        let mut socket = tenant.dial(host.address).await.unwrap();
        hello.call(&mut socket).await.unwrap();
        let requests = requests.into_iter();
        Client { socket, requests }
    });
    let mut clients: Vec<_> = clients.buffer_unordered(CONCURRENCY).collect().await;
    client::run(&mut clients, warm_up).await;

    let before = host.metrics().await;
    let mut cost = measure(storage, host.pid(), &mut clients).await;
    let after = host.metrics().await;
    let writes = cost.round.writes as f64;
    let increase = |prefix| after.since(&before, prefix);
    assert_eq!(increase(r#"versions_total{result="stands"}"#), writes);
    after.log_increases(&before, "database_operations_total");
    cost.limit_hits = after.limit_hits(&before);
    let operations = increase("database_operations_total") / writes;
    let group = increase("commit_group_size_sum") / increase("commit_group_size_count");
    cost.details.extend([
        ("store operations per write", operations),
        ("commits per transaction", group),
    ]);
    cost
}

/// The resources that a server used for a round of writes.
pub(crate) struct Cost {
    round: Round,
    /// Verifications per write.
    pub(crate) host: f64,
    pub(crate) postgres: Option<f64>,
    limit_hits: f64,
    details: Vec<(&'static str, f64)>,
}

/// Sends the clients' remaining requests to the server with the process id `pid`.
pub(crate) async fn measure(storage: &Storage, pid: u32, clients: &mut Vec<Client>) -> Cost {
    let calibration = Calibration::new();
    let postgres = storage.postgres.as_ref().map(Server::pid);
    let wal_bytes = || storage.query("SELECT pg_current_wal_lsn() - '0/0'");
    let size_before = storage.database_bytes();
    let wal_before = wal_bytes();
    eprintln!("  measuring: pid {pid}, database {}", storage.location());
    let cpu = || (cpu_seconds(pid), postgres.map(cpu_seconds));
    let before = cpu();
    let (round, verification) = calibration.during(client::run(clients, usize::MAX)).await;
    let after = cpu();

    let writes = round.writes as f64;
    let per_write = |(before, after): (f64, f64)| (after - before) / writes;
    let growth = per_write((size_before, storage.database_bytes()));
    let mut details = vec![
        ("one verification, µs", verification * 1e6),
        ("latency p50, ms", round.latency_ms(50)),
        ("latency p99, ms", round.latency_ms(99)),
        ("database growth per write, bytes", growth),
    ];
    let wal = wal_before.zip(wal_bytes()).map(per_write);
    details.extend(wal.map(|wal| ("WAL per write, bytes", wal)));
    let verifications = |seconds| per_write(seconds) / verification;
    Cost {
        host: verifications((before.0, after.0)),
        postgres: before.1.zip(after.1).map(verifications),
        round,
        limit_hits: 0.0,
        details,
    }
}

impl Cost {
    /// Reports throughput and CPU time. The `target` is for the host's CPU time.
    pub(crate) fn report_cpu(&self, report: &mut Report, target: Option<f64>) {
        let rate = self.round.writes as f64 / self.round.elapsed.as_secs_f64();
        report.add("writes per second", rate, None);
        let target = target.map(AtMost);
        report.add("host CPU per write, verifications", self.host, target);
        if let Some(postgres) = self.postgres {
            report.add("Postgres CPU per write, verifications", postgres, None);
        }
        // Otherwise the results describe a limit instead of the host.
        if self.limit_hits > 0.0 {
            report.add("limits enforced", self.limit_hits, AtMost(0.0));
        }
    }

    pub(crate) fn report_details(&self, report: &mut Report) {
        for (measure, value) in &self.details {
            report.add(measure, *value, None);
        }
    }
}
