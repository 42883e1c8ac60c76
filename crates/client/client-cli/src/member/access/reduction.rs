//! The options and the output of every command that takes access away.

use anyhow::{Result, ensure};
use clap::Args;
use minca_client::{Obstacle, ReduceOptions, Reduced, SpaceHandle};
use terminal::progress;

use super::change::AccessChange;
use crate::member::args::CommonArgs;
use crate::member::hints::explain;
use crate::member::output::{Output, SAVED_LOCALLY, print_line, save_to_folder};
use crate::member::program::Advice;

/// The options of a command that takes access away.
#[derive(Clone, Debug, Args)]
pub(crate) struct ReduceArgs {
    /// Make the change even if a host or mirror cannot be read, or if it withdraws records or other
    /// members.
    #[arg(long)]
    force: bool,
    /// Write the change before any download, as after a theft. The writes and joins that this
    /// device lacks are withdrawn.
    #[arg(long)]
    pub(crate) no_sync: bool,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// [`ReduceArgs`] for a change that can also withdraw earlier writes.
#[derive(Clone, Debug, Args)]
pub(crate) struct CutoffArgs {
    /// Also withdraw everything that the account or key has written, and the members whom a key has
    /// invited. If any of that still counts, the command lists it and needs --force.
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
            ..ReduceOptions::default()
        }
    }

    /// Prints the change, and where it has arrived.
    pub(super) fn report(
        &self,
        change: &AccessChange<'_>,
        reduced: &Reduced,
        out: Output<'_>,
    ) -> Result<()> {
        change.print(&reduced.written, false, out)?;
        self.report_upload(change.space(), reduced, out)
    }

    /// Prints which hosts have the change. Fails if none has it, unless the user has accepted that.
    pub(super) fn report_upload(
        &self,
        space: &SpaceHandle,
        reduced: &Reduced,
        out: Output<'_>,
    ) -> Result<()> {
        let mut stderr = progress::stderr();
        let out: Output<'_> = if self.common.json { &mut stderr } else { out };
        print_overridden(&reduced.overridden, out)?;
        for url in &reduced.confirmed_by {
            print_line(out, &format!("Confirmed by {url}"))?;
        }
        for (url, cause) in &reduced.unconfirmed_by {
            let cause = explain(cause);
            print_line(
                out,
                &format!("Warning: the change has not reached {url}: {cause}"),
            )?;
        }
        save_to_folder(space)?;
        if reduced.written.is_empty() && !reduced.is_repeat {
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
        print_line(out, &format!("Warning: {obstacle}."))?;
    }
    Ok(())
}
