//! Operator actions on a [`Kit`]: `holdfast admin`, sweeps and `holdfast verify`.

use std::path::PathBuf;

use control_plane::jobs::SweepReport;
use holdfast::admin_client::AdminClient;
use holdfast::commands::verify::{self, Report, VerifyArgs};
use hyper::Method;
use serde_json::Value;
use server::config::Config;

use super::binary::run_holdfast;
use super::kit::Kit;
use super::settings::WAIT;

/// Runs `holdfast admin` commands against one host.
pub struct Operator {
    folder: PathBuf,
}

impl Operator {
    pub fn new(kit: &Kit) -> Operator {
        Operator {
            folder: kit.config().data,
        }
    }

    /// Returns the command's stdout, or its stderr if it fails.
    pub async fn run(&self, command: &[&str]) -> Result<String, String> {
        let output = run_holdfast(&self.folder, &[&["admin"], command].concat()).await;
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() {
            Ok(text(output.stdout))
        } else {
            Err(text(output.stderr))
        }
    }

    /// Runs the command with `--json` and parses each line of its output.
    pub async fn run_json(&self, command: &[&str]) -> Vec<Value> {
        let command = [command, &["--json"]].concat();
        let output = self.run(&command).await.unwrap();
        let lines = output.lines().map(serde_json::from_str);
        lines.collect::<Result<_, _>>().unwrap()
    }
}

/// Requests a sweep, retrying until the host runs it or [`WAIT`] elapses.
pub async fn sweep(kit: &Kit) -> SweepReport {
    let deadline = tokio::time::Instant::now() + WAIT;
    loop {
        let client = AdminClient::new(&kit.config().data);
        let report = client.call(Method::POST, "/admin/sweep", Vec::new()).await;
        let report: SweepReport = report.unwrap();
        if report.ran || tokio::time::Instant::now() > deadline {
            return report;
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

/// Runs `holdfast verify` in this process and returns its report.
pub async fn verify(config: &Config, flags: &[&str]) -> Report {
    #[derive(clap::Parser)]
    struct Flags {
        #[command(flatten)]
        verify: VerifyArgs,
    }
    let flags = ["verify"].iter().chain(flags);
    let args = <Flags as clap::Parser>::parse_from(flags).verify;
    verify::run(&args, config, &mut Vec::new()).await.unwrap()
}
