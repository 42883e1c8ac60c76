//! `holdfast bucket check`: whether a bucket does what a host relies on.

use std::io::{self, Write};

use anyhow::{Context, Result};
use bucket::{Check, CheckError};
use serde_json::json;

use crate::config::Config;
use crate::open_bucket::BesideHost;

/// Tries out the bucket that the settings name, and tells each outcome as it comes: for
/// people, or as one JSON object a line. True if the bucket can be relied on.
///
/// # Errors
/// There is no bucket to try, or nowhere to tell it.
pub async fn run(config: &Config, as_json: bool, out: &mut impl Write) -> Result<bool> {
    let opened = BesideHost::open(config)
        .await
        .context("cannot open the bucket")?;
    let mut is_good = true;
    let mut written = Ok(());
    opened
        .bucket
        .check(|check, outcome| {
            is_good &= outcome.is_ok();
            if written.is_ok() {
                written = tell(check, outcome, as_json, out);
            }
        })
        .await;
    opened.close().await;
    written.context("cannot write to standard output")?;
    Ok(is_good)
}

fn tell(
    check: Check,
    outcome: &Result<(), CheckError>,
    as_json: bool,
    out: &mut impl Write,
) -> io::Result<()> {
    match (outcome, as_json) {
        (Ok(()), true) => writeln!(out, "{}", json!({ "check": check.name(), "passed": true })),
        (Err(error), true) => {
            let error = error.to_string();
            let told = json!({ "check": check.name(), "passed": false, "error": error });
            writeln!(out, "{told}")
        }
        (Ok(()), false) => writeln!(out, "passed  {check}"),
        (Err(error), false) => writeln!(out, "FAILED  {check}\n        {error}"),
    }?;
    out.flush()
}
