//! `holdfast bucket`: checks the bucket, and pauses or resumes its maintenance.

pub mod check;
mod pause;

use anyhow::Result;
use clap::Subcommand;

use super::output::print_line;
use server::config::{Config, ConfigArgs};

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
    /// Pause compaction, deletion and scrubbing in the bucket
    ///
    /// New data is still backed up. The pause survives restarts and lasts until `holdfast bucket
    /// resume`.
    Pause(ConfigArgs),
    /// Resume compaction, deletion and scrubbing in the bucket
    Resume(ConfigArgs),
}

/// Runs the subcommand and prints its result. Returns false if a check failed.
///
/// # Errors
/// The admin API, the database or the bucket cannot be used.
pub async fn run(command: BucketCommand, config: &Config) -> Result<bool> {
    let (is_paused, state) = match command {
        BucketCommand::Check { json, .. } => {
            return check::run(config, json, &mut std::io::stdout()).await;
        }
        BucketCommand::Pause(_) => (true, "paused until `holdfast bucket resume`"),
        BucketCommand::Resume(_) => (false, "resumed"),
    };
    if !pause::set(config, is_paused).await? {
        print_line("No host is running. The change takes effect at the next start.")?;
    }
    print_line(format!("Compaction, deletion and scrubbing are {state}."))?;
    Ok(true)
}
