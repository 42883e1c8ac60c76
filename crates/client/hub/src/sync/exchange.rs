//! Exchanges records with the hosts, without recording or changing files.

use std::collections::HashSet;

use anyhow::{Error, Result, anyhow};
use client_cli::member::take_messages;
use minca_client::advanced::Admission;
use minca_client::advanced::replica::mirrors::MirrorFailure;
use minca_client::{Client, ClientError, HostInfo, SyncOutcome};
use minca_record::files::FileId;

use super::hosts::with_upload_progress;
use super::mirrors::maintain_through_mirrors;

use crate::repository::Repository;
use crate::space::folder_name;

/// Returns whether an exchange that ended with `error` was denied access to the space.
pub(crate) fn admission(error: Option<&ClientError>) -> Admission {
    if error.is_some_and(ClientError::is_not_served) {
        Admission::Denied
    } else {
        Admission::NotDenied
    }
}

/// Syncs the account and the space's records, and waits until the hosts have all packs (bundles of
/// file contents) except `unawaited`. A failure to sync with a host is returned as the second value
/// of the tuple, so that the caller keeps the repository and can continue offline. The account
/// first subscribes to `new_host`. Unless it `awaits_restore`, the exchange with a host that is
/// restoring the space fails as soon as that host has this device's changes.
pub(crate) async fn exchange(
    repository: Repository,
    new_host: Option<&HostInfo>,
    unawaited: HashSet<FileId>,
    awaits_restore: bool,
) -> Result<(Repository, Option<Error>)> {
    let space = repository.login().space()?;
    repository.client.manual().manage_files(unawaited);
    let call = async |client: &Client| match new_host {
        Some(host) => with_upload_progress(client, Box::pin(client.hosts().subscribe(host))).await,
        None if awaits_restore => {
            with_upload_progress(client, Box::pin(client.manual().sync(space, &[]))).await
        }
        None => {
            let sync = client.manual().sync_without_awaiting_restore(space);
            with_upload_progress(client, Box::pin(sync)).await
        }
    };
    let (mut repository, outcomes) = repository.with_client(call).await?;

    // Only the outcomes of this folder count, and callers need the error of each host.
    let outcomes = outcomes.or_else(ClientError::into_outcomes);
    // One source of the history is enough, because another host may be gone for good.
    let has_read_host = outcomes.iter().flatten().any(|outcome| {
        outcome.space == space && matches!(outcome.result, Ok(_) | Err(ClientError::FilesNotStored))
    });

    let host_error = |outcome: SyncOutcome| match outcome.result {
        // A notice says why the account's host was not reached.
        Err(ClientError::NoHost | ClientError::NotYetHosted) => None,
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
        repository.notices().notify(&notice.to_string());
    }
    if has_read_host || has_history_without_host(&repository)? {
        repository.note_history_received()?;
    }

    let succession = repository.client.manual().succession();
    let successor = succession.find_successor(&repository.replica, admission(error.as_ref()));
    let is_found = Box::pin(successor).await?.is_some();
    repository.standing.note_search(is_found, error.as_ref());

    let is_incomplete = repository.client.has_failure_notice();
    error.take_if(|error| is_incomplete && is_refusal(error));

    // Skip the messages that only repeat the returned error. They arise because an unreachable host
    // fails the sync of the account as well as the sync of the space.
    let cause = error.as_ref().map(ToString::to_string);
    for message in take_messages(&repository.client) {
        if cause.as_ref().is_none_or(|cause| !message.contains(cause)) {
            let notices = repository.notices();
            notices.notify(&notices.add_disk_advice(message));
        }
    }

    let incomplete = || is_incomplete.then(|| anyhow!("see the messages above"));
    Ok((repository, error.map(Error::from).or_else(incomplete)))
}

/// Returns whether a mirror has supplied the history, or the data folder is the only source that
/// remains.
fn has_history_without_host(repository: &Repository) -> Result<bool> {
    let mirrors = repository.shared_mirrors();
    let has_read_mirror = mirrors
        .iter()
        .any(|mirror| matches!(mirror.failure, None | Some(MirrorFailure::Write(_))));
    let has_no_source = mirrors.is_empty() && repository.nodes()?.is_empty();
    // Even an empty folder has a name.
    let has_folder =
        || !repository.store.head().is_empty() || folder_name(&repository.replica).is_some();
    Ok((has_read_mirror || has_no_source) && has_folder())
}

/// Like [`exchange`], but does not wait for the upload of file contents that no
/// host has confirmed yet.
pub(crate) async fn exchange_records(
    repository: Repository,
    new_host: Option<&HostInfo>,
) -> Result<(Repository, Option<Error>)> {
    let unawaited = repository.store.unsent_packs(&repository.replica);
    Box::pin(exchange(repository, new_host, unawaited, true)).await
}
