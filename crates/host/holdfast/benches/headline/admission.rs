//! How one worker admits many devices: in a crowd, with a distant database, and into a full space.

use std::net::{Ipv4Addr, SocketAddr};

use minca_record::constitution::Visibility;
use tokio::time::{Duration, Instant, sleep};

use crate::client::TIMEOUT;
use crate::cpu_limit::limit_cpu_or_skip;
use crate::deployment::Deployment;
use crate::fleet::{Arrival, Fleet, Pair, until, until_delivered, warm_up};
use crate::network::Network;
use crate::report::Report;
use crate::report::Target::{AtLeast, AtMost};
use crate::tenant::Tenant;
use crate::{Run, host, scaled};

const CROWD: usize = 2_700;
/// The spaces that have two connected devices before the crowd arrives, and how many of them are
/// written.
const RESIDENT_SPACES: usize = 150;
const WRITERS: usize = 5;
const WRITE_INTERVAL: Duration = Duration::from_secs(5);
const SLOW_WORKER_CORES: f64 = 0.02;
/// Long enough for a waiting handshake to reach the front-end's deadline of 60 s twice.
const SLOW_PERIOD: Duration = Duration::from_secs(130);

/// The number of spaces that open in [`opens`] and [`distant`].
const SPACES: usize = 1_000;
const DATABASE_ROUND_TRIP: Duration = Duration::from_millis(100);
/// [`distant`] ends after this time, even if devices are still waiting.
const DISTANT_PERIOD: Duration = Duration::from_secs(30);

/// More than the default of `sync.peers-per-space`, which is 1,024.
const READERS: usize = 1_100;
const MIN_SERVED_READERS: usize = 1_000;
/// Long enough for a refused device to reach its longest redial delay.
const BACKOFF_PERIOD: Duration = Duration::from_secs(35);
const READERS_PERIOD: Duration = Duration::from_secs(30);

/// 2,700 devices, each with its own space, dial a slow worker at once. That worker already has 300
/// devices.
pub(crate) async fn crowd(run: Run, report: &mut Report) {
    let crowd_size = scaled(CROWD, run.scale);
    let size = crowd_size + scaled(RESIDENT_SPACES, run.scale).max(WRITERS);
    let mut tenants: Vec<_> = (0..size).map(Tenant::new).collect();
    let mut deployment = Deployment::new(run, 1, &tenants);
    deployment.start().await;
    let mut residents = Fleet::new(Arrival::Paced);
    let add_pair = |tenant| residents.add_pair(tenant, deployment.addresses());
    let mut pairs: Vec<_> = tenants.drain(crowd_size..).map(add_pair).collect();
    warm_up(&residents, &mut pairs).await;
    let pid = deployment.cluster[deployment.workers[0]].pid();
    let Some(limit) = limit_cpu_or_skip(pid, SLOW_WORKER_CORES, report) else {
        return;
    };
    let started = Instant::now();
    let mut fleet = dial_at_once(tenants, &deployment);
    let mut deliveries = Vec::new();
    loop {
        deliveries.extend(pairs[..WRITERS].iter_mut().map(Pair::write));
        if fleet.until_connected(WRITE_INTERVAL).await || started.elapsed() >= SLOW_PERIOD {
            break;
        }
    }
    let admitted = fleet.connected() as f64;
    let slow_seconds = started.elapsed().as_secs_f64();
    // The remaining devices connect at full speed, so that all of their dials are counted.
    drop(limit);
    fleet.until_connected(TIMEOUT).await;

    let dials = fleet.dials() as f64 / fleet.size() as f64;
    report.add("dials per device", dials, AtMost(1.1));
    report.add(
        "disconnects of the earlier devices",
        residents.disconnects() as f64,
        AtMost(0.0),
    );
    report.add("disconnects in the crowd", fleet.disconnects() as f64, None);
    let missing = until_delivered(&deliveries).await;
    report.add("writes that did not arrive", missing as f64, AtMost(0.0));
    let delays = deliveries
        .iter()
        .filter_map(|delivery| delivery.time_to_arrive());
    report.add(
        "longest delay of a write, s",
        delays.max().unwrap_or_default().as_secs_f64(),
        None,
    );
    let log = deployment.cluster[deployment.workers[0]].log();
    report.add(
        "links that the worker lost",
        log.matches("lost the link").count() as f64,
        AtMost(0.0),
    );
    report.add("time with a slow worker, s", slow_seconds, None);
    report.add("devices admitted in that time", admitted, None);
    report_connected(&fleet, report);
    residents.assert_healthy();
    fleet.assert_healthy();
    deployment.cluster.assert_healthy();
}

/// 1,000 devices, each with its own space, dial at once. The count includes the statements of
/// background jobs, which is why the worker runs at full speed.
pub(crate) async fn opens(run: Run, report: &mut Report) {
    let tenants: Vec<_> = (0..scaled(SPACES, run.scale)).map(Tenant::new).collect();
    let mut deployment = Deployment::new(run, 1, &tenants);
    host::count_statements(deployment.cluster.postgres());
    deployment.start().await;
    let before = host::statements(deployment.cluster.postgres());
    let started = Instant::now();
    let mut fleet = dial_at_once(tenants, &deployment);
    fleet.until_connected(TIMEOUT).await;
    let seconds = started.elapsed().as_secs_f64();
    let statements = host::statements(deployment.cluster.postgres()) - before;

    let per_open = statements / fleet.connected() as f64;
    report.add("statements per open", per_open, AtMost(1.0));
    report.add("time until all devices are connected, s", seconds, None);
    report_connected(&fleet, report);
    fleet.assert_healthy();
    deployment.cluster.assert_healthy();
}

/// Like [`opens`], with the database 100 ms away from all nodes.
pub(crate) async fn distant(run: Run, report: &mut Report) {
    let tenants: Vec<_> = (0..scaled(SPACES, run.scale)).map(Tenant::new).collect();
    let mut deployment = Deployment::new(run, 1, &tenants);
    let cluster = &mut deployment.cluster;
    host::count_statements(cluster.postgres());
    let postgres = SocketAddr::from((Ipv4Addr::LOCALHOST, cluster.postgres().port()));
    let network = Network::start(postgres);
    let url = cluster.database_url();
    let url = url.replace(&postgres.to_string(), &network.proxy.address().to_string());
    let flag = format!("--store-url={url}");
    for &node in deployment.fronts.iter().chain(&deployment.workers) {
        cluster.set_flags(node, &[flag.as_str()]);
    }
    deployment.start().await;
    assert!(
        network.proxy.traffic().bytes() > 0,
        "the nodes bypass the proxy"
    );
    network.proxy.set_latency(DATABASE_ROUND_TRIP / 2);

    let before = host::statements(deployment.cluster.postgres());
    let started = Instant::now();
    let mut fleet = dial_at_once(tenants, &deployment);
    fleet.until_connected(DISTANT_PERIOD).await;
    let opened = fleet.connected() as f64;
    let round_trips = started.elapsed().div_duration_f64(DATABASE_ROUND_TRIP);
    let statements = host::statements(deployment.cluster.postgres()) - before;

    let measure = "opens per database round-trip time";
    report.add(measure, opened / round_trips, AtLeast(10.0));
    report.add("opened spaces", opened, None);
    report.add("statements per open", statements / opened, None);
    fleet.assert_healthy();
    deployment.cluster.assert_healthy();
}

/// 1,100 non-members read one public space, which has no room for all of them.
pub(crate) async fn readers(run: Run, report: &mut Report) {
    let mut founder = Tenant::with_visibility(0, Visibility::Public);
    let mut deployment = Deployment::new(run, 1, std::slice::from_ref(&founder));
    deployment.start().await;
    let addresses = deployment.addresses();
    let mut fleet = Fleet::new(Arrival::Paced);
    let readers: Vec<_> = (1..=READERS)
        .map(|number| fleet.add(founder.stranger(number), addresses[number % 2]))
        .collect();
    let has_filled = until(TIMEOUT, || fleet.connected() >= MIN_SERVED_READERS).await;
    assert!(has_filled, "only {} readers connected", fleet.connected());
    sleep(BACKOFF_PERIOD).await;

    let dials_before = fleet.dials();
    sleep(READERS_PERIOD).await;
    let rate = (fleet.dials() - dials_before) as f64 / READERS_PERIOD.as_secs_f64();
    report.add("handshakes per second", rate, AtMost(5.0));

    // The founder must still get a place, and the readers that have one must be served.
    let version = founder.write_new_record();
    fleet.add(founder, addresses[0]).write(&version);
    let served = || {
        let arrivals = readers
            .iter()
            .map(|reader| reader.received_at(version.id()));
        arrivals.flatten().count()
    };
    until(TIMEOUT, || served() >= MIN_SERVED_READERS).await;
    let target = AtLeast(MIN_SERVED_READERS as f64);
    report.add(
        "readers that receive a member's write",
        served() as f64,
        target,
    );
    fleet.assert_healthy();
    deployment.cluster.assert_healthy();
}

/// Starts one device per tenant, alternating between the front-ends.
fn dial_at_once(tenants: Vec<Tenant>, deployment: &Deployment) -> Fleet {
    let mut fleet = Fleet::new(Arrival::AtOnce);
    let addresses = deployment.addresses().into_iter().cycle();
    for (tenant, address) in tenants.into_iter().zip(addresses) {
        fleet.add(tenant, address);
    }
    fleet
}

fn report_connected(fleet: &Fleet, report: &mut Report) {
    let target = AtLeast(fleet.size() as f64);
    report.add("connected devices", fleet.connected() as f64, target);
}
