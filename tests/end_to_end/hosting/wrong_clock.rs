//! The binary under libfaketime. SQLite runs in the process, so host and database share the wrong
//! clock.

use std::path::PathBuf;
use std::process::Command;
use std::time::UNIX_EPOCH;

use holdfast::admin_client::AdminClient;
use hyper::Method;
use minca_record::derive::identity_key;
use serde_json::{Value, json};
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions, Connection};
use testkit::{eventually, eventually_eq};

use crate::support::{
    LOG, Process, RunningHost, holdfast, member, scrape_metrics, segment_files, try_member,
};

const DAY: i64 = 86_400;

fn days_from_now(days: i64) -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed() + days * DAY
}

/// A paid host's folder and the file that sets its clock.
struct Machine(tempfile::TempDir);

impl Machine {
    fn new() -> Machine {
        Machine(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn set_clock(&self, days: i64) {
        std::fs::write(self.path("next"), format!("{days:+}d\n")).unwrap();
        std::fs::rename(self.path("next"), self.path("clock")).unwrap();
    }

    fn serve(&self, days: i64) -> RunningHost {
        self.set_clock(days);
        let library = Command::new("faketime")
            .args(["-m", "now", "printenv", "LD_PRELOAD"])
            .output();
        let library = String::from_utf8(library.expect("faketime is installed").stdout).unwrap();
        let mut command = holdfast(&self.path("data"), "serve");
        command
            .env("LD_PRELOAD", library.trim())
            .env("FAKETIME_TIMESTAMP_FILE", self.path("clock"))
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        Process::spawn(command, &self.path("data"), &["--hosting-enabled", "true"]).until_serving()
    }

    async fn pay(&self, id: &str, days: i64) {
        let path = format!("/admin/subscriptions/{id}/paid-until");
        let body = json!({ "paid_until": days_from_now(days) })
            .to_string()
            .into_bytes();
        let client = AdminClient::new(&self.path("data"));
        client
            .call::<Value>(Method::PUT, &path, body)
            .await
            .unwrap();
    }

    /// Runs a sweep and returns how many subscriptions remain.
    async fn sweep(&self) -> i64 {
        let client = AdminClient::new(&self.path("data"));
        let sweep = || client.call::<Value>(Method::POST, "/admin/sweep", Vec::new());
        eventually_eq!(sweep().await.unwrap()["ran"], true);
        self.query("SELECT count(*) FROM subscriptions").await
    }

    async fn query(&self, statement: &'static str) -> i64 {
        let options = SqliteConnectOptions::new().filename(self.path("data/holdfast.sqlite"));
        let mut database = options.connect().await.unwrap();
        let value = sqlx::query_scalar(statement).fetch_one(&mut database).await;
        database.close().await.unwrap();
        value.unwrap()
    }

    /// Ends the current retention period, as a week of running would.
    async fn end_period(&self) {
        self.query("UPDATE retention_clock SET period_end = 0, version = version + 1 RETURNING id")
            .await;
    }

    /// Has the host store a device's three spaces. Returns the subscription.
    async fn subscribe(&self, host: &RunningHost) -> String {
        let (device, url) = (self.path("device"), format!("http://{}", host.address));
        member(&device, &["init"]).await;
        member(&device, &["found", "Notes"]).await;
        let refusal = try_member(&device, &["host", "use", &url])
            .await
            .unwrap_err()
            .to_string();
        let (_, id) = refusal.split_once("Pay for the subscription ").unwrap();
        let (id, _) = id.split_once(' ').unwrap();
        self.pay(id, 90).await;
        member(&device, &["host", "use", &url]).await;
        id.to_owned()
    }

    fn rebuild_database(&self) {
        for suffix in ["", "-wal", "-shm"] {
            let _ = std::fs::remove_file(self.path(&format!("data/holdfast.sqlite{suffix}")));
        }
        assert!(
            holdfast(&self.path("data"), "restore")
                .output()
                .unwrap()
                .status
                .success()
        );
    }

    fn has_logged(&self, text: &str) -> bool {
        std::fs::read_to_string(self.path("data").join(LOG))
            .unwrap()
            .contains(text)
    }
}

async fn has_deleted(host: &RunningHost, kind: &str, count: u32) -> bool {
    let line = format!("minca_host_deletions_total{{kind=\"{kind}\"}} {count}\n");
    scrape_metrics(host.metrics_address).await.contains(&line)
}

#[tokio::test]
async fn a_forward_jump_deletes_nothing_until_it_has_lasted() {
    let machine = Machine::new();
    let host = machine.serve(0);
    machine
        .pay(&identity_key(&[7; 32]).did().to_string(), 90)
        .await;
    machine.set_clock(400);
    assert_eq!(machine.sweep().await, 1);
    assert!(machine.has_logged("ahead of the last confirmed time"));
    host.kill();
    for days in [400, 400, 409, 0] {
        let _host = machine.serve(days);
        assert_eq!(machine.sweep().await, 1);
    }
    assert_eq!(machine.query("SELECT min(number) FROM audit_log").await, 1);

    machine.rebuild_database();
    let host = machine.serve(400);
    assert_eq!(machine.sweep().await, 1);
    machine.end_period().await;
    assert_eq!(machine.sweep().await, 0);
    eventually!(has_deleted(&host, "subscription", 1).await);
    eventually!(has_deleted(&host, "subscription_backup", 1).await);
}

#[tokio::test]
async fn a_deadline_set_by_a_wrong_clock_is_neither_early_nor_unreachable() {
    for days in [-400, 400] {
        let machine = Machine::new();
        let host = machine.serve(0);
        let id = machine.subscribe(&host).await;
        machine.set_clock(days);
        machine.pay(&id, -500).await;
        assert_eq!(machine.sweep().await, 0);
        host.kill();

        let host = machine.serve(0);
        machine.sweep().await;
        let deadline = machine.query("SELECT min(delete_at) FROM spaces").await;
        assert!((days_from_now(0)..days_from_now(8)).contains(&deadline));
        host.kill();

        let host = machine.serve(9);
        for _ in 0..2 {
            machine.sweep().await;
            assert_eq!(
                machine.query("SELECT count(delete_at) FROM spaces").await,
                3
            );
            machine.end_period().await;
        }
        host.kill();
        let host = machine.serve(9);
        eventually!(has_deleted(&host, "space", 3).await);
    }
}

#[tokio::test]
async fn no_deadline_is_set_for_spaces_whose_passes_could_not_be_restored() {
    let machine = Machine::new();
    let host = machine.serve(0);
    machine.subscribe(&host).await;
    let client = AdminClient::new(&machine.path("data"));
    client
        .send(Method::POST, "/admin/flush", Vec::new())
        .await
        .unwrap();
    host.kill();
    for segment in segment_files(&machine.path("data")) {
        std::fs::write(segment, "damaged").unwrap();
    }
    machine.rebuild_database();
    let _host = machine.serve(0);
    machine.sweep().await;
    assert_eq!(
        machine.query("SELECT count(delete_at) FROM spaces").await,
        0
    );
    assert!(machine.has_logged("keeping unreferenced restored spaces"));
}
