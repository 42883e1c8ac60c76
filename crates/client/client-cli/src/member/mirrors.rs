//! `holdfast member mirror`: manages the extra directories that this device syncs its spaces with.

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Subcommand;

use super::output::Output;
use minca_client::MemberFolder;
use minca_client::advanced::replica::mirrors::is_available;

/// `holdfast member mirror …`
#[derive(Clone, Debug, Subcommand)]
pub enum MirrorCommand {
    /// Sync all spaces with a directory, now and whenever a command opens them.
    ///
    /// A mirror contains versions and files, but no keys.
    Add {
        /// The directory, which is created if necessary.
        directory: PathBuf,
    },
    /// Stop using a mirror. Its contents are not deleted.
    Remove {
        /// The directory.
        directory: PathBuf,
    },
    /// List this device's mirrors.
    List,
}

pub(super) fn run(folder: &MemberFolder, command: &MirrorCommand, out: Output<'_>) -> Result<()> {
    match command {
        MirrorCommand::Add { directory } => {
            folder.add_mirror(directory)?;
            for entry in folder.spaces()? {
                folder.replica(&entry)?;
            }
            writeln!(out, "Added the mirror {}", directory.display())?;
        }
        MirrorCommand::Remove { directory } => {
            let path = directory.display();
            if !folder.remove_mirror(directory)? {
                bail!("{path} is not a mirror: run `holdfast member mirror list` to list them");
            }
            writeln!(
                out,
                "Removed the mirror {path}. Its contents were not deleted."
            )?;
        }
        MirrorCommand::List => {
            for path in folder.mirrors()? {
                let note = if is_available(&path) {
                    ""
                } else {
                    " (unavailable)"
                };
                writeln!(out, "{}{note}", path.display())?;
            }
        }
    }
    Ok(())
}
