//! Shared benchmark helpers: runs the `holdfast` binary in a child process and measures it.

#![allow(dead_code, reason = "each benchmark uses a subset")]

pub(crate) mod devices;
pub(crate) mod small_spaces;

use std::fmt::Debug;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::str::FromStr;
use std::time::Duration;

use serde_json::Value;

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

/// Runs `holdfast load` with one device per kind of push, and returns its totals.
pub(crate) fn run_load(url: &str, flags: &str) -> Value {
    let output = Command::new(env!("CARGO_BIN_EXE_holdfast"))
        .args(["load", "--json", "--connections=1", "--url", url])
        .args(flags.split(' '))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let last = text.lines().last().unwrap_or_else(|| panic!("{stderr}"));
    serde_json::from_str::<Value>(last).unwrap()["total"].take()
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

/// A memory field of `/proc/PID/status`, such as `VmRSS`.
pub(crate) fn memory_kib(pid: u32, field: &str) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let (_, rest) = status.split_once(&format!("{field}:")).unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

/// Resident memory of a process.
pub(crate) fn resident_kib(process: &Child) -> f64 {
    memory_kib(process.id(), "VmRSS")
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

/// Formats a result against its upper limit, as in `0.80 of the target (2s): met`.
pub(crate) fn against_target(ratio: f64, target: impl Debug) -> String {
    format!("{ratio:.2} of the target ({target:?}): {}", verdict(ratio))
}

/// Prints a duration against its upper limit.
pub(crate) fn report_duration(label: &str, elapsed: Duration, target: Duration) {
    let result = against_target(elapsed.div_duration_f64(target), target);
    println!("{label}: {elapsed:.1?}, {result}");
}

/// The benchmark's command-line argument, if one is given.
pub(crate) fn argument<T: FromStr<Err: Debug>>() -> Option<T> {
    let text = std::env::args().skip(1).find(|text| text != "--bench")?;
    Some(text.parse().unwrap())
}
