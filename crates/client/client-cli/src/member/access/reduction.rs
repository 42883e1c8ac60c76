//! The options and the output of every command that takes access away.

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use minca_client::{Client, ClientError, Obstacle, ReduceOptions, Reduced, SpaceHandle};

use super::editor::{Action, print_key_change, print_versions};
use crate::member::args::CommonArgs;
use crate::member::hints::{explain, print_notices};
use crate::member::output::{NOT_IN_FOLDER, Output, SAVED_LOCALLY, escape_control};
use crate::member::program::Advice;

/// The options of a command that takes access away.
#[derive(Clone, Debug, Args)]
pub(crate) struct ReduceArgs {
    /// Make the change even if a host or mirror cannot be read, or if it withdraws records or other members.
    #[arg(long)]
    force: bool,
    /// Write the change before any download, as after a theft. The writes and joins that this device lacks are
    /// withdrawn.
    #[arg(long)]
    pub(crate) no_sync: bool,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// [`ReduceArgs`] for a change that can also withdraw earlier writes.
#[derive(Clone, Debug, Args)]
pub(crate) struct CutoffArgs {
    /// Also withdraw everything that the account or key has written, and the members whom a key has invited. If any
    /// of that still counts, the command lists it and needs --force.
    #[arg(long)]
    without_cutoff: bool,
    #[command(flatten)]
    pub(crate) reduce: ReduceArgs,
}

impl CutoffArgs {
    pub(super) fn options(&self) -> ReduceOptions {
        ReduceOptions {
            withdraw_all_writes: self.without_cutoff,
            ..self.reduce.options()
        }
    }
}

impl ReduceArgs {
    pub(super) fn options(&self) -> ReduceOptions {
        ReduceOptions {
            force: self.force,
            skip_sync: self.no_sync,
            withdraw_all_writes: false,
        }
    }

    pub(super) fn space(&self, client: &Client) -> Result<SpaceHandle> {
        let entry = self.common.selector.find(client.folder())?;
        Ok(client.space(entry.space.id())?)
    }

    /// Prints the notices of a library call, and adds the action to its error.
    pub(super) fn check<T>(
        &self,
        client: &Client,
        action: &Action,
        result: Result<T, ClientError>,
        out: Output<'_>,
    ) -> Result<T> {
        print_notices(client, self.common.json, out)?;
        match result {
            Err(ClientError::Write(error)) => action.add_context(Err(error)),
            result => Ok(result?),
        }
    }

    /// Prints the change, where it has arrived, and `warnings`.
    pub(super) fn report(
        &self,
        space: &SpaceHandle,
        action: &Action,
        reduced: &Reduced,
        warnings: Vec<String>,
        out: Output<'_>,
    ) -> Result<()> {
        print_versions(&action.describe(), &reduced.written, self.common.json, out)?;
        if !self.common.json {
            space
                .inspect(|replica| print_key_change(replica, &reduced.written, &warnings, out))??;
        }
        self.report_upload(space, reduced, out)
    }

    /// Prints which hosts have the change. Fails if none has it, unless the user has accepted that.
    pub(super) fn report_upload(
        &self,
        space: &SpaceHandle,
        reduced: &Reduced,
        out: Output<'_>,
    ) -> Result<()> {
        let mut stderr = std::io::stderr();
        let out: Output<'_> = if self.common.json { &mut stderr } else { out };
        print_overridden(&reduced.overridden, out)?;
        for url in &reduced.confirmed_by {
            writeln!(out, "Confirmed by {}", escape_control(url))?;
        }
        for (url, cause) in &reduced.unconfirmed_by {
            let url = escape_control(url);
            writeln!(
                out,
                "Warning: the change has not reached {url}: {}",
                explain(cause)
            )?;
        }
        space
            .sync_folder()
            .map_err(|error| anyhow!(error).context(NOT_IN_FOLDER))?;
        if reduced.written.is_empty() {
            return Ok(());
        }
        if reduced.confirmed_by.is_empty() {
            writeln!(out, "The change has not reached a host. {SAVED_LOCALLY}")?;
            ensure!(
                reduced.unconfirmed_by.is_empty() || self.force || self.no_sync,
                "the change is saved on this device, but no host has confirmed it: run `holdfast member sync`"
            );
        } else if !reduced.unconfirmed_by.is_empty() {
            let advice = Advice("Run `holdfast member sync` to upload it to the other hosts.");
            writeln!(out, "{advice}")?;
        }
        Ok(())
    }
}

/// Prints a warning for each obstacle that `--force` has overridden.
pub(super) fn print_overridden(obstacles: &[Obstacle], out: Output<'_>) -> Result<()> {
    for obstacle in obstacles {
        writeln!(out, "Warning: {}.", escape_control(&obstacle.to_string()))?;
    }
    Ok(())
}
