//! How many devices lose their socket when the workers change. Three workers serve 1,000 mostly
//! idle devices, two per space and on different front-ends.

use testkit::cluster::Role;
use tokio::time::{Duration, sleep};

use crate::deployment::Deployment;
use crate::fleet::{Arrival, Delivery, Fleet, Pair, until_delivered, warm_up};
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::tenant::Tenant;
use crate::{Run, scaled};

const SPACES: usize = 500;
const WORKERS: usize = 3;
const WRITES_PER_SECOND: u32 = 3;
/// The Helm chart's `minReadySeconds` for workers.
const MIN_READY: Duration = Duration::from_secs(5);
/// How long the devices write before the change, and after the shards are balanced again.
const MARGIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
enum Change {
    Restart,
    Crash,
    Growth,
}

/// All workers are replaced as the Helm chart does it: each stops once its replacement is ready.
pub(crate) async fn restart(run: Run, report: &mut Report) {
    Box::pin(measure(Change::Restart, run, report)).await;
}

/// One worker is killed and replaced.
pub(crate) async fn crash(run: Run, report: &mut Report) {
    Box::pin(measure(Change::Crash, run, report)).await;
}

/// A fourth worker starts.
pub(crate) async fn growth(run: Run, report: &mut Report) {
    Box::pin(measure(Change::Growth, run, report)).await;
}

async fn measure(change: Change, run: Run, report: &mut Report) {
    let tenants: Vec<_> = (0..scaled(SPACES, run.scale)).map(Tenant::new).collect();
    let mut deployment = Deployment::new(run, WORKERS, &tenants);
    deployment.start().await;
    let mut fleet = Fleet::new(Arrival::Paced);
    let mut pairs: Vec<_> = tenants
        .into_iter()
        .map(|tenant| fleet.add_pair(tenant, deployment.addresses()))
        .collect();
    warm_up(&fleet, &mut pairs).await;

    let disconnects_before = fleet.disconnects();
    let mut deliveries = Vec::new();
    tokio::select! {
        () = apply(change, &mut deployment) => {}
        () = keep_writing(&mut pairs, &mut deliveries) => {}
    }
    // A last write in every space finds the sockets that are open but that no worker serves.
    deliveries.extend(pairs.iter_mut().map(Pair::write));
    let missing = until_delivered(&deliveries).await;

    let disconnects = (fleet.disconnects() - disconnects_before) as f64;
    let per_device = disconnects / fleet.size() as f64;
    report.add("disconnects per device", per_device, AtMost(0.02));
    report.add("disconnects", disconnects, None);
    let measure = "writes that did not reach their reader";
    report.add(measure, missing as f64, AtMost(0.0));
    let slowest = deliveries.iter().filter_map(Delivery::time_to_arrive).max();
    let seconds = slowest.unwrap_or_default().as_secs_f64();
    report.add(
        "longest time until a write reached its reader, s",
        seconds,
        None,
    );
    fleet.assert_healthy();
    deployment.cluster.assert_healthy();
}

async fn apply(change: Change, deployment: &mut Deployment) {
    let cluster = &mut deployment.cluster;
    sleep(MARGIN).await;
    match change {
        Change::Restart => {
            for &old in &deployment.workers {
                cluster.add(Role::Worker).await;
                sleep(MIN_READY).await;
                cluster.stop(old).await;
            }
        }
        Change::Crash => {
            cluster.kill(deployment.workers[0]);
            cluster.add(Role::Worker).await;
        }
        Change::Growth => {
            cluster.add(Role::Worker).await;
        }
    }
    cluster.until_balanced().await;
    sleep(MARGIN).await;
}

/// Writes in random spaces until it is cancelled.
async fn keep_writing(pairs: &mut [Pair], deliveries: &mut Vec<Delivery>) {
    loop {
        let index = rand::random_range(..pairs.len());
        deliveries.push(pairs[index].write());
        sleep(Duration::from_secs(1) / WRITES_PER_SECOND).await;
    }
}
