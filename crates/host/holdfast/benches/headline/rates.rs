//! The cost of a write at fixed rates, where groups depend on the rate and not on the host's speed.
//! `holdfast load` writes private records of 500 bytes to 200 spaces.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use testkit::port::reserve_port;
use testkit::postgres_server::Server;

use crate::allocations;
use crate::costs::Cost;
use crate::host::{Backend, Process, Storage, binary};
use crate::report::Report;
use crate::report::Target::AtMost;
use crate::usage::{cpu_seconds, thread_sleeps};
use crate::{Run, scaled};

/// Writes a second. At the lowest rate, each write is isolated.
const RATES: [u32; 4] = [100, 500, 2_000, 5_000];
/// The rates at which upstream's host runs too, and the targets for our share of its CPU time.
const UPSTREAM_RATES: [(u32, f64); 2] = [(100, 0.7), (500, 0.35)];

const WARM_UP_SECONDS: usize = 3;
const SECONDS: usize = 6;

/// Returns how much each of the `counters` grows per acknowledged write.
pub(crate) async fn per_write<const COUNT: usize>(
    load: &str,
    url: &str,
    rate: u32,
    seconds: usize,
    counters: impl AsyncFn() -> [f64; COUNT],
) -> [f64; COUNT] {
    let duration = WARM_UP_SECONDS + seconds + 1;
    let flags = format!("--url {url} --rate {rate} --duration {duration}s");
    let mut load = Command::new(load);
    load.args("load --json --private --spaces 200 --body-size 500B".split(' '));
    let mut load = Process(
        load.args(flags.split(' '))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    let lines = BufReader::new(load.0.stdout.take().unwrap()).lines();
    let mut stored = lines.map(|line| {
        let line: Value = serde_json::from_str(&line.unwrap()).unwrap();
        line["second"]["live"]["stored"]
            .as_f64()
            .expect("the load has ended early")
    });

    stored
        .nth(WARM_UP_SECONDS - 1)
        .expect("the load has failed");
    let before = counters().await;
    let writes: f64 = stored.take(seconds).sum();
    let after = counters().await;
    eprintln!("  {:.0} of {rate} writes a second", writes / seconds as f64);
    std::array::from_fn(|index| (after[index] - before[index]) / writes)
}

/// Per write: the microseconds of the host and of Postgres, the transactions and the thread sleeps.
/// The host's own release makes the load, so that the two speak the same sync version.
async fn measure(binary: &str, backend: Backend, rate: u32, seconds: usize) -> [f64; 4] {
    let storage = Storage::with_binary(binary.to_owned(), backend);
    let host = storage.serve(&[]);
    let postgres = storage.postgres.as_ref().map(Server::pid);
    let counters = async || {
        [
            cpu_seconds(host.pid()) * 1e6,
            postgres.map_or(0.0, cpu_seconds) * 1e6,
            host.metrics().await.sum("commit_group_size_count"),
            thread_sleeps(host.pid()),
        ]
    };
    per_write(
        binary,
        &format!("ws://{}/peer", host.address),
        rate,
        seconds,
        counters,
    )
    .await
}

/// A separate run, because counting slows the host down.
async fn count_allocations(backend: Backend, rate: u32) -> f64 {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut storage = Storage::new(backend);
    storage.set_variables(vec![(
        allocations::VARIABLE,
        file.path().display().to_string(),
    )]);
    storage.set_binary(std::env::current_exe().unwrap().display().to_string());
    let host = storage.serve(&[]);
    let counters = async || [allocations::read(file.path())];
    let url = format!("ws://{}/peer", host.address);
    per_write(&binary(), &url, rate, 3, counters).await[0]
}

/// The microseconds per write of `minca host`, from the installation in `minca`.
async fn measure_upstream(minca: &Path, rate: u32, seconds: usize) -> f64 {
    let check = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/minca/support/installation.ts"
    );
    assert!(Command::new("node").arg(check).status().unwrap().success());
    let folder = tempfile::tempdir().unwrap();
    let port = reserve_port();
    let mut host = Command::new(minca.join("node_modules/.bin/minca"));
    host.args(["host", "--free", "--host=127.0.0.1", "--data"]);
    host.arg(folder.path())
        .arg(format!("--port={}", port.address().port()));
    // The host takes its bucket and its payment keys from variables.
    host.env_clear()
        .env("HOME", folder.path())
        .env("PATH", std::env::var_os("PATH").unwrap());
    let host = Process(
        host.stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .unwrap(),
    );
    testkit::eventually!(tokio::net::TcpStream::connect(port.address()).await.is_ok());

    let counters = async || [cpu_seconds(host.0.id()) * 1e6];
    let url = format!("ws://{}/peer", port.address());
    per_write(&binary(), &url, rate, seconds, counters).await[0]
}

pub(crate) async fn rates(run: Run, report: &mut Report) {
    let seconds = scaled(SECONDS, run.scale);
    let minca = std::env::var_os("MINCA_DIR").map(PathBuf::from);
    for rate in RATES {
        let [host, postgres, commits, sleeps] =
            measure(&binary(), run.backend, rate, seconds).await;
        let mut add = |measure: &str, value, target| {
            report.add(&format!("{rate}/s: {measure}"), value, target);
        };
        add("host CPU per write, µs", host, None);
        if run.backend == Backend::Postgres {
            add("Postgres CPU per write, µs", postgres, None);
        }
        add("commits per write", commits, None);
        let is_isolated = (run.backend, rate) == (Backend::Sqlite, RATES[0]);
        add(
            "thread sleeps per write",
            sleeps,
            is_isolated.then_some(AtMost(10.0)),
        );
        add(
            "allocations per write",
            count_allocations(run.backend, rate).await,
            None,
        );

        if let (Some(minca), Backend::Sqlite) = (&minca, run.backend)
            && let Some((_, target)) = UPSTREAM_RATES.iter().find(|(other, _)| *other == rate)
        {
            let ratio = host / measure_upstream(minca, rate, seconds).await;
            add(
                "CPU time / that of upstream's host",
                ratio,
                Some(AtMost(*target)),
            );
        }
    }
}

/// The part of `./bench --against`.
pub(crate) async fn costs(binary: &str) -> Vec<Cost> {
    let mut costs = Vec::new();
    for backend in [Backend::Sqlite, Backend::Postgres] {
        for rate in RATES {
            let [host, postgres, ..] = measure(binary, backend, rate, SECONDS).await;
            costs.push(Cost {
                name: format!("{}: one of {rate} writes a second, µs", backend.name()),
                value: host + postgres,
            });
            if backend == Backend::Postgres {
                costs.push(Cost {
                    name: format!("Postgres's part at {rate} a second, µs"),
                    value: postgres,
                });
            }
        }
    }
    costs
}
