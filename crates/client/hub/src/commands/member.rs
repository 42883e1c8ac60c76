//! `hub member`: the command-line client, so that a hub user needs no server binary.

use std::ffi::OsString;
use std::io::stdout;

use anyhow::Result;
use clap::Parser;
use client_cli::member::{self, FolderArgs, MemberArgs};

use super::Session;
use crate::repository::Location;

/// Manage the account: its members, keys, hosts and recovery.
///
/// In a working directory, this uses the data folder of that directory's account.
#[derive(Parser)]
#[command(name = "hub member", bin_name = "hub member", no_binary_name = true)]
struct MemberCli {
    #[command(flatten)]
    args: MemberArgs,
}

pub(super) async fn run(session: &Session<'_>, arguments: &[OsString]) -> Result<()> {
    let json = session.console.is_json().then(|| OsString::from("--json"));
    let cli = MemberCli::parse_from(arguments.iter().cloned().chain(json));
    let config = Location::discover().and_then(|location| location.config());
    let (folder, state) = config.map_or((None, None), |it| (Some(it.folder), it.state));
    let flags = session.account;
    let defaults = FolderArgs::new(
        flags.folder.clone().or(folder),
        flags.state.clone().or(state),
        flags.account.clone(),
        flags.passphrase_file.clone(),
    );
    member::run(cli.args.or(defaults), &mut stdout()).await
}
