//! `holdfast member recover DIRECTORY`: restores an account from a mirror, a copy of a bucket or a
//! hub drive.

use std::path::Path;

use anyhow::{Result, ensure};
use minca_client::advanced::replica::mirrors::check_answers;
use minca_client::restore::{Backup, RestoreProblem, SkipReason};
use minca_client::{Client, ContentId};
use units::{format_time, plural};

use super::hints::print_notices;
use super::output::{Output, display_name, print_line};
use super::unlock::FolderArgs;

/// A host's bucket can have thousands of other accounts' spaces.
const MAX_NAMED_SKIPS: usize = 100;

/// Only the user can tell that a copy is old.
pub(super) const CHECK_MEMBERS: &str = "Check the members and the dates: an older copy also undoes removals, \
    revocations and key changes.";

/// Returns whether the argument of `recover` is a directory, and not a host's URL.
pub(super) fn is_directory(source: &str) -> Result<bool> {
    let Some((scheme, _)) = source.split_once("://") else {
        check_answers(Path::new(source))?;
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
        print_members(&client, space.id, out)?;
        print_problems(&space.problems, out)?;
        for problem in &space.known_problems {
            print_line(out, &format!("  warning: {problem}"))?;
        }
    }

    for (space, reason) in report.skipped.iter().take(MAX_NAMED_SKIPS) {
        let reason = match reason {
            SkipReason::Ended => "the account has left it, or a successor has replaced it",
            SkipReason::NoKey => "the directory has no key of this account for it",
        };
        writeln!(out, "Skipped {space}: {reason}")?;
    }
    if let more @ 1.. = report.skipped.len().saturating_sub(MAX_NAMED_SKIPS) {
        writeln!(out, "Skipped {}", plural(more, "more space"))?;
    }

    writeln!(out, "{CHECK_MEMBERS}")?;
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

/// Prints the time of a space's newest write, and its members.
pub(super) fn print_members(client: &Client, space: ContentId, out: Output<'_>) -> Result<()> {
    let (written_at, members) = client.space(space)?.inspect(|replica| {
        (
            replica.store().last_written_at(),
            replica.roster().members(),
        )
    })?;
    let newest = written_at.map_or("none".to_owned(), |time| format_time(time.seconds()));
    writeln!(out, "    newest write  {newest}")?;
    for member in members {
        let name = member.name.map(|name| format!(" {name:?}"));
        let name = name.unwrap_or_default();
        print_line(out, &format!("    member        {}{name}", member.account))?;
    }
    Ok(())
}

fn print_problems(problems: &[RestoreProblem], out: Output<'_>) -> Result<()> {
    for problem in problems {
        print_line(out, &format!("  incomplete: {problem}"))?;
    }
    Ok(())
}
