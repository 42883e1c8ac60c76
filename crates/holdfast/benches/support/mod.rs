//! Shared benchmark helpers: runs the `holdfast` binary in a child process and measures it.

#![allow(dead_code, reason = "each benchmark uses a subset")]

pub(crate) mod devices;
pub(crate) mod small_spaces;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// A running host. Dropping it stops the host gracefully, which releases its leases.
pub(crate) struct HostProcess {
    pub(crate) process: Child,
    /// The node URL, including the host's DID.
    pub(crate) url: String,
}

impl HostProcess {
    /// Kills the host with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl Drop for HostProcess {
    fn drop(&mut self) {
        if !matches!(self.process.try_wait(), Ok(None)) {
            return;
        }
        let id = self.process.id().to_string();
        let _ = Command::new("kill").args(["-TERM", &id]).status();
        let _ = self.process.wait();
    }
}

/// Builds a `holdfast` command that uses `folder` as its data folder.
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

/// Starts a host with additional flags and waits until it is serving.
pub(crate) fn serve(folder: &Path, flags: &[&str]) -> HostProcess {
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
    HostProcess { process, url }
}

/// Resident memory of a process.
pub(crate) fn resident_kib(process: &Child) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    kib.unwrap().parse().unwrap()
}

/// The CPU time that a process has used, over all its threads.
pub(crate) fn cpu_time(process: &Child) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.id())).unwrap();
    let after_name = stat.rsplit(')').next().unwrap();
    let ticks = after_name.split_whitespace().skip(11).take(2);
    let ticks: u64 = ticks.map(|ticks| ticks.parse::<u64>().unwrap()).sum();
    // Linux reports these in ticks of 10 ms.
    Duration::from_millis(ticks * 10)
}

/// The label for a result, given as a ratio to its target.
pub(crate) fn verdict(ratio: f64) -> &'static str {
    if ratio <= 1.0 { "met" } else { "MISSED" }
}
