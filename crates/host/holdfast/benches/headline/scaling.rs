//! Writes per second with one, two and four workers. Each worker gets the same small share of a
//! core, so that the workers limit the rate even though all processes run on one machine.

use std::ops::Range;

use futures::future::join_all;
use testkit::raw_client::RawSocket;
use tokio::time::{Duration, Instant};

use crate::cpu_limit::limit_cpu_or_skip;
use crate::deployment::Deployment;
use crate::report::Report;
use crate::tenant::Tenant;
use crate::{Run, scaled};

const WORKER_CORES: f64 = 0.03;
/// Each space has one write in flight. The load grows with the workers, so that each worker can
/// group as many commits in every run.
const SPACES_PER_WORKER: usize = 50;
const WARM_UP: Duration = Duration::from_secs(3);
const MEASURED_SECONDS: usize = 15;

pub(crate) async fn scaling(run: Run, report: &mut Report) {
    let mut rates = Vec::new();
    for (workers, name) in [(1, "1 worker"), (2, "2 workers"), (4, "4 workers")] {
        let Some(rate) = Box::pin(writes_per_second(workers, run, report)).await else {
            return;
        };
        report.add(&format!("writes per second, {name}"), rate, None);
        rates.push(rate);
    }
    report.add(
        "writes per second, 4 workers to 1",
        rates[2] / rates[0],
        None,
    );
}

/// Returns `None` if the workers' CPU time cannot be limited.
async fn writes_per_second(workers: usize, run: Run, report: &mut Report) -> Option<f64> {
    let mut tenants: Vec<_> = (0..workers * SPACES_PER_WORKER).map(Tenant::new).collect();
    let mut deployment = Deployment::new(run, workers, &tenants);
    deployment.start().await;
    let addresses = deployment.addresses().into_iter().cycle();
    let dials = tenants.iter().zip(addresses);
    let sockets = join_all(dials.map(|(tenant, address)| tenant.connect(address))).await;
    let mut sockets: Vec<_> = sockets.into_iter().map(Result::unwrap).collect();

    let mut limits = Vec::new();
    for &worker in &deployment.workers {
        let pid = deployment.cluster[worker].pid();
        limits.push(limit_cpu_or_skip(pid, WORKER_CORES, report)?);
    }
    let duration = Duration::from_secs(scaled(MEASURED_SECONDS, run.scale) as u64);
    let start = Instant::now() + WARM_UP;
    let period = start..start + duration;
    let writers = tenants.iter_mut().zip(&mut sockets);
    let writers = writers.map(|(tenant, socket)| count_writes(tenant, socket, &period));
    let writes: usize = join_all(writers).await.into_iter().sum();
    drop(limits);

    // The host's sums must show that it has every write.
    for (tenant, socket) in tenants.iter().zip(&mut sockets) {
        tenant.hello().call(socket).await.unwrap();
    }
    deployment.cluster.assert_healthy();
    Some(writes as f64 / duration.as_secs_f64())
}

/// Writes until `period` ends, and returns the number of writes that were acknowledged within it.
async fn count_writes(
    tenant: &mut Tenant,
    socket: &mut RawSocket,
    period: &Range<Instant>,
) -> usize {
    let mut count = 0;
    while Instant::now() < period.end {
        tenant.push(1).call(socket).await.unwrap();
        count += usize::from(period.contains(&Instant::now()));
    }
    count
}
