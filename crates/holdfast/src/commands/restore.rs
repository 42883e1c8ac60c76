//! `holdfast restore`: rebuilds a lost or outdated database from the bucket.

use anyhow::{Result, bail};
use clap::Args;

use super::output::{count, print_line};
use crate::config::{Config, ConfigArgs};
use crate::storage::recovery;

/// Arguments of `holdfast restore`.
#[derive(Args)]
pub struct RestoreArgs {
    /// Restore every space, even if no difference from the bucket is found
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    config: ConfigArgs,
}

/// Runs [`recovery::restore`] and prints its summary.
///
/// # Errors
/// The restore failed, or the bucket has unreadable documents.
pub async fn run(args: &RestoreArgs, config: &Config) -> Result<()> {
    let restored = recovery::restore(config, args.all).await?;
    print_line(format!(
        "Found {} in the bucket; {} scheduled for restore.",
        count(restored.listed, "space"),
        restored.scheduled
    ))?;
    if restored.subscriptions > 0 {
        print_line(format!(
            "Found {} in the bucket; {} restored.",
            count(restored.subscriptions, "subscription"),
            restored.restored_subscriptions
        ))?;
    }
    if restored.released > 0 {
        let spaces = count(restored.released, "space");
        print_line(format!(
            "Stopped hosting {spaces} removed after the database's backup."
        ))?;
    }
    if restored.deleting > 0 {
        let spaces = count(restored.deleting, "space");
        print_line(format!("The interrupted deletion of {spaces} will resume."))?;
    }
    print_line(
        "Start the host (`holdfast serve`). It serves immediately and restores spaces in the \
         background, requested ones first.",
    )?;
    if restored.unreadable > 0 {
        bail!(
            "cannot read {} in the bucket: upgrade Holdfast, or recover the damaged objects from a \
             copy of the bucket, then run `holdfast restore` again",
            count(restored.unreadable, "space or subscription document")
        );
    }
    Ok(())
}
