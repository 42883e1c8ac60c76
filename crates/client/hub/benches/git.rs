//! Measures `hub` beside git on the same files, and fails if a target is missed.
//!
//! ```sh
//! cargo build --release -p holdfast
//! cargo bench -p hub -- 10000 100000    # the numbers of files; these are the defaults
//! ```
//!
//! Needs git and GNU time. `HOLDFAST` and `HUB` select other binaries, and `TMPDIR` another disk.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    unreachable_pub,
    reason = "a benchmark"
)]

#[allow(dead_code, reason = "shared with the tests")]
#[path = "../tests/suite/host/fixture.rs"]
mod fixture;

use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use fixture::{Device, Host, noise, numbered_path, output};
use minca_record::hex;
use testkit::tcp_proxy::TcpProxy;

/// Repetitions of the short measurements, whose median is reported.
const RUNS: usize = 9;
/// Longer than the time for which either program distrusts a file's modification time.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// The wall time and the peak resident memory of one command.
#[derive(Clone, Copy)]
struct Cost {
    milliseconds: f64,
    megabytes: f64,
}

/// Runs a command of `device` in its working directory.
fn measure(device: &Device, program: &Command) -> Cost {
    let report = device.home.join("time");
    let mut command = device.isolate(Command::new("time"));
    command.args(["-f", "%M", "-o"]).arg(&report);
    command.arg(program.get_program()).args(program.get_args());
    command.env("GIT_CONFIG_NOSYSTEM", "1");
    command.env("GIT_CONFIG_GLOBAL", device.home.join("gitconfig"));
    // Otherwise `syncfs` would also wait for the data of earlier steps.
    durable_fs::sync_file_system(std::fs::File::open(&device.root).unwrap()).unwrap();
    let started = Instant::now();
    output(command.current_dir(&device.root));
    let milliseconds = started.elapsed().as_secs_f64() * 1e3;
    let kibibytes = std::fs::read_to_string(report).unwrap();
    Cost {
        milliseconds,
        megabytes: kibibytes.trim().parse::<f64>().unwrap() * 1_024.0 / 1e6,
    }
}

fn hub(device: &Device, arguments: &[&str]) -> Cost {
    measure(device, &device.command(arguments))
}

fn git(device: &Device, arguments: &[&str]) -> Cost {
    let mut command = Command::new("git");
    // Automatic maintenance would continue in the background, during later measurements.
    for setting in ["user.name=A", "user.email=a@example.com", "gc.auto=0"] {
        command.args(["-c", setting]);
    }
    measure(device, command.args(arguments))
}

fn git_commit(device: &Device) -> Cost {
    let add = git(device, &["add", "--all"]);
    let commit = git(device, &["commit", "--quiet", "--message=change"]);
    Cost {
        milliseconds: add.milliseconds + commit.milliseconds,
        megabytes: add.megabytes.max(commit.megabytes),
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The table for one number of files.
#[derive(Default)]
struct Report {
    /// For hub and for git.
    peak_megabytes: [f64; 2],
    misses: usize,
}

impl Report {
    fn line(columns: [&str; 6]) {
        let [measure, hub, git, ratio, target, verdict] = columns;
        let line = format!("{measure:28} {hub:>8} {git:>8} {ratio:>6}  {target:8} {verdict}");
        println!("{}", line.trim_end());
    }

    fn verdict(&mut self, is_met: bool) -> &'static str {
        self.misses += usize::from(!is_met);
        if is_met { "met" } else { "MISSED" }
    }

    /// Prints the median times of hub and git, with a limit on their ratio.
    fn compare(&mut self, measure: &str, limit: f64, runs: &[[Cost; 2]]) {
        let [hub, git] = [0, 1].map(|side| {
            runs.iter()
                .for_each(|run| self.note_memory(side, run[side]));
            median(runs.iter().map(|run| run[side].milliseconds).collect())
        });
        let ratio = format!("{:.2}x", hub / git);
        let target = format!("<= {limit}x");
        let verdict = self.verdict(hub / git <= limit);
        let [hub, git] = [hub, git].map(|time| format!("{time:.0}"));
        Report::line([measure, &hub, &git, &ratio, &target, verdict]);
    }

    fn note_memory(&mut self, side: usize, cost: Cost) {
        self.peak_megabytes[side] = self.peak_megabytes[side].max(cost.megabytes);
    }

    /// Prints a value with an optional absolute limit.
    fn value(&mut self, measure: &str, hub: f64, git: Option<f64>, limit: Option<f64>) {
        let git = git.map_or(String::new(), |git| format!("{git:.0}"));
        let target = limit.map_or(String::new(), |limit| format!("<= {limit}"));
        let verdict = limit.map_or("", |limit| self.verdict(hub <= limit));
        Report::line([measure, &format!("{hub:.0}"), &git, "", &target, verdict]);
    }
}

/// Returns the number of missed targets.
async fn run(files: usize) -> usize {
    let host = Host::start(&[]);
    let writes_before = host.bucket_writes().await;
    let ours = host.init("hub");
    let theirs = Device::new(host.path("git"));
    git(&theirs, &["init", "--quiet"]);
    let write = |number: usize, seed: &str| {
        let content = hex::encode(&noise(seed, 100 + number % 801));
        ours.write(&numbered_path(number), &content);
        theirs.write(&numbered_path(number), &content);
    };
    (0..files).for_each(|number| write(number, &number.to_string()));
    tokio::time::sleep(SETTLE_TIME).await;

    let mut report = Report::default();
    let title = format!("{files} files");
    println!();
    Report::line([&title, "hub", "git", "ratio", "target", ""]);
    let first = [hub(&ours, &["record"]), git_commit(&theirs)];
    report.compare("first record, ms", 1.0, &[first]);
    let status = [(); RUNS].map(|()| [hub(&ours, &["status"]), git(&theirs, &["status"])]);
    report.compare("clean status, ms", 2.0, &status);

    let upload = hub(&ours, &["sync"]);
    report.note_memory(0, upload);
    report.value("first sync, ms", upload.milliseconds, None, None);
    let writes = host.bucket_writes().await - writes_before;
    let limit = (files <= 10_000).then_some(50.0);
    report.value("bucket writes", writes as f64, None, limit);

    let [clone, git_clone] = ["hub-clone", "git-clone"].map(|name| Device::new(host.path(name)));
    let origin = theirs.root.to_str().unwrap();
    let clones = [
        hub(&clone, &["clone", &ours.invite()]),
        git(&git_clone, &["clone", "--quiet", "--no-local", origin, "."]),
    ];
    clone.assert_tree(&ours.tree());
    report.compare("clone, ms", 2.0, &[clones]);

    let edits: [_; RUNS] = std::array::from_fn(|run| {
        write(0, &format!("edit {run}"));
        [hub(&ours, &["record"]), git_commit(&theirs)]
    });
    report.compare("record of one edit, ms", 1.0, &edits);
    let syncs = (0..RUNS).map(|run| {
        write(0, &format!("synced edit {run}"));
        let cost = hub(&ours, &["sync"]);
        report.note_memory(0, cost);
        cost.milliseconds
    });
    let sync = median(syncs.collect());
    report.value("sync of one edit, ms", sync, None, None);
    let [hub_peak, git_peak] = report.peak_megabytes;
    report.value("peak memory, MB", hub_peak, Some(git_peak), Some(500.0));

    clone.sync();
    let _watchers = [ours.watch(), clone.watch()];
    let mut latencies = Vec::new();
    for run in 0..RUNS {
        tokio::time::sleep(Duration::from_secs(1)).await;
        // Each run edits another file, because `watch` defers a file that keeps changing.
        let path = numbered_path(run);
        let content = format!("watched edit {run}");
        let started = Instant::now();
        ours.write(&path, &content);
        testkit::eventually_eq!(clone.read(&path).as_ref(), Some(&content));
        latencies.push(started.elapsed().as_secs_f64() * 1e3);
    }
    report.value("edit under watch, ms", median(latencies), None, Some(1e3));
    report.misses
}

/// Measures the bytes on the wire for a small change to a large file, and for a clone with a large
/// history. Returns the number of missed targets.
async fn transfers() -> usize {
    let host = Host::start(&[]);
    let proxy = TcpProxy::start(host.address());
    let alice = host.init_through("alice", proxy.address());
    let mut report = Report::default();
    // Deleted and current files are recorded together, so that they share packs.
    for round in 0..10 {
        alice.shell(&format!(
            "mkdir -p kept old && for n in $(seq 55); do head -c 2000000 /dev/urandom > old/$n; done
            for n in 1 12 23 34 45; do mv old/$n kept/{round}-$n && ln kept/{round}-$n old/$n; done
            hub sync && rm -r old && hub sync --confirm-deletions"
        ));
    }
    let megabytes = |action: &mut dyn FnMut()| {
        let before = proxy.traffic();
        action();
        (proxy.traffic() - before).bytes() as f64 / 1e6
    };
    let bob = Device::new(host.path("bob"));
    let invite = alice.invite();
    let clone = megabytes(&mut || drop(bob.run(&["clone", &invite])));
    alice.shell("head -c 100000000 /dev/urandom > mail && hub sync");
    bob.sync();
    let upload = megabytes(&mut || drop(alice.shell("echo line >> mail && hub sync")));
    let download = megabytes(&mut || drop(bob.sync()));
    bob.assert_tree(&alice.tree());
    println!(
        "\n100 MB of files with 1 GB of deleted ones, and then a line appended to a file of 100 MB"
    );
    report.value("clone, MB", clone, None, Some(150.0));
    report.value(
        "append and sync both, kB",
        (upload + download) * 1e3,
        None,
        Some(1e3),
    );
    report.misses
}

fn main() -> ExitCode {
    // Cargo passes `--bench`.
    let arguments = std::env::args().skip(1).filter(|word| word != "--bench");
    let counts = arguments.map(|word| word.parse().expect("arguments are numbers of files"));
    let mut counts: Vec<usize> = counts.collect();
    if counts.is_empty() {
        counts = vec![10_000, 100_000];
    }
    let version = output(Command::new("git").arg("--version"));
    println!(
        "Files: 200 to 1,800 hex digits each, 100 per directory, in the page cache.\n\
         Host: on loopback, with SQLite, a folder bucket and the default limits, including\n  \
         128 MiB/s per address and 10,000 file requests a minute (docs/operations/sizing.md).\n\
         Baseline: {}, without automatic gc. By default it does not fsync loose objects.\n\
         Times: medians of {RUNS} runs, except for the first record, the first sync and the clone.",
        String::from_utf8_lossy(&version).trim()
    );
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.enable_all().build().unwrap();
    let misses = counts.iter().map(|files| runtime.block_on(run(*files)));
    let misses = misses.sum::<usize>() + runtime.block_on(transfers());
    ExitCode::from(u8::from(misses > 0))
}
