//! Holdfast's clients with the real `minca host`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use client_cli::demo::{DemoOptions, run_demo};
use minca_client::advanced::hosts::Trial;
use minca_client::{Account, Space};
use minca_record::url::NodeUrl;
use tempfile::TempDir;
use testkit::port::{ReservedPort, reserve_port};
use tokio::process::{Child, Command};

use super::scenario;
use crate::support::{BINARY, WAIT, expect_success, responds_with};

/// The command that runs `minca host` in the data `folder`.
pub fn command(folder: &Path, address: SocketAddr) -> Command {
    let mut command = Command::new(scenario::installation().join("node_modules/.bin/minca"));
    command
        .args(["host", "--host=127.0.0.1"])
        .arg(format!("--port={}", address.port()))
        .arg("--data")
        .arg(folder)
        // The host takes its bucket and its payment keys from variables.
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("HOME", folder)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

pub async fn until_serving(address: SocketAddr) {
    testkit::eventually!(responds_with(address, "/.well-known/minca-host", 200, "did").await);
}

/// A free `minca host`. Dropping it kills the process.
struct ReferenceHost {
    _process: Child,
    port: ReservedPort,
    _folder: TempDir,
}

impl ReferenceHost {
    async fn start() -> ReferenceHost {
        let folder = tempfile::tempdir().unwrap();
        let port = reserve_port();
        let process = command(folder.path(), port.address())
            .arg("--free")
            .spawn()
            .unwrap();
        until_serving(port.address()).await;
        ReferenceHost {
            _process: process,
            port,
            _folder: folder,
        }
    }

    fn address(&self) -> SocketAddr {
        self.port.address()
    }

    fn peer_url(&self) -> String {
        format!("ws://{}/peer", self.address())
    }
}

async fn check(name: &str) {
    let host = ReferenceHost::start().await;
    scenario::run(name, host.address(), async |request| {
        panic!("this host cannot {request}");
    })
    .await;
}

#[tokio::test]
async fn member_joins() {
    check("member_joins").await;
}

#[tokio::test]
async fn app_joins() {
    check("app_joins").await;
}

#[tokio::test]
async fn recovery_codes() {
    check("recovery_codes").await;
}

#[tokio::test]
async fn storage_fault() {
    check("storage_fault").await;
}

#[tokio::test]
async fn workarounds() {
    check("workarounds").await;
}

#[tokio::test]
async fn hub() {
    check("hub").await;
}

#[tokio::test]
async fn load_reads_back_every_write() {
    let host = ReferenceHost::start().await;
    let mut load = std::process::Command::new(BINARY);
    load.args(["load", "--private", "--rate=10", "--duration=2s", "--url"]);
    expect_success(load.arg(host.peer_url()));
}

/// The command takes no address, so this test calls the function behind it.
#[tokio::test]
async fn the_steps_of_try_succeed() {
    let host = ReferenceHost::start().await;
    let url = NodeUrl::parse_user_input(&host.peer_url()).unwrap();
    let options = DemoOptions {
        records: 20,
        step_timeout: WAIT,
    };
    let subscribe = async |account: &Account, space: &Space| {
        Trial::start(&url, account, std::slice::from_ref(space), WAIT).await?;
        Ok(())
    };

    let no_bucket = async || Ok(Vec::new());
    let summary = run_demo(&url, options, subscribe, no_bucket, &mut Vec::new()).await;
    summary.unwrap();
}
