//! Postgres's CPU time for an isolated write, by statement, from its log of `log_statement_stats`.
//! That includes parsing, planning and starting a statement, which `pg_stat_statements` omits.

use crate::host::{Storage, binary};
use crate::rates::per_write;
use crate::report::Report;
use crate::{Run, scaled};

const RATE: u32 = 20;
const SECONDS: usize = 15;

/// Separates the log's entries, which may have several lines.
const PREFIX: &str = "@@";

/// The steps of a write, each with a part of its text. A statement counts for the first that fits.
const STEPS: [(&str, &str); 6] = [
    ("begin and fence", "BEGIN"),
    ("counter and commit", "COMMIT"),
    ("writing the rows", "WITH write_0"),
    ("lookup by key and id", "WITH keys AS"),
    ("lookup under the lock", "a.did = requested.did"),
    ("other statements", ""),
];

pub(crate) async fn statements(run: Run, report: &mut Report) {
    let mut storage = Storage::new(run.backend);
    let prefix = format!("log_line_prefix = '{PREFIX}'");
    storage.configure(&["log_statement_stats = on", &prefix]);
    let host = storage.serve(&[]);
    let server = storage.server();
    let url = format!("ws://{}/peer", host.address);
    let seconds = scaled(SECONDS, run.scale);
    let counters = async || totals(&server.log());
    let [round_trips, steps @ ..] = per_write(&binary(), &url, RATE, seconds, counters).await;

    for ((name, _), microseconds) in STEPS.into_iter().zip(steps) {
        report.add(&format!("{name}, µs"), microseconds, None);
    }
    report.add("all statements, µs", steps.iter().sum(), None);
    report.add("round trips per write", round_trips, None);
}

/// Returns the round trips so far, followed by the microseconds of each of the [`STEPS`].
fn totals(log: &str) -> [f64; 1 + STEPS.len()] {
    let mut totals = [0.0; 1 + STEPS.len()];
    let entries: Vec<&str> = log.split(PREFIX).collect();
    for [title, usage, statement] in entries.array_windows() {
        if !title.trim_end().ends_with("STATISTICS") || !statement.starts_with("STATEMENT:") {
            continue;
        }
        // A statement's parameters are sent together with the request to execute it.
        if !title.contains("BIND") {
            totals[0] += 1.0;
        }
        let step = STEPS.iter().position(|(_, text)| statement.contains(text));
        totals[1 + step.unwrap()] += cpu_seconds(usage) * 1e6;
    }
    totals
}

/// Reads the line `! 0.000061 s user, 0.000012 s system, 0.000080 s elapsed`.
fn cpu_seconds(usage: &str) -> f64 {
    let line = usage.lines().find(|line| line.ends_with("s elapsed"));
    let words = line.unwrap().split_whitespace();
    let seconds = words.filter_map(|word| word.parse::<f64>().ok());
    seconds.take(2).sum()
}
