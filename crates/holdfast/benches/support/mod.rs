//! The binary as a host in a process of its own.

#![allow(dead_code, reason = "each bench uses some of it")]

pub(crate) mod devices;
pub(crate) mod small;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// A running host. It is told to stop with this, and gives its leases back.
pub(crate) struct Served {
    pub(crate) process: Child,
    /// Its node URL, with its DID.
    pub(crate) url: String,
}

impl Served {
    /// Ends it without a word.
    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        if !matches!(self.process.try_wait(), Ok(None)) {
            return;
        }
        let id = self.process.id().to_string();
        let _ = Command::new("kill").args(["-TERM", &id]).status();
        let _ = self.process.wait();
    }
}

/// A command of the binary over a data folder.
pub(crate) fn holdfast(folder: &Path, command: &[&str]) -> Command {
    let mut program = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    program.args(command).arg("--data").arg(folder);
    program
}

/// `holdfast load` against a host, with JSON output.
pub(crate) fn load_command(url: &str) -> Command {
    let mut program = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    program.args(["load", "--json", "--url", url]);
    program
}

/// Starts a host with these flags besides, and waits until it serves.
pub(crate) fn serve(folder: &Path, flags: &[&str]) -> Served {
    let mut process = holdfast(
        folder,
        &["serve", "--listen", "127.0.0.1:0", "--log-filter", "warn"],
    )
    .args(flags)
    .stdout(Stdio::piped())
    .spawn()
    .unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let url = lines
        .find_map(|line| line.unwrap().strip_prefix("Serving on ").map(str::to_owned))
        .unwrap();
    Served { process, url }
}

/// Resident memory of a process.
pub(crate) fn resident_kib(process: &Child) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    kib.unwrap().parse().unwrap()
}

/// Processor time a process took so far, in all its threads.
pub(crate) fn processor_time(process: &Child) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.id())).unwrap();
    let after_name = stat.rsplit(')').next().unwrap();
    let ticks = after_name.split_whitespace().skip(11).take(2);
    let ticks: u64 = ticks.map(|ticks| ticks.parse::<u64>().unwrap()).sum();
    // Linux counts these in hundredths of a second, on every machine there is.
    Duration::from_millis(ticks * 10)
}

/// What is said of a figure that is such a share of its bar.
pub(crate) fn verdict(share: f64) -> &'static str {
    if share <= 1.0 { "met" } else { "MISSED" }
}
