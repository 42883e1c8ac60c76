//! `holdfast bucket`: checks the bucket, pauses or resumes its maintenance, or changes its owner.

pub mod check;
mod pause;

use anyhow::Result;
use clap::Subcommand;

use super::output::print_line;
use server::config::{Config, ConfigArgs};
use server::storage::bucket::open_bucket;
use server::storage::database::Database;
use server::storage::ownership;

/// Subcommands of `holdfast bucket`.
#[derive(Subcommand)]
pub enum BucketCommand {
    /// Test that the bucket supports every operation the host needs
    Check {
        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Back up all changes, and pause compaction, deletion and scrubbing, so that the bucket can be
    /// copied
    ///
    /// The command fails unless the bucket has everything that was committed before it. New data is
    /// still backed up. The pause survives restarts and lasts until `holdfast bucket resume`, even
    /// if the backup failed.
    Pause(ConfigArgs),
    /// Resume compaction, deletion and scrubbing in the bucket
    Resume(ConfigArgs),
    /// Make the configured database the owner of the bucket, after a move or the loss of the
    /// database
    ///
    /// Stop the previous host first: it can no longer use the bucket afterwards. Never run this on
    /// a copy of a database that is still in use.
    TakeOver(ConfigArgs),
}

/// Runs the subcommand and prints its result. Returns false if a check failed.
///
/// # Errors
/// The admin API, the database or the bucket cannot be used.
pub async fn run(command: BucketCommand, config: &Config) -> Result<bool> {
    let (is_paused, state) = match command {
        BucketCommand::Check { json, .. } => {
            return check::run(config, json, &mut super::output::Stdout).await;
        }
        BucketCommand::TakeOver(_) => return Box::pin(take_over(config)).await.map(|()| true),
        BucketCommand::Pause(_) => (true, "paused until `holdfast bucket resume`"),
        BucketCommand::Resume(_) => (false, "resumed"),
    };
    if !pause::set(config, is_paused).await? {
        print_line("No host is running. The change takes effect at the next start.")?;
    }
    print_line(format!("Compaction, deletion and scrubbing are {state}."))?;
    if is_paused {
        print_line("All changes so far are backed up. You can copy the bucket now.")?;
    }
    Ok(true)
}

async fn take_over(config: &Config) -> Result<()> {
    let database = Database::open(config).await?;
    let result =
        async { ownership::take_over(config, &database, &open_bucket(config).await?).await };
    let result = result.await;
    database.close().await;
    result?;
    print_line(
        "This database now owns the bucket. If the database is empty or comes from a backup, run \
         `holdfast restore`. Then start the host.",
    )
}
