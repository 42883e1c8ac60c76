//! `holdfast member mirror`: manages the extra directories that this device syncs its spaces with.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use clap::Subcommand;
use clock::UnixTime;
use terminal::progress;
use units::{describe_size, format_time};

use super::FolderArgs;
use super::hints::print_notices;
use super::output::{Output, print_line};
use super::program::MEMBER;
use super::sync::print_space_summaries;
use minca_client::advanced::replica::mirrors::{is_available, wait_until_awake};
use minca_client::copies::ListedMirror;
use minca_client::{Client, ClientError};

/// `holdfast member mirror …`
#[derive(Clone, Debug, Subcommand)]
pub enum MirrorCommand {
    /// Sync all spaces with a directory, now and whenever a command opens them.
    ///
    /// With the recovery code, `recover DIRECTORY` restores the account from a mirror.
    /// Each sync downloads every file for it.
    Add {
        /// The directory, which is created if necessary.
        directory: PathBuf,
    },
    /// Stop using a mirror. Its contents are not deleted.
    Remove {
        /// The directory.
        directory: PathBuf,
    },
    /// List this state directory's mirrors, when each was last complete, and how much other devices
    /// wrote there.
    List,
}

pub(super) async fn run(
    location: &FolderArgs,
    command: &MirrorCommand,
    out: Output<'_>,
) -> Result<()> {
    match command {
        MirrorCommand::Add { directory } => {
            add(&Client::new(location.open()?), directory, out).await?
        }
        MirrorCommand::Remove { directory } => {
            let path = directory.display();
            if !location.open()?.remove_mirror(directory)? {
                bail!("{path} is not a mirror: run `holdfast member mirror list` to list them");
            }
            writeln!(
                out,
                "Removed the mirror {path}. Its contents were not deleted."
            )?;
        }
        MirrorCommand::List => {
            for (mirror, foreign_bytes) in location.mirrors()? {
                print_mirror(&mirror, foreign_bytes, out)?;
            }
        }
    }
    Ok(())
}

fn print_mirror(mirror: &ListedMirror, foreign_bytes: u64, out: Output<'_>) -> Result<()> {
    let state = |time: Option<UnixTime>| match time {
        Some(time) => format!("last complete {}", format_time(time.seconds())),
        None => "not complete yet".to_owned(),
    };
    let path = mirror.path.display();
    let note = if is_available(&mirror.path) {
        ""
    } else {
        " (unavailable)"
    };
    writeln!(out, "{path}{note}: {}", state(mirror.complete_at))?;
    let newest = mirror.spaces.values().max().copied().flatten();
    let mut behind = mirror.spaces.clone();
    behind.retain(|_, time| *time < newest);
    for (space, time) in &behind {
        writeln!(out, "  space {space}: {}", state(*time))?;
    }
    if !behind.is_empty() {
        writeln!(out, "  all other spaces: {}", state(newest))?;
    }
    for space in &mirror.closed {
        writeln!(
            out,
            "  The mirror gets no new records of the space {space}, because the account was removed or the space's \
             key has changed. Pass a new invite to `{MEMBER} join`."
        )?;
    }
    if foreign_bytes > 0 {
        writeln!(
            out,
            "  {} were written by other devices, or belong to spaces that the account has left. This device never \
             erases them, even after a deletion. If no other device uses this mirror, free that room: add a mirror in \
             a new directory, run `{MEMBER} verify --all`, and then remove and delete this one.",
            describe_size(foreign_bytes)
        )?;
    }
    Ok(())
}

/// Gives the mirrors' disks time to wake.
pub(super) fn wait_for_mirrors(client: &Client) -> Result<()> {
    wait_until_awake(&client.folder().mirrors()?, |path| {
        let line = format!("Waiting up to 30 s for the mirror {path:?} to answer");
        // A closed standard error must not fail the command.
        let _ = print_line(&mut progress::stderr(), &line);
    });
    Ok(())
}

async fn add(client: &Client, directory: &Path, out: Output<'_>) -> Result<()> {
    client.folder().add_mirror(directory)?;
    wait_for_mirrors(client)?;
    let outcomes = Box::pin(client.sync())
        .await
        .or_else(ClientError::into_outcomes);
    print_notices(client, false, out)?;
    let synced = print_space_summaries(client, &outcomes?, false, out);
    let path = directory.display();
    ensure!(
        client.folder().mirror_complete_at(directory)?.is_some(),
        "the mirror {path} was added, but is not complete: run `holdfast member sync` to retry"
    );
    writeln!(out, "Added the mirror {path}")?;
    synced
}
