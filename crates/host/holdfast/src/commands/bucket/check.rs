//! `holdfast bucket check`: tests that the bucket supports every operation the host relies on.

use std::io::{self, Write};

use anyhow::{Context, Result};
use bucket::remote::Lifecycle;
use bucket::{Check, CheckError};
use serde_json::json;

use server::config::Config;
use server::storage::bucket::CommandBucket;

/// Runs the checks on the configured bucket and prints each result as it completes, as text or as
/// one JSON object per line. Returns whether all checks passed.
///
/// # Errors
/// The bucket cannot be opened, or `out` cannot be written.
pub async fn run(config: &Config, as_json: bool, out: &mut impl Write) -> Result<bool> {
    let opened = CommandBucket::open(config)
        .await
        .context("cannot open the bucket")?;
    let mut all_passed = true;
    let mut write_result = Ok(());
    opened
        .bucket
        .objects()
        .check(|check, outcome| {
            all_passed &= outcome.is_ok();
            if write_result.is_ok() {
                write_result = print_outcome(check, outcome, as_json, out);
            }
        })
        .await;
    opened.close().await;
    if let Some(remote) = config.remote_bucket()? {
        let lifecycle = remote.lifecycle().await;
        all_passed &= !matches!(lifecycle, Lifecycle::Harmful(_));
        write_result = write_result.and_then(|()| print_lifecycle(&lifecycle, as_json, out));
    }
    write_result.context("cannot write to standard output")?;
    Ok(all_passed)
}

fn print_lifecycle(lifecycle: &Lifecycle, as_json: bool, out: &mut impl Write) -> io::Result<()> {
    match (lifecycle, as_json) {
        (Lifecycle::Safe | Lifecycle::Unknown(_), _) => Ok(()),
        (Lifecycle::KeepsVersions(warning), true) => writeln!(
            out,
            "{}",
            json!({ "check": "versioning", "passed": true, "warning": warning })
        ),
        (Lifecycle::KeepsVersions(warning), false) => writeln!(out, "warning {warning}"),
        (Lifecycle::Harmful(harm), true) => writeln!(
            out,
            "{}",
            json!({ "check": "lifecycle", "passed": false, "error": harm })
        ),
        (Lifecycle::Harmful(harm), false) => writeln!(out, "FAILED  {harm}"),
    }
}

fn print_outcome(
    check: Check,
    outcome: &Result<(), CheckError>,
    as_json: bool,
    out: &mut impl Write,
) -> io::Result<()> {
    match (outcome, as_json) {
        (Ok(()), true) => writeln!(out, "{}", json!({ "check": check.name(), "passed": true })),
        (Err(error), true) => {
            let error = error.to_string();
            let line = json!({ "check": check.name(), "passed": false, "error": error });
            writeln!(out, "{line}")
        }
        (Ok(()), false) => writeln!(out, "passed  {check}"),
        (Err(error), false) => writeln!(out, "FAILED  {check}\n        {error}"),
    }?;
    out.flush()
}
