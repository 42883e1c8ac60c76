//! The `hub member` command. It embeds the command-line client of `holdfast member`, so that a hub
//! user does not need the server binary.

use std::ffi::OsString;
use std::io::{Write, stdout};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use client_cli::member::{self, FolderArgs, HostChange, MemberArgs, MirrorCommand};
use minca_client::Client;
use minca_client::advanced::replica::mirrors::check_answers;
use units::plural;

use super::{Session, hosts, mirrors};
use crate::repository::{Location, Lock, Login, Repository};
use crate::sync::{Departure, exchange_records, recover_withdrawn};

/// Manage the account: its members, keys, hosts and recovery.
///
/// In a working directory, this uses that directory's account and space unless --folder is given.
#[derive(Parser)]
#[command(name = "hub member", bin_name = "hub member", no_binary_name = true)]
struct MemberCli {
    #[command(flatten)]
    args: MemberArgs,
}

pub(super) async fn run(session: &Session<'_>, arguments: &[OsString]) -> Result<()> {
    let mut arguments = arguments.to_vec();
    if session.console.is_json() && !arguments.contains(&"--json".into()) {
        let end_of_flags = arguments
            .iter()
            .take_while(|argument| *argument != "--")
            .count();
        arguments.insert(end_of_flags, "--json".into());
    }

    let flags = session.account;
    let mut args = MemberCli::parse_from(arguments).args.or(FolderArgs::new(
        flags.folder.clone(),
        flags.state.clone(),
        flags.account.clone(),
        flags.passphrase_file.clone(),
    ));

    let location = if args.has_folder() {
        None
    } else {
        Location::find()?
    };
    if let Some(location) = &location {
        // Fail if the working directory's configuration is damaged. A fallback to the default
        // account could run the command on the wrong account.
        let config = location.config()?;
        member::set_default_space(config.space);
        member::set_working_state(location.state_path("state"));
        let account = (!args.adds_account()).then_some(config.account);
        args = args.or(FolderArgs::new(
            Some(config.folder),
            config.state,
            account,
            None,
        ));
    }

    if let Some(location) = &location {
        let own_login = || {
            session.login_with(args.folder(), location)?.context(
                "this working directory belongs to another account: omit --account, or add --folder",
            )
        };
        if let Some(command) = args.mirror_command() {
            return Box::pin(mirrors::run(session, &own_login()?, command)).await;
        }

        if let Some(command) = args.verify_args() {
            // Only the working directory's own device knows its mirrors, and what the hosts have
            // confirmed.
            let verify =
                async |client: &Client| member::verify(client, command, &mut stdout()).await;
            let login = own_login()?;
            for mirror in login.account_mirrors()? {
                session.console.notify(&format!(
                    "This command does not cover the account's mirror {mirror:?}. To verify it, run the command outside the working directory."
                ));
            }
            return Box::pin(Repository::with_client_only(&login, verify)).await;
        }

        // The embedded client is another device, which does not know the folder's drives.
        let space = location.config()?.space;
        if args.reads_mirrors_to_reduce(&space)
            && let Some(login) = session.login_with(args.folder(), location)?
        {
            if args.is_unforced_leave() {
                Box::pin(check_nothing_is_withdrawn(&login)).await?;
            }
            let reduce =
                async |client: &Client| member::run_on_device(client, &args, &mut stdout()).await;
            return Box::pin(Repository::with_client_only(&login, reduce)).await;
        }

        // The embedded client would have to verify the folder's history again. That is still better
        // than waiting for another command.
        if args.can_run_on_any_device(&space)
            && Lock::is_available(location)
            && let Some(login) = session.login_with(args.folder(), location)?
        {
            // A pager must not keep the working directory locked.
            let mut output = Vec::new();
            let run =
                async |client: &Client| member::run_on_device(client, &args, &mut output).await;
            let result = Box::pin(Repository::with_client_only(&login, run)).await;
            let printed = stdout().write_all(&output);
            return result.and(printed.map_err(Into::into));
        }

        if let Some(HostChange::Use { url }) = args.host_change() {
            return Box::pin(hosts::add(session, args, location, &url)).await;
        }
    }

    if let Some(MirrorCommand::Add { directory }) = args.mirror_command() {
        check_answers(directory)?;
        Location::check_outside(directory, None)?;
    }
    if let Some(HostChange::Leave {
        url,
        is_forced,
        addresses,
    }) = args.host_change()
    {
        let departure = Departure {
            url: &url,
            addresses,
            is_forced,
        };
        return Box::pin(hosts::leave(session, args, location, &departure)).await;
    }

    member::run(args, &mut stdout()).await
}

/// Fails if leaving would delete withdrawn changes. The library does not keep hub's batches as lost
/// edits.
async fn check_nothing_is_withdrawn(login: &Login) -> Result<()> {
    let repository = Box::pin(Repository::open(login)).await?;
    // The departure itself reports a host that cannot be read.
    let (mut repository, _) = Box::pin(exchange_records(repository, None)).await?;
    recover_withdrawn(&mut repository)?;
    let withdrawn = repository.store.rescue_plan(&repository.replica).batches;
    ensure!(
        withdrawn.is_empty(),
        "nothing was changed, because leaving deletes {} that an access change has withdrawn: see `hub warnings`, \
         and restore them with `hub reid --rescue`, or add --force",
        plural(withdrawn.len(), "recorded change")
    );
    let elsewhere = repository
        .store
        .count_withdrawn_elsewhere(&repository.replica);
    ensure!(
        elsewhere == 0,
        "nothing was changed, because leaving deletes {} of this account's other devices: see `hub warnings`, copy \
         what you need, and add --force",
        plural(elsewhere, "withdrawn change")
    );
    Ok(())
}
