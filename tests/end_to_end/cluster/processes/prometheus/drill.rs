//! Causes outages, and checks that the first screen of *Overview* blames the right part.
//!
//! The lease and the scrape interval have their defaults, so the printed delays are those of an
//! installation.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use testkit::cluster::{Cluster, NodeId, Role, Route};
use testkit::garage_server::{BUCKET, OWNER, REGION, fresh_prefix, garage};
use testkit::host_process::Process;
use testkit::tcp_proxy::TcpProxy;

use super::dashboard::Dashboard;
use crate::cluster::load::Load;
use crate::cluster::{TIMEOUT, log, until};
use crate::support::prometheus::Prometheus;
use crate::support::{BINARY, holdfast};

const PARTS: [&str; 4] = ["Front-ends", "Workers", "Database", "Bucket"];
const SYNC: &str = "Spaces that can sync";
const FILES: &str = "Files and sign-ups";

/// The alert that pages for each part.
const PAGES: [(&str, &str); 4] = [
    ("Front-ends", "NoFrontEnd"),
    ("Workers", "NoShardOwner"),
    ("Database", "DatabaseDown"),
    ("Bucket", "BucketDown"),
];

type Colors = BTreeMap<String, String>;

struct Screen {
    prometheus: Prometheus,
    overview: Dashboard,
}

impl Screen {
    async fn open(targets: &[std::net::SocketAddr]) -> Screen {
        let prometheus = Prometheus::start(targets, "15s");
        until("Prometheus starts", async || {
            prometheus.get("query", "up").await.is_ok()
        })
        .await;
        Screen {
            prometheus,
            overview: Dashboard::overview(),
        }
    }

    /// Waits for `condition`, and asserts that no part except `suspect` is red meanwhile.
    async fn until(&self, suspect: Option<&str>, condition: impl Fn(&Colors) -> bool) -> Duration {
        let started = Instant::now();
        loop {
            let colors = self.overview.colors(&self.prometheus).await;
            for part in PARTS.into_iter().filter(|part| Some(*part) != suspect) {
                assert_ne!(colors[part], "red", "{part} is blamed: {colors:#?}");
            }
            if condition(&colors) {
                return started.elapsed();
            }
            assert!(started.elapsed() < 2 * TIMEOUT, "{colors:#?}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn until_healthy(&self, suspect: Option<&str>) {
        let is_healthy = |colors: &Colors| {
            let mut tiles = PARTS.into_iter().chain([SYNC, FILES]);
            tiles.all(|tile| colors[tile] == "green")
        };
        let delay = self.until(suspect, is_healthy).await;
        log(format_args!("drill: green after {delay:.0?}"));
    }

    /// Waits until `part` is red, the effect on users shows, and only that part's page is pending.
    async fn until_blamed(&self, part: &str, fault: &str) {
        let delay = self.until(Some(part), |colors| colors[part] == "red").await;
        log(format_args!("drill: {part} {fault}: red after {delay:.0?}"));
        let sync = if part == "Bucket" { "green" } else { "red" };
        self.until(Some(part), |colors| {
            let is_right =
                |(other, page): &(&str, &str)| colors.contains_key(*page) == (*other == part);
            colors[SYNC] == sync && colors[FILES] == "red" && PAGES.iter().all(is_right)
        })
        .await;
    }

    async fn assert_no_tile_is(&self, color: &str) {
        for dashboard in Dashboard::all() {
            let colors = dashboard.colors(&self.prometheus).await;
            assert!(colors.values().all(|shown| shown != color), "{colors:#?}");
        }
    }
}

fn on_route(cluster: &Cluster, nodes: &[NodeId], route: Route, action: fn(&TcpProxy)) {
    for &node in nodes {
        action(cluster[node].proxy(route));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_outage_of_a_loaded_cluster_turns_its_own_part_red() {
    let mut cluster = Cluster::new(BINARY, &["--lease-ttl=15s"]);
    let fronts = [Role::Front; 2].map(|role| cluster.define(role));
    let workers = [Role::Worker; 2].map(|role| cluster.define(role));
    let nodes = [fronts, workers].concat();
    let targets: Vec<_> = nodes
        .iter()
        .map(|node| cluster[*node].metrics_address())
        .collect();
    let screen = Screen::open(&targets).await;
    screen.assert_no_tile_is("green").await;
    cluster.start_all(&nodes).await;
    let mut load = Load::start(&cluster, &fronts, 1200).await;
    screen.until_healthy(None).await;

    on_route(&cluster, &nodes, Route::Bucket, TcpProxy::reset);
    screen.until_blamed("Bucket", "stopped").await;
    on_route(&cluster, &nodes, Route::Bucket, TcpProxy::heal);
    screen.until_healthy(Some("Bucket")).await;

    cluster.postgres().stop();
    screen.until_blamed("Database", "stopped").await;
    // A process that starts during the outage must name the database too.
    cluster.kill(workers[0]);
    cluster.spawn(workers[0]);
    let restarted = format!(
        r#"minca_host_storage_healthy{{part="database", instance="{}"}} == 0
            and on (instance) changes(process_start_time_seconds[5m]) > 0"#,
        cluster[workers[0]].metrics_address()
    );
    until("the new process reports the outage", async || {
        !screen.prometheus.query(&restarted).await.is_empty()
    })
    .await;
    cluster.postgres().start_again();
    screen.until_healthy(Some("Database")).await;

    for worker in workers {
        cluster.kill(worker);
    }
    screen.until_blamed("Workers", "stopped").await;
    cluster.start_all(&workers).await;
    screen.until_healthy(Some("Workers")).await;

    for (part, route) in [("Bucket", Route::Bucket), ("Database", Route::Postgres)] {
        on_route(&cluster, &nodes, route, TcpProxy::blackhole);
        screen.until_blamed(part, "hanging").await;
        on_route(&cluster, &nodes, route, TcpProxy::heal);
        screen.until_healthy(Some(part)).await;
    }

    screen
        .until(None, |colors| colors["Availability"] == "red")
        .await;
    load.until_served().await;
    load.finish().await;
    cluster.assert_healthy();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_host_on_sqlite_shows_nothing_red_until_its_bucket_hangs() {
    let folder = tempfile::tempdir().unwrap();
    let bucket = TcpProxy::start(garage().address());
    let flags = [
        format!("--bucket-url=s3://{BUCKET}/{}", fresh_prefix()),
        format!("--bucket-endpoint=http://{}", bucket.address()),
        format!("--bucket-region={REGION}"),
        format!("--bucket-key-id={}", OWNER.0),
        "--bucket-allow-http=true".to_owned(),
    ];
    let mut serve = holdfast(folder.path(), "serve");
    serve.args(flags).env("HOLDFAST_BUCKET_SECRET", OWNER.1);
    let host = Process::spawn(serve, folder.path(), &[]).until_serving();
    let screen = Screen::open(&[host.metrics_address]).await;
    screen.until_healthy(None).await;
    screen.assert_no_tile_is("red").await;

    bucket.blackhole();
    screen
        .until_blamed("Bucket", "hanging on an idle host")
        .await;
    bucket.heal();
    screen.until_healthy(Some("Bucket")).await;
}
