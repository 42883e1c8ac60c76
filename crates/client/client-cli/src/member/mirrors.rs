//! `holdfast member mirror`: manages the extra directories that this device syncs its spaces with.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use clap::Subcommand;

use super::FolderArgs;
use super::hints::print_notices;
use super::output::Output;
use super::sync::print_space_summaries;
use minca_client::Client;
use minca_client::advanced::replica::mirrors::is_available;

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
    /// List this state directory's mirrors, and when each was last complete.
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
            for mirror in location.mirrors()? {
                let note = if is_available(&mirror.path) {
                    ""
                } else {
                    " (unavailable)"
                };
                let state = match mirror.complete_at {
                    Some(time) => format!("last complete {}", units::format_time(time.seconds())),
                    None => "not complete yet".to_owned(),
                };
                writeln!(out, "{}{note}: {state}", mirror.path.display())?;
            }
        }
    }
    Ok(())
}

async fn add(client: &Client, directory: &Path, out: Output<'_>) -> Result<()> {
    client.folder().add_mirror(directory)?;
    let outcomes = Box::pin(client.sync()).await;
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
