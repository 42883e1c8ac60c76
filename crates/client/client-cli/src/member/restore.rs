//! `holdfast member recover DIRECTORY`: restores an account from a mirror, a copy of a bucket or a hub drive.

use std::path::Path;

use anyhow::{Result, ensure};
use minca_client::Client;
use minca_client::restore::{Backup, RestoreProblem};
use units::plural;

use super::hints::print_notices;
use super::output::{Output, display_name, print_line};
use super::unlock::FolderArgs;

/// Returns whether the argument of `recover` is a directory, and not a host's URL.
pub(super) fn is_directory(source: &str) -> Result<bool> {
    let Some((scheme, _)) = source.split_once("://") else {
        ensure!(
            Path::new(source).is_dir(),
            "{source:?} is neither a directory nor a host's URL, such as https://host.example"
        );
        return Ok(true);
    };
    ensure!(
        !matches!(scheme, "s3" | "gs" | "az"),
        "copy the bucket to a directory first, as the guide \"Keep your own copy\" (docs/own-copy.md) shows"
    );
    Ok(false)
}

pub(super) fn run(folder: &FolderArgs, directory: &Path, out: Output<'_>) -> Result<()> {
    let account = folder.read_recovery_code()?;
    let backup = Backup::open(directory, &account)?;
    let client = Client::new(folder.open_or_create(Some(account), false, out)?);
    writeln!(out, "Restoring from {}", directory.display())?;
    let report = client.restore(&backup)?;
    print_notices(&client, false, out)?;
    if !report.registry_problems.is_empty() {
        writeln!(
            out,
            "The account registry is incomplete, so spaces may be missing:"
        )?;
        print_problems(&report.registry_problems, out)?;
    }
    for space in &report.spaces {
        writeln!(
            out,
            "{:?} ({}): {}, {}",
            display_name(&client.folder().space(space.id)?),
            space.id,
            plural(space.versions, "version"),
            plural(space.files, "file")
        )?;
        print_problems(&space.problems, out)?;
    }
    for space in &report.skipped {
        writeln!(
            out,
            "Skipped {space}: the directory has no key of this account for it"
        )?;
    }
    ensure!(
        report.is_complete(),
        "the restore is incomplete. This device has everything else. To add what is missing, run `holdfast \
         member recover` with another copy or with a host"
    );
    Ok(writeln!(
        out,
        "Recovered the account {}",
        client.account().did()
    )?)
}

fn print_problems(problems: &[RestoreProblem], out: Output<'_>) -> Result<()> {
    for problem in problems {
        print_line(out, &format!("  incomplete: {problem}"))?;
    }
    Ok(())
}
