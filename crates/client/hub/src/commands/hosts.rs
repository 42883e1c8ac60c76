//! Copies the file contents of the account's folders between hosts when `hub member host` adds or
//! leaves a host.

use std::io::{stderr, stdout};

use anyhow::{Result, bail};
use client_cli::member::{self, MemberArgs};
use minca_client::Client;
use minca_client::advanced::folder::entry::is_same_node;

use super::folders::{is_folder, sync_records};
use super::{Session, fail_for};
use crate::repository::{Location, Login, Repository};
use crate::sync::{Departure, hand_over_directory, hand_over_space, supply_added_host};

/// Runs `hub member host use`, and stores the working directory's files at that host.
pub(super) async fn add(
    session: &Session<'_>,
    args: MemberArgs,
    location: &Location,
    url: &str,
) -> Result<()> {
    let flags = args.folder().clone();
    member::run(args, &mut stdout()).await?;
    let Some(login) = session.login_with(&flags, location)? else {
        return Ok(());
    };
    let mut repository = Repository::open(&login).await?;
    fail_for(&supply_added_host(&mut repository, url).await?)
}

/// Runs `hub member host leave`. First copies the file contents that only that host has to the
/// account's other hosts.
pub(super) async fn leave(
    session: &Session<'_>,
    args: MemberArgs,
    location: Option<Location>,
    departure: &Departure<'_>,
) -> Result<()> {
    let flags = args.folder().clone();
    let folder = flags.open()?;
    let account = folder.account().clone();
    let client = Client::new(folder);

    // Check the URL first, so that an unknown host fails before any transfer.
    client.hosts().check_known(departure.url)?;
    match Box::pin(hand_over(session, client, location, departure)).await {
        // With `--force`, only warn: a damaged folder must not prevent the account from leaving.
        Err(error) if departure.is_forced => {
            let error = error.context("cannot tell what only that host has");
            session.console.warn(session.console.explain(error));
        }
        result => result?,
    }

    member::run(args, &mut stdout()).await?;

    // Sync, so that the remaining hosts get the account's updated host list. Otherwise a device
    // that recovers the account from one of them would get the old list, and connect to the host
    // that was left.
    let folder = flags.open_or_create(Some(account), false, &mut stderr())?;
    Box::pin(sync_records(&Client::new(folder), session, None)).await?;
    Ok(())
}

/// For each of the account's folders, prints what only that host has, and copies those contents to
/// the other hosts. Fails if some contents could not be copied, unless the departure is forced.
async fn hand_over(
    session: &Session<'_>,
    client: Client,
    location: Option<Location>,
    departure: &Departure<'_>,
) -> Result<()> {
    let console = &session.console;
    // Sync first, because other devices may have added folders and changes that must be copied too.
    let outcomes = Box::pin(sync_records(&client, session, None)).await?;

    let (node, mut spaces) = client
        .hosts()
        .carried_spaces(departure.url, departure.addresses)?;
    spaces.retain(is_folder);
    // The subscription no longer hosts a folder to which the account has lost access, and nothing
    // can be copied.
    for outcome in outcomes {
        if outcome.has_lost_access && outcome.url.is_some_and(|url| is_same_node(&url, &node)) {
            spaces.retain(|entry| entry.space.id() != outcome.space);
        }
    }

    let login = match location {
        Some(location) => Login::with_account(
            location,
            client.folder().account().clone(),
            &console.notices(),
        )?,
        None => None,
    };

    let mut is_complete = true;
    for entry in &spaces {
        let result = match &login {
            Some(login) if login.space()? == entry.space.id() => {
                let mut repository = Repository::open(login).await?;
                hand_over_directory(&mut repository, &node, departure).await
            }
            _ => {
                Box::pin(hand_over_space(
                    &client,
                    entry,
                    &node,
                    departure,
                    &console.notices(),
                ))
                .await
            }
        };
        if let Some(problem) = result.unwrap_or_else(|error| Some(console.explain(error))) {
            console.warn(problem);
            is_complete = false;
        }
    }

    if !is_complete && !departure.is_forced {
        bail!(
            "the host was not left, because it may have the only copy of some contents. Add a host that has room for \
             them with `hub sync --host URL` and repeat the command, or give them up with --force"
        );
    }
    Ok(())
}
