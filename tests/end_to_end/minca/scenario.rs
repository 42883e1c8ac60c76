//! Runs one of the TypeScript scenarios, and passes on what it asks of the host.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use crate::support::{BINARY, expect_success};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/minca");

/// Returns the folder of Minca's installation.
///
/// # Panics
/// If there is none, or if the test can reach more than the loopback network.
pub fn installation() -> PathBuf {
    testkit::services::require("node");
    let check = Path::new(FOLDER).join("support/installation.ts");
    expect_success(std::process::Command::new("node").arg(check));
    std::env::var_os("MINCA_DIR").unwrap().into()
}

/// Asserts that the scenario `name` passes with the host at `address`. The scenario waits while
/// `handle` carries out one of its requests.
pub async fn run(name: &str, address: SocketAddr, mut handle: impl AsyncFnMut(&str)) {
    let mut node = Command::new("node")
        .current_dir(FOLDER)
        .arg("run.ts")
        .arg(format!("scenarios/{}.ts", name.replace('_', "-")))
        .arg(format!("http://{address}"))
        .env("HOLDFAST", BINARY)
        .envs(testkit::artifact::find("hub").map(|hub| ("HUB", hub)))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();

    let mut answers = node.stdin.take().unwrap();
    let mut lines = BufReader::new(node.stdout.take().unwrap()).lines();
    while let Some(line) = lines.next_line().await.unwrap() {
        if let Some(request) = line.strip_prefix("request: ") {
            handle(request).await;
            answers.write_all(b"\n").await.unwrap();
        }
    }
    assert!(node.wait().await.unwrap().success(), "{name} failed");
}
