//! `holdfast key`: prints the host's DID, and can create its key.

use anyhow::Result;
use clap::Args;

use super::output::print_line;
use server::config::{Config, ConfigArgs};
use server::random::random;
use server::storage::host_key::{self, ExistingData};

/// Arguments of `holdfast key`.
#[derive(Args)]
pub struct KeyArgs {
    /// Create the host key file if it does not exist, for example to store it in a Secret
    #[arg(long)]
    create: bool,
    #[command(flatten)]
    config: ConfigArgs,
}

/// Prints the DID.
///
/// # Errors
/// The key file is missing or invalid.
pub fn run(args: &KeyArgs, config: &Config) -> Result<()> {
    let file = config.host_key_file();
    if args.create {
        host_key::open_or_create(&file, &ExistingData::default(), &random()?)?;
    }
    print_line(host_key::read_did(&file)?)
}
