//! Exchanges records with the hosts, without recording or changing files.

use std::collections::HashSet;

use anyhow::{Error, Result, anyhow};
use client_cli::member::take_messages;
use minca_client::advanced::Admission;
use minca_client::{Client, ClientError, SyncOutcome};
use minca_record::files::FileId;

use super::hosts::with_upload_progress;
use super::mirrors::maintain_through_mirrors;
use super::options::SyncOptions;
use crate::repository::Repository;

/// Returns whether an exchange that ended with `error` was denied access to the space.
pub(crate) fn admission(error: Option<&ClientError>) -> Admission {
    if error.is_some_and(ClientError::is_not_served) {
        Admission::Denied
    } else {
        Admission::NotDenied
    }
}

/// Syncs the account and the space's records, and waits until the hosts have all packs (bundles of file
/// contents) except `unawaited`. A failure to sync with a host is returned as the second value of the
/// tuple, so that the caller keeps the repository and can continue offline.
pub(crate) async fn exchange(
    repository: Repository,
    options: &SyncOptions,
    unawaited: HashSet<FileId>,
) -> Result<(Repository, Option<Error>)> {
    let space = repository.login().space()?;
    repository.client.manual().manage_files(unawaited);
    let exchange = async |client: &Client| match &options.host {
        Some(host) => Box::pin(client.hosts().subscribe(host)).await,
        None => Box::pin(client.manual().sync(space, &[])).await,
    };
    let call = async |client: &Client| with_upload_progress(client, exchange).await;
    let (mut repository, outcomes) = repository.with_client(options.timeout, call).await?;
    let host_error = |outcome: SyncOutcome| match outcome.result {
        Err(ClientError::NoHost) => None,
        result => result.err().filter(|_| outcome.space == space),
    };
    // If there are several errors, report `FilesNotStored` only if there is no other kind. Callers
    // tolerate that error, so it would hide the others.
    let is_refusal = |error: &ClientError| matches!(error, ClientError::FilesNotStored);
    let mut error = outcomes.map_or_else(Some, |all| {
        all.into_iter()
            .filter_map(host_error)
            .min_by_key(is_refusal)
    });
    repository.standing.note_exchange(error.as_ref());
    if (error.is_some() || repository.nodes()?.is_empty())
        && let Some(notice) = maintain_through_mirrors(&mut repository)?
    {
        repository.console().notify(&notice.to_string());
    }
    Box::pin(look_for_successor(&mut repository, error.as_ref())).await?;
    let is_incomplete = repository.client.has_failure_notice();
    error.take_if(|error| is_incomplete && is_refusal(error));
    // Skip the messages that only repeat the returned error. They arise because an unreachable host
    // fails the sync of the account as well as the sync of the space.
    let cause = error.as_ref().map(ToString::to_string);
    for message in take_messages(&repository.client) {
        if cause.as_ref().is_none_or(|cause| !message.contains(cause)) {
            repository.console().notify(&message);
        }
    }
    let incomplete = || is_incomplete.then(|| anyhow!("see the messages above"));
    Ok((repository, error.map(Error::from).or_else(incomplete)))
}

/// Like [`exchange`], but does not wait for the upload of file contents that no
/// host has confirmed yet.
pub(crate) async fn exchange_records(
    repository: Repository,
    options: &SyncOptions,
) -> Result<(Repository, Option<Error>)> {
    let unawaited = repository.store.unsent_packs(&repository.replica);
    Box::pin(exchange(repository, options, unawaited)).await
}

/// Looks for the folder's new space after an exchange with the hosts, which ended with `error`.
pub(super) async fn look_for_successor(
    repository: &mut Repository,
    error: Option<&ClientError>,
) -> Result<()> {
    let found = repository
        .client
        .manual()
        .succession()
        .find_successor(&repository.replica, admission(error));
    let is_found = Box::pin(found).await?.is_some();
    repository.standing.note_search(is_found, error);
    Ok(())
}

/// Returns whether the space has a host that an invite from this device can name. A host that this
/// device knows only from someone else's invite does not count.
pub(crate) fn has_own_host(repository: &Repository) -> Result<bool> {
    Ok(!repository
        .client
        .folder()
        .space(repository.replica.space().id())?
        .nodes
        .is_empty())
}
