//! `holdfast load` against hosts that keep up, refuse the account, lose a write or die.

use std::process::Stdio;

use serde_json::Value;
use testkit::cluster::{Cluster, Role};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::support::{BINARY, RunningHost, expect_failure, expect_success, holdfast};

fn command(url: &str, flags: &str) -> std::process::Command {
    let mut command = std::process::Command::new(BINARY);
    command.args(["load", "--url", url]).args(flags.split(' '));
    command
}

/// A running `holdfast load --json`.
struct Load {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Load {
    fn start(url: &str, flags: &str) -> Load {
        let mut command = Command::from(command(url, flags));
        command.arg("--json").stdout(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        Load { process, lines }
    }

    async fn next_line(&mut self) -> Value {
        serde_json::from_str(&self.lines.next_line().await.unwrap().unwrap()).unwrap()
    }

    /// Waits for a second in which a counter of the live pushes exceeds `count`.
    async fn until_over(&mut self, counter: &str, count: u64) {
        while self.next_line().await["second"]["live"][counter]
            .as_u64()
            .unwrap()
            <= count
        {}
    }

    fn interrupt(&self) {
        let pid = self.process.id().unwrap().to_string();
        expect_success(std::process::Command::new("kill").args(["-INT", &pid]));
    }

    async fn total(mut self, succeeds: bool) -> Value {
        loop {
            if let Some(total) = self.next_line().await.get("total") {
                assert_eq!(
                    self.process.wait().await.unwrap().success(),
                    succeeds,
                    "{total}"
                );
                return total.clone();
            }
        }
    }
}

#[tokio::test]
async fn a_refused_account_follows_the_remedy_and_reads_every_version_back() {
    let folder = tempfile::tempdir().unwrap();
    let host = RunningHost::start(folder.path(), &["--hosting-enabled=true"]);
    let url = host.url.address();
    let flags = format!(
        "--rate 60 --bulk-rate 100 --batch 30 --duration 2s --spaces 3 --grace 60s --account {}",
        folder.path().join("account").display()
    );
    let refusal = expect_failure(&mut command(url, &flags));
    let remedy = refusal.split("`holdfast ").nth(1).expect(&refusal);
    let remedy = remedy.trim().replace("DATE`", "2100-01-01");
    expect_success(&mut holdfast(folder.path(), &remedy));

    // The host answers the second run's requests in several messages.
    for extra in ["--private", "--body-size 5kB"] {
        let flags = format!("{flags} {extra}");
        let total = Load::start(url, &flags).total(true).await;
        for (kind, versions) in [("live", 120), ("bulk", 200)] {
            assert_eq!(total[kind]["stored"], versions, "{total}");
            let [p50, max] = ["p50_ms", "max_ms"].map(|key| total[kind][key].as_f64().unwrap());
            assert!(0.0 < p50 && p50 <= max, "{total}");
        }
        assert_eq!(total["read_back"]["found"], 320, "{total}");
        assert_eq!(total["redials"], 0, "{total}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacknowledged_versions_are_resent_and_a_lost_one_fails_the_run_on_a_cluster() {
    let mut cluster = Cluster::new(BINARY, &["--lease-ttl=60s"]);
    let [first, second, worker] =
        [Role::Front, Role::Front, Role::Worker].map(|role| cluster.define(role));
    cluster.start_all(&[first, second, worker]).await;
    let flags = format!(
        "--url {} --rate 10 --duration 120s --connections 1",
        cluster[second].url_text()
    );
    let mut load = Load::start(&cluster[first].url_text(), &flags);
    load.until_over("stored", 0).await;
    cluster.pause(first);
    load.until_over("unacknowledged", 5).await;
    cluster.kill(first);
    cluster.postgres().run_sql(
        "UPDATE versions SET body = NULL, body_bytes = 0
         WHERE no = 1 AND space = (SELECT space FROM collections WHERE name = 'app.load')",
    );
    load.interrupt();
    let total = load.total(false).await;
    assert_eq!(total["interrupted"], true, "{total}");
    assert_eq!(total["redials"], 1, "{total}");
    assert_eq!(total["live"]["unacknowledged"], 0, "{total}");
    assert_eq!(total["read_back"]["missing"], 1, "{total}");
    assert_eq!(total["read_back"]["unreadable"], 0, "{total}");
}

#[tokio::test]
async fn a_dead_host_fails_the_run_and_every_version_is_accounted_for() {
    let folder = tempfile::tempdir().unwrap();
    let host = RunningHost::start(folder.path(), &[]);
    let mut load = Load::start(host.url.address(), "--rate 10 --duration 120s --grace 0s");
    load.until_over("stored", 0).await;
    host.pause();
    load.until_over("unacknowledged", 5).await;
    host.kill();
    load.interrupt();
    let total = load.total(false).await;
    let count = |name: &str| total["live"][name].as_u64().unwrap();
    assert!(count("unacknowledged") > 0, "{total}");
    assert_eq!(total["unsent"], 1200 - count("sent"));
    assert_eq!(total["read_back"]["unreadable"], count("stored"));
}
