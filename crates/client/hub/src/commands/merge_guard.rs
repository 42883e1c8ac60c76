//! Keeps `clone` from sharing a directory's files without `--merge`.

use std::path::Path;

use anyhow::{Context, Error, Result, anyhow};
use minca_client::advanced::hosts::account_spaces;
use minca_client::{Client, ClientError};
use minca_record::content_id::ContentId;

use super::setup::UNKNOWN_SPACE;
use crate::repository::{Login, Repository, has_new_files};
use crate::sync::register_mirror;

/// The collection of the account's registry that lists its short links.
const LINKS: &str = "sys.link";

pub(super) fn refusal(root: &Path) -> Error {
    anyhow!(
        "{root:?} is not empty: name a new directory, or add `--merge` to share this directory's \
         files with everyone who can read the folder"
    )
}

/// Fails if the directory has files that the folder never had, unless only this account is known to
/// read the folder.
pub(super) async fn check_nothing_is_shared(login: &Login, mirror: Option<&Path>) -> Result<()> {
    let space = login.space()?;
    // Another device may have invited someone since this one last synced.
    let mut is_current = false;
    let update = async |client: &Client| {
        client.folder().space(space).context(UNKNOWN_SPACE)?;
        if let Some(mirror) = mirror {
            register_mirror(client, mirror)?;
        }
        is_current = Box::pin(read_hosts(client, space)).await? || mirror.is_some();
        Ok(())
    };
    Box::pin(Repository::with_client_only(login, update)).await?;

    let check = async |client: &Client| {
        let has_link = has_link(client, space)?;
        let replica = client.manual().replica(space)?;
        let is_shared = has_link
            || !replica.space().is_private()
            || replica.keys().readers() != [client.account().did()].into()
            || !replica.roster().open_invites().is_empty();
        if (is_current && !is_shared) || !has_new_files(login, &replica)? {
            return Ok(());
        }
        let refusal = refusal(login.location().root());
        if is_shared {
            return Err(refusal);
        }
        Err(refusal.context("no host could tell who can read the folder"))
    };
    Box::pin(Repository::with_client_only(login, check)).await
}

/// Syncs the records. Returns whether a host has answered, or there is none.
async fn read_hosts(client: &Client, space: ContentId) -> Result<bool> {
    let files = client.manual().replica(space)?.files().complete_files();
    let unawaited = files.iter().map(|file| file.id).collect();
    client.manual().manage_files(unawaited);

    let synced = client.manual().sync(space, &[]).await;
    let mut outcomes = synced.or_else(ClientError::into_outcomes)?;
    outcomes.retain(|outcome| {
        outcome.space == space && !matches!(outcome.result, Err(ClientError::NoHost))
    });
    Ok(outcomes.is_empty() || outcomes.iter().any(|outcome| outcome.result.is_ok()))
}

/// Whether the account has a short link to `space`, which is the only trace of a view-only invite.
fn has_link(client: &Client, space: ContentId) -> Result<bool> {
    let registry = account_spaces::registry(client.account())?.id();
    if client.folder().space(registry).is_err() {
        return Ok(false);
    }
    let links = client.manual().replica(registry)?.records(Some(LINKS));
    let mut spaces = links
        .iter()
        .filter_map(|link| link.body.as_object()?.str_member("space"));
    Ok(spaces.any(|linked| linked == space.to_string()))
}
