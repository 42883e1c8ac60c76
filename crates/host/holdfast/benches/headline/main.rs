//! The headline benchmarks. Each scenario drives a real `holdfast serve` process over loopback
//! sockets. `./bench --help` lists the scenarios.

#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a benchmark"
)]

mod admission;
mod against;
mod allocations;
mod capacity;
mod client;
mod cluster;
mod cost;
mod costs;
mod cpu_limit;
mod deployment;
mod disconnects;
mod distance;
mod file;
mod fleet;
mod history;
mod host;
mod large;
mod library;
mod network;
mod quiet;
mod rates;
mod reads;
mod report;
mod restore;
mod scaling;
mod sockets;
mod statements;
mod tenant;
mod timed_client;
mod uploads;
mod usage;
mod writes;

use std::num::NonZero;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use futures::future::LocalBoxFuture;

use host::Backend::{self, Postgres, Sqlite};
use report::Report;

/// A name, the databases that it runs on by default, and the code.
type Scenario = (
    &'static str,
    &'static [Backend],
    fn(Run, &mut Report) -> LocalBoxFuture<'_, ()>,
);

macro_rules! scenario {
    ($module:ident::$name:ident, $($backend:ident),+) => {
        (stringify!($name), &[$($backend),+], |run, report| Box::pin($module::$name(run, report)))
    };
}

/// A part of the scenario `cluster`, which can also run on its own.
macro_rules! cluster_part {
    ($module:ident::$name:ident) => {
        (
            concat!("cluster.", stringify!($name)),
            &[Postgres],
            |run, report| Box::pin($module::$name(run, report)),
        )
    };
}

/// A part of the scenario `distance`, which can also run on its own.
macro_rules! distance_part {
    ($module:ident::$name:ident, $backend:ident) => {
        (
            concat!("distance.", stringify!($name)),
            &[$backend],
            |run, report| Box::pin(distance::$module::$name(run, report)),
        )
    };
}

const HEADLINE: &[Scenario] = &[
    scenario!(writes::tenants, Sqlite, Postgres),
    scenario!(writes::hellos, Postgres),
    scenario!(writes::bulk, Sqlite, Postgres),
    scenario!(quiet::quiet, Sqlite, Postgres),
    scenario!(rates::rates, Sqlite, Postgres),
    scenario!(statements::statements, Postgres),
    scenario!(reads::live, Sqlite),
    scenario!(reads::download, Sqlite),
    scenario!(cost::cost, Postgres),
    scenario!(sockets::idle, Postgres),
    scenario!(sockets::redial, Postgres),
    scenario!(file::file, Sqlite),
    scenario!(restore::restore, Sqlite),
];

/// Scenarios that take minutes each, and run only if named.
const EXTENDED: &[Scenario] = &[
    scenario!(capacity::capacity, Postgres),
    scenario!(large::large, Sqlite, Postgres),
    scenario!(history::history, Postgres),
    scenario!(library::library, Sqlite),
    scenario!(library::disk, Sqlite),
    scenario!(costs::collections, Sqlite),
    scenario!(uploads::phones, Sqlite),
    scenario!(uploads::lockstep, Sqlite),
    scenario!(uploads::spool, Sqlite),
    cluster_part!(cluster::handover),
    cluster_part!(cluster::balance),
    cluster_part!(scaling::scaling),
    cluster_part!(disconnects::restart),
    cluster_part!(disconnects::crash),
    cluster_part!(disconnects::growth),
    cluster_part!(admission::crowd),
    cluster_part!(admission::opens),
    cluster_part!(admission::distant),
    cluster_part!(admission::readers),
    distance_part!(files::uploads, Sqlite),
    distance_part!(small_files::clone, Sqlite),
    distance_part!(small_files::thumbnails, Sqlite),
    distance_part!(files::throughput, Sqlite),
    distance_part!(files::downloads, Postgres),
    distance_part!(members::join, Sqlite),
    distance_part!(spaces::spaces, Sqlite),
    distance_part!(spaces::recovery, Sqlite),
    distance_part!(maintenance::outages, Postgres),
    distance_part!(maintenance::merge, Postgres),
    distance_part!(maintenance::verify, Postgres),
    distance_part!(maintenance::scrub, Postgres),
    scenario!(cluster::failover, Postgres),
    scenario!(cluster::rollback, Postgres),
    scenario!(cost::unused, Sqlite),
];

/// Runs benchmarks and prints one table. Exits with 1 if a target is missed.
///
/// The variable HOLDFAST selects another host binary. The variable BASELINE names the binary that
/// `distance` compares it with. With MINCA_DIR, `rates` also runs upstream's host.
#[derive(Parser)]
#[command(bin_name = "./bench", after_help = scenario_help())]
struct Arguments {
    /// Scenarios to run, each optionally with the suffix -sqlite or -postgres
    scenarios: Vec<String>,
    /// Instead, compare the host's costs with those of this commit or binary, and exit with 1 if
    /// one has grown by over a tenth, or may have
    #[arg(long, value_name = "COMMIT|PATH")]
    against: Option<String>,
    /// Runs of each build in a comparison
    #[arg(long, default_value = "5", requires = "against")]
    runs: NonZero<usize>,
    /// Factor for each scenario's size, such as its number of writes or its duration
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Folder for the results, one CSV file per scenario
    #[arg(long, default_value = concat!(env!("CARGO_TARGET_TMPDIR"), "/bench"))]
    output: PathBuf,
    /// Passed by the scenario `capacity` to its load generators.
    #[arg(long, hide = true)]
    generate: Option<String>,
    /// Passed by the scenario `library` to its child processes.
    #[arg(long, hide = true, num_args = 4)]
    library_step: Option<Vec<String>>,
    /// Passed by Cargo.
    #[arg(long, hide = true)]
    bench: bool,
}

fn scenario_help() -> String {
    let [headline, extended] = [HEADLINE, EXTENDED].map(|scenarios| {
        let names: Vec<_> = scenarios.iter().map(|scenario| scenario.0).collect();
        names.join(", ")
    });
    let parts: Vec<_> = costs::PARTS.iter().map(|part| part.0).collect();
    let parts = parts.join(", ");
    format!(
        "Run by default: {headline}\nRun if named: {extended}\nThe names `cluster` and `distance` select all of their parts.\nWith --against: {parts}"
    )
}

/// The parameters of one scenario.
#[derive(Clone, Copy)]
struct Run {
    backend: Backend,
    scale: f64,
}

fn scaled(count: usize, scale: f64) -> usize {
    (count as f64 * scale).ceil() as usize
}

/// Resolves a name such as `tenants`, `tenants-sqlite`, `cluster` or `cluster.crash`.
fn select(argument: &str) -> Vec<(&'static Scenario, Backend)> {
    let (name, suffix) = argument.split_once('-').unwrap_or((argument, ""));
    let part_prefix = format!("{name}.");
    let scenarios = HEADLINE.iter().chain(EXTENDED);
    let scenarios =
        scenarios.filter(|scenario| scenario.0 == name || scenario.0.starts_with(&part_prefix));
    let runs = scenarios.flat_map(|scenario| [(scenario, Sqlite), (scenario, Postgres)]);
    let runs = runs.filter(|(scenario, backend)| match suffix {
        "" => scenario.1.contains(backend),
        _ => suffix == backend.name(),
    });
    let runs: Vec<_> = runs.collect();
    assert!(!runs.is_empty(), "no scenario {argument}: see --help");
    runs
}

fn main() -> ExitCode {
    allocations::run_as_host().unwrap_or_else(run_benchmarks)
}

// One thread, which leaves the other cores to the servers.
#[tokio::main(flavor = "current_thread")]
async fn run_benchmarks() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(arguments) = &arguments.generate {
        capacity::generate(arguments).await;
        return ExitCode::SUCCESS;
    }
    if let Some(arguments) = &arguments.library_step {
        library::run_step(arguments).await.unwrap();
        return ExitCode::SUCCESS;
    }
    if let Some(earlier) = &arguments.against {
        let has_held = against::compare(earlier, &arguments.scenarios, arguments.runs.get()).await;
        return ExitCode::from(u8::from(!has_held));
    }
    let mut names: Vec<_> = arguments.scenarios.iter().map(String::as_str).collect();
    if names.is_empty() {
        names.extend(HEADLINE.iter().map(|scenario| scenario.0));
    }
    let runs: Vec<_> = names.into_iter().flat_map(select).collect();
    let mut report = Report::new(&arguments.output);
    let started = Instant::now();
    let scale = arguments.scale;
    for ((name, _, scenario), backend) in runs {
        let name = format!("{name}-{}", backend.name());
        eprintln!("[{:3} s] {name}", started.elapsed().as_secs());
        report.begin(name);
        scenario(Run { backend, scale }, &mut report).await;
    }
    eprintln!("[{:3} s] done", started.elapsed().as_secs());
    report.print();
    ExitCode::from(u8::from(!report.is_met()))
}
