//! Holdfast as a scenario's host: one process or a cluster, free, private or paid.

use std::net::SocketAddr;

use clock::unix_seconds;
use tempfile::{NamedTempFile, TempDir};
use testkit::cluster::{Cluster, NodeId, Role};
use testkit::port::{ReservedPort, reserve_port};
use testkit::stripe_server::{SECRET_KEY, StripeServer, WEBHOOK_SECRET, deliver};

use super::{earlier_twin, scenario};
use crate::support::prometheus::{ACTIVE_ALERTS, Prometheus};
use crate::support::{BINARY, RunningHost, expect_success, holdfast, scrape_metrics};

/// The series that stay at zero while the host refuses, drops and stalls nothing.
const TROUBLE: [&str; 10] = [
    r#"minca_host_versions_total{result="refused"}"#,
    r#"minca_host_versions_total{result="withdrawn"}"#,
    r#"minca_host_verifications_total{result="invalid"}"#,
    r#"minca_host_file_fetches_total{result="corrupt"}"#,
    r#"minca_host_socket_closes_total{code="4000"}"#,
    "minca_host_versions_dropped_total",
    "minca_host_stalled_spaces",
    "minca_host_sync_limit_hits_total",
    "minca_host_connection_limit_hits_total",
    "minca_host_mailbox_limit_hits_total",
];

const STORED: &str = r#"minca_host_versions_total{result="stands"}"#;

#[derive(Clone, Copy)]
pub enum Store {
    Sqlite,
    /// A front-end and two workers, on Postgres and Garage.
    Cluster,
}

#[derive(Clone, Copy)]
pub enum Pricing {
    Free,
    /// Free for the accounts that the operator admits.
    Private,
    Paid,
}

pub enum Host {
    Single {
        process: Option<Box<RunningHost>>,
        flags: Vec<String>,
        port: ReservedPort,
        folder: TempDir,
    },
    Cluster {
        cluster: Box<Cluster>,
        /// The front-end comes first.
        nodes: [NodeId; 3],
    },
}

impl Host {
    /// Asserts that the scenario `name` passes, that the host counts no trouble, and that no alert
    /// is pending unless the scenario has killed the host.
    pub async fn check(name: &str, store: Store, pricing: Pricing) {
        scenario::installation();
        let stripe = StripeServer::start().await;
        stripe.serve_pages();
        let secrets = [SECRET_KEY, WEBHOOK_SECRET].map(|secret| {
            let file = NamedTempFile::new().unwrap();
            std::fs::write(&file, secret).unwrap();
            file
        });
        let mut host = Host::define(store, |url| flags(pricing, url, &stripe, &secrets));
        host.start().await;

        let address = host.address();
        let targets = host.metrics_addresses();
        let mut prometheus = Some(Prometheus::start(&targets, "2s"));
        // A rate needs a sample from before the scenario.
        prometheus
            .as_ref()
            .unwrap()
            .until_scraped(targets.len())
            .await;

        let mut stored = 0;
        scenario::run(name, address, async |request| match request {
            "kill" => {
                stored += host.check_metrics().await;
                prometheus = None;
                host.kill();
            }
            "start" => host.start().await,
            _ if let Some(admin) = request.strip_prefix("admin ") => host.admin(admin),
            _ if let Some(twin) = request.strip_prefix("write-earlier-twin ") => {
                earlier_twin::write(twin);
            }
            _ => {
                let checkout = request.strip_prefix("pay ").expect(request);
                for event in stripe.complete(checkout).events {
                    assert_eq!(deliver(address, &event, unix_seconds()).await.status, 200);
                }
            }
        })
        .await;

        stored += host.check_metrics().await;
        assert!(stored > 0, "the host stored nothing");
        if let Some(prometheus) = prometheus {
            prometheus.until_scraped(targets.len()).await;
            prometheus.until_evaluated().await;
            let alerts = prometheus.query(ACTIVE_ALERTS).await;
            assert!(alerts.is_empty(), "{alerts:#?}");
        }
        if let Host::Cluster { cluster, .. } = &mut host {
            cluster.assert_healthy();
        }
    }

    /// `flags` is given the host's public address.
    fn define(store: Store, flags: impl FnOnce(&str) -> Vec<String>) -> Host {
        match store {
            Store::Sqlite => {
                let port = reserve_port();
                let mut flags = flags(&format!("http://{}", port.address()));
                flags.push(format!("--listen={}", port.address()));
                Host::Single {
                    process: None,
                    flags,
                    port,
                    folder: tempfile::tempdir().unwrap(),
                }
            }
            Store::Cluster => {
                let flags = flags("https://host.example");
                let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
                let mut cluster = Box::new(Cluster::new(BINARY, &flags));
                let roles = [Role::Front, Role::Worker, Role::Worker];
                let nodes = roles.map(|role| cluster.define(role));
                Host::Cluster { cluster, nodes }
            }
        }
    }

    fn address(&self) -> SocketAddr {
        match self {
            Host::Single { port, .. } => port.address(),
            Host::Cluster { cluster, nodes } => cluster[nodes[0]].address(),
        }
    }

    async fn start(&mut self) {
        match self {
            Host::Single {
                process,
                flags,
                folder,
                ..
            } => {
                let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
                *process = Some(Box::new(RunningHost::start(folder.path(), &flags)));
            }
            Host::Cluster { cluster, nodes } => {
                cluster.start_all(nodes).await;
                cluster.until_balanced().await;
            }
        }
    }

    fn kill(&mut self) {
        match self {
            Host::Single { process, .. } => process.take().unwrap().kill(),
            Host::Cluster { cluster, nodes } => {
                for &node in &*nodes {
                    cluster.kill(node);
                }
            }
        }
    }

    /// Runs `holdfast admin`. `request` is a JSON list of a file for the output, and the arguments.
    fn admin(&self, request: &str) {
        let Host::Single { folder, .. } = self else {
            panic!("only a single host has a data folder");
        };
        let words: Vec<String> = serde_json::from_str(request).unwrap();
        let [file, command, arguments @ ..] = &words[..] else {
            panic!("no command in {request}");
        };
        let mut admin = holdfast(folder.path(), &format!("admin {command}"));
        std::fs::write(file, expect_success(admin.args(arguments))).unwrap();
    }

    fn metrics_addresses(&self) -> Vec<SocketAddr> {
        match self {
            Host::Single { process, .. } => vec![process.as_ref().unwrap().metrics_address],
            Host::Cluster { cluster, nodes } => {
                nodes.map(|node| cluster[node].metrics_address()).to_vec()
            }
        }
    }

    /// Asserts that no process has counted trouble, and returns how many versions they accepted.
    async fn check_metrics(&self) -> u64 {
        let mut metrics = String::new();
        for address in self.metrics_addresses() {
            metrics += &scrape_metrics(address).await;
        }

        let trouble: Vec<&str> = metrics
            .lines()
            .filter(|line| TROUBLE.iter().any(|series| line.starts_with(series)))
            .filter(|line| !line.ends_with(" 0"))
            .collect();
        assert!(trouble.is_empty(), "{trouble:#?}");

        metrics
            .lines()
            .filter_map(|line| line.strip_prefix(STORED))
            .map(|count| count.trim().parse::<u64>().unwrap())
            .sum()
    }
}

fn flags(
    pricing: Pricing,
    url: &str,
    stripe: &StripeServer,
    secrets: &[NamedTempFile; 2],
) -> Vec<String> {
    let [key, webhook] = secrets.each_ref().map(|file| file.path().display());
    // Sockets are then parked and woken within a scenario.
    let mut flags = vec!["--space-idle-timeout=2s".to_owned()];
    match pricing {
        Pricing::Free => {}
        Pricing::Private => flags.push("--hosting-approval=true".to_owned()),
        Pricing::Paid => flags.extend([
            "--hosting-enabled=true".to_owned(),
            "--hosting-free=false".to_owned(),
            format!("--hosting-url={url}"),
            "--billing-price-per-gb=0.10".to_owned(),
            "--free-tier-enabled=false".to_owned(),
            format!("--stripe-api-url={}", stripe.url()),
            format!("--stripe-secret-key-file={key}"),
            format!("--stripe-webhook-secret-file={webhook}"),
        ]),
    }
    flags
}
