//! A real Prometheus server with the chart's rules.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;

use reqwest::{Client, Url};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::eventually;
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};

pub const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../helm/holdfast");

pub const JOB: &str = "holdfast/test";

/// Includes pending alerts, because a test is shorter than most `for` clauses. Omits the alerts
/// that depend on the speed of the machine.
pub const ACTIVE_ALERTS: &str =
    r#"ALERTS{alertname!~"Holdfast(WriteLatencyBudgetBurn|(Cpu|Database)PoolSaturated)"}"#;

/// A Prometheus server with the chart's rules. Dropping it kills the process.
pub struct Prometheus {
    _process: Child,
    /// Bound but not listening, which reserves the port for the server.
    port: TcpSocket,
    folder: TempDir,
    client: Client,
}

impl Prometheus {
    /// Scrapes and evaluates at `interval`, except the rule groups that have their own.
    pub fn start(targets: &[SocketAddr], interval: &str) -> Prometheus {
        let folder = TempDir::with_prefix("holdfast-prometheus-").unwrap();
        let config = json!({
            "global": { "scrape_interval": interval, "evaluation_interval": interval },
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
    pub async fn get(&self, endpoint: &str, query: &str) -> reqwest::Result<Value> {
        let base = format!(
            "http://{}/api/v1/{endpoint}",
            self.port.local_addr().unwrap()
        );
        let url = Url::parse_with_params(&base, [("query", query)]).unwrap();
        let response = self.client.get(url).send().await?.error_for_status()?;
        Ok(response.json::<Value>().await?["data"].take())
    }

    pub async fn query(&self, query: &str) -> Vec<Value> {
        serde_json::from_value(self.get("query", query).await.unwrap()["result"].take()).unwrap()
    }

    /// Waits until each of the `targets` has been scraped again.
    pub async fn until_scraped(&self, targets: usize) {
        let query = format!("timestamp(up == 1) > {}", clock::unix_seconds() + 1);
        let count = |data: Value| data["result"].as_array().map_or(0, Vec::len);
        eventually!(self.get("query", &query).await.map_or(0, count) == targets);
    }

    /// Waits until every group of rules has been evaluated again.
    pub async fn until_evaluated(&self) {
        let evaluations = async || -> Vec<Value> {
            let data = self.get("rules", "").await.unwrap();
            let groups = data["groups"].as_array().unwrap().iter();
            groups
                .map(|group| group["lastEvaluation"].clone())
                .collect()
        };
        let before = evaluations().await;
        assert!(!before.is_empty());
        eventually!(
            evaluations()
                .await
                .iter()
                .zip(&before)
                .all(|(now, then)| now != then)
        );
    }

    /// Asserts that `promtool check metrics` accepts a target's output.
    pub async fn lint(&self, target: SocketAddr) {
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
