//! Runs the chart's dashboards and alerting rules on a real Prometheus that scrapes a cluster.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Instant;

use reqwest::{Client, Url};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::cluster::{Cluster, Role};
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};
use tokio::sync::watch;

use super::flush;
use crate::cluster::team::Team;
use crate::cluster::{POLL_INTERVAL, TIMEOUT, log, until};
use crate::support::BINARY;

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../helm/holdfast");

const JOB: &str = "holdfast/test";

/// Includes pending alerts, because the test is shorter than most `for` clauses. Omits the alerts
/// that depend on the speed of the machine.
const ACTIVE_ALERTS: &str =
    r#"ALERTS{alertname!~"Holdfast(WriteLatencyBudgetBurn|(Cpu|Database)PoolSaturated)"}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dashboards_and_alerts_match_a_loaded_cluster() {
    // Some of the billing dashboard's metrics exist only with a free tier.
    let flags = [
        "--lease-ttl=2m",
        "--hosting-free=false",
        "--billing-price-per-gb=0.10",
        "--free-tier-enabled=true",
    ];
    let mut cluster = Cluster::new(BINARY, &flags);
    let nodes = [Role::Front, Role::Worker, Role::Worker].map(|role| cluster.define(role));
    let [front, first, second] = nodes;
    let targets = nodes.map(|node| cluster[node].metrics_address());
    let prometheus = Prometheus::start(&targets);
    cluster.start_all(&[front, first]).await;
    // A rate needs a sample from before the load.
    let scraped = "minca_host_handshakes_total and on () minca_host_commits_total";
    until("Prometheus scrapes the cluster", async || {
        prometheus
            .get("query", scraped)
            .await
            .is_ok_and(|data| data["result"] != json!([]))
    })
    .await;

    let rounds = watch::Sender::new(());
    let team = Team::create(&cluster, [front; 2]).await;
    let writing = tokio::spawn(team.run(rounds.subscribe()));
    rounds.send_replace(());
    let load = format!(
        "load --url {} --spaces 8 --rate 20 --duration 5s",
        cluster[front].url_text()
    );
    cluster.run(front, &load).await;
    drop(rounds);
    let mut team = writing.await.unwrap();
    Box::pin(team.assert_converges()).await;
    flush(&cluster, front).await;
    cluster.start(second).await;
    cluster.until_balanced().await;
    Box::pin(team.assert_served()).await;
    log("load finished");

    for target in targets {
        prometheus.lint(target).await;
    }
    let started = Instant::now();
    loop {
        let mut problems = dashboard_problems(&prometheus).await;
        problems.extend(rule_problems(&prometheus).await);
        if problems.is_empty() {
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "{problems:#?}");
        tokio::time::sleep(10 * POLL_INTERVAL).await;
    }
    cluster.assert_healthy();
}

/// Every query must return a number, with the labels that its legend uses.
async fn dashboard_problems(prometheus: &Prometheus) -> Vec<String> {
    let mut problems = Vec::new();
    let mut queries = 0;
    for file in fs::read_dir(format!("{CHART}/dashboards")).unwrap() {
        let dashboard: Value =
            serde_json::from_slice(&fs::read(file.unwrap().path()).unwrap()).unwrap();
        for variable in
            items(&dashboard["templating"]["list"]).filter(|item| item["type"] == "query")
        {
            let query = text(&variable["query"]);
            let (metric, label) = between(query, "label_values(", ")")
                .next()
                .unwrap()
                .split_once(", ")
                .unwrap();
            if !prometheus
                .query(metric)
                .await
                .iter()
                .any(|series| series["metric"][label] == JOB)
            {
                problems.push(format!("{query} does not offer {JOB}"));
            }
        }
        for target in items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"])) {
            let query = text(&target["expr"])
                .replace("$job", JOB)
                .replace("$__rate_interval", "10m")
                .replace("$__range", "10m");
            // A healthy cluster has no alerts, and nothing but zeros for some labels.
            let query = query.trim_end_matches(" > 0").to_owned();
            if query.contains("ALERTS") {
                assert_eq!(prometheus.query(&query).await, Vec::<Value>::new());
                continue;
            }
            assert!(
                !query.contains("vector("),
                "a default hides missing data: {query}"
            );
            let legend = target["legendFormat"].as_str().unwrap_or_default();
            let has_data = prometheus.query(&query).await.iter().any(|series| {
                text(&series["value"][1])
                    .parse::<f64>()
                    .unwrap()
                    .is_finite()
                    && between(legend, "{{", "}}").all(|label| series["metric"][label].is_string())
            });
            if !has_data {
                problems.push(format!("no data for {legend:?}: {query}"));
            }
            queries += 1;
        }
    }
    assert!(queries > 0);
    problems
}

/// Every rule must evaluate, select series that exist, and be inactive.
async fn rule_problems(prometheus: &Prometheus) -> Vec<String> {
    let mut problems = Vec::new();
    let mut probes = BTreeSet::new();
    let data = prometheus.get("rules", "").await.unwrap();
    for rule in items(&data["groups"]).flat_map(|group| items(&group["rules"])) {
        if rule["health"] != "ok" {
            problems.push(format!(
                "{} is not evaluated: {}",
                rule["name"], rule["lastError"]
            ));
        }
        let selectors: Vec<_> = selectors(text(&rule["query"])).collect();
        for (metric, matchers) in &selectors {
            probes.insert(format!("{metric}{{{matchers}}}"));
            // A misspelt value goes unnoticed in a negation, or as one of several alternatives.
            for matcher in matchers.split(',') {
                let (label, values) = matcher.split_once('"').unwrap();
                let label = label.trim_end_matches(['=', '!', '~']);
                for value in values.trim_end_matches('"').split('|') {
                    probes.insert(format!(r#"{metric}{{{label}=~"{value}"}}"#));
                }
            }
        }
        for label in between(text(&rule["annotations"]["description"]), "$labels.", " ") {
            probes.insert(format!(r#"{}{{{label}!=""}}"#, selectors[0].0));
        }
    }
    // This cluster has no TLS. `deployment::tls` checks that series.
    probes
        .retain(|probe| !probe.starts_with("minca_host_tls_certificate_expiry_timestamp_seconds{"));
    assert!(!probes.is_empty());
    for probe in probes {
        if prometheus.query(&probe).await.is_empty() {
            problems.push(format!(
                "a rule expects a series that does not exist: {probe}"
            ));
        }
    }
    for alert in prometheus.query(ACTIVE_ALERTS).await {
        problems.push(format!("active alert: {}", alert["metric"]));
    }
    problems
}

/// The metric name and matchers of each `name{matchers}` in a query.
fn selectors(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('}').filter_map(|part| {
        let (before, matchers) = part.split_once('{')?;
        Some((before.rsplit([' ', '(']).next()?, matchers))
    })
}

fn between<'a>(text: &'a str, start: &'a str, end: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(start)
        .skip(1)
        .map(move |rest| rest.split_once(end).unwrap().0)
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(string: &Value) -> &str {
    string.as_str().unwrap()
}

/// A Prometheus server with the chart's rules. Dropping it kills the process.
struct Prometheus {
    _process: Child,
    /// Bound but not listening, which reserves the port for the server.
    port: TcpSocket,
    folder: TempDir,
    client: Client,
}

impl Prometheus {
    fn start(targets: &[SocketAddr]) -> Prometheus {
        let folder = TempDir::with_prefix("holdfast-prometheus-").unwrap();
        let config = json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "2s" },
            "rule_files": [format!("{CHART}/rules/alerts.yaml")],
            "scrape_configs": [{ "job_name": JOB, "static_configs": [{ "targets": targets }] }],
        });
        fs::write(folder.path().join("config.yaml"), config.to_string()).unwrap();
        let port = TcpSocket::new_v4().unwrap();
        port.set_reuseaddr(true).unwrap();
        port.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        testkit::services::require("prometheus");
        let version = std::process::Command::new("prometheus")
            .arg("--version")
            .output();
        version.expect("prometheus is on PATH");
        let process = Command::new("setpriv")
            .args([
                "--pdeathsig",
                "KILL",
                "--",
                "prometheus",
                "--log.level=warn",
            ])
            .args(["--config.file=config.yaml", "--storage.tsdb.path=data"])
            .arg(format!(
                "--web.listen-address={}",
                port.local_addr().unwrap()
            ))
            .current_dir(folder.path())
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn();
        Prometheus {
            _process: process.unwrap(),
            port,
            folder,
            client: outbound::client_builder(&[])
                .unwrap()
                .no_proxy()
                .build()
                .unwrap(),
        }
    }

    /// The `data` of an API response. The error includes the query.
    async fn get(&self, endpoint: &str, query: &str) -> reqwest::Result<Value> {
        let base = format!(
            "http://{}/api/v1/{endpoint}",
            self.port.local_addr().unwrap()
        );
        let url = Url::parse_with_params(&base, [("query", query)]).unwrap();
        let response = self.client.get(url).send().await?.error_for_status()?;
        Ok(response.json::<Value>().await?["data"].take())
    }

    async fn query(&self, query: &str) -> Vec<Value> {
        serde_json::from_value(self.get("query", query).await.unwrap()["result"].take()).unwrap()
    }

    /// Asserts that `promtool check metrics` accepts a target's output.
    async fn lint(&self, target: SocketAddr) {
        let response = self
            .client
            .get(format!("http://{target}/metrics"))
            .send()
            .await
            .unwrap();
        let path = self.folder.path().join("metrics.txt");
        fs::write(
            &path,
            response.error_for_status().unwrap().bytes().await.unwrap(),
        )
        .unwrap();
        let output = Command::new("promtool")
            .args(["check", "metrics"])
            .stdin(File::open(path).unwrap())
            .output()
            .await
            .expect("promtool is on PATH");
        assert!(output.status.success(), "{output:?}");
    }
}
