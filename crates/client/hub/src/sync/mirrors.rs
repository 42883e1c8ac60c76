//! Adds and removes mirrors, and syncs the folder through them. The replica exchanges data with its
//! mirrors whenever it is opened or closed. This module adds the work that otherwise follows a sync
//! with a host.

use std::collections::HashSet;
use std::path::Path;

use anyhow::{Result, ensure};
use minca_client::advanced::hosts::account_spaces;
use minca_client::advanced::replica::mirrors::has_space;
use minca_client::{Client, Notice};
use minca_record::files::{FileId, FileRef};

use super::hosts::{Hosts, working_files};
use super::uploads::Repair;
use crate::repository::{DiskSpace, Repository, is_connected};
use crate::space::check_writable;

/// Adds the mirror that a `--mirror` flag names, unless the working directory already has that
/// mirror. A script can thus repeat the flag without filling the mount point of an unplugged drive.
pub(crate) async fn use_mirror(repository: Repository, path: Option<&Path>) -> Result<Repository> {
    match path {
        Some(path) if !repository.client.folder().has_mirror(path)? => {
            Box::pin(add_mirror(repository, path)).await
        }
        _ => Ok(repository),
    }
}

/// Makes `path` a mirror of this working directory, and exchanges the recorded changes with it.
pub(crate) async fn add_mirror(repository: Repository, path: &Path) -> Result<Repository> {
    repository.location().check_new_mirror(path)?;
    register_mirror(&repository.client, path)?;
    Box::pin(reopen_mirrors(repository)).await
}

/// Adds `path` to the shared mirrors that `client` reads when it next opens the space.
pub(crate) fn register_mirror(client: &Client, path: &Path) -> Result<()> {
    let registry = account_spaces::registry(client.account())?.id();
    ensure!(
        !has_space(path, registry) || client.folder().has_mirror(path)?,
        "{path:?} is a mirror of your whole account, which other members must not hold: use another directory"
    );
    Ok(client.folder().add_shared_mirror(path)?)
}

/// Stops using a mirror, without deleting its contents.
pub(crate) async fn remove_mirror(repository: Repository, path: &Path) -> Result<Repository> {
    ensure!(
        repository.client.folder().remove_mirror(path)?,
        "{path:?} is not a mirror of this working directory: see `hub member mirror list`. To remove a mirror of \
         the whole account, run this command outside the working directory"
    );
    Box::pin(reopen_mirrors(repository)).await
}

/// Reopens the replica, which reads the list of mirrors only when it is opened.
async fn reopen_mirrors(repository: Repository) -> Result<Repository> {
    let (mut repository, ()) = repository.with_client(async |_: &Client| ()).await?;
    repository.save_caches()?;
    Ok(repository)
}

/// Returns whether the replica's last exchange with the shared mirrors reached at least one of them.
pub(crate) fn has_connected_mirror(repository: &Repository) -> bool {
    repository.shared_mirrors().iter().any(is_connected)
}

/// Makes the writes that the records from the mirrors call for: completes a join, and shares or
/// changes the space key. A sync with a host does this itself. Returns a warning if a former member
/// still has the key.
pub(super) fn maintain_through_mirrors(repository: &mut Repository) -> Result<Option<Notice>> {
    if !has_connected_mirror(repository) {
        return Ok(None);
    }
    repository
        .client
        .manual()
        .maintain(&mut repository.replica)?;
    repository.store.refresh(&repository.replica)?;
    Ok(Notice::for_exposed_key(&repository.replica))
}

/// Obtains the packs of current files that a connected mirror lacks and of which this device has no
/// complete copy. Downloads them from the hosts. For [`Repair::AllHosts`], stores the remaining
/// contents in new packs.
pub(crate) async fn supply_mirrors(repository: &mut Repository, repair: &Repair) -> Result<()> {
    let statuses = repository.replica.mirror_statuses().into_iter();
    let usable = statuses.filter(|status| status.failure.is_none());
    let mut missing: HashSet<_> = usable.flat_map(|status| status.missing_files).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let wanted = packs_to_download(repository, &missing)?;
    let mut result = Ok(());
    // The downloaded packs are never released, because the replica copies them to the mirrors
    // later.
    for node in repository.nodes()? {
        result = Hosts::of(repository).fetch_packs(&node, &wanted).await;
    }
    result?;
    if *repair == Repair::AllHosts && check_writable(&mut repository.replica).is_ok() {
        let blobs = repository.head_contents()?;
        let files = working_files(repository);
        let Repository { store, replica, .. } = repository;
        missing.retain(|pack| !replica.sync().files().is_complete(pack));
        store.store_again(replica, &blobs, &missing, &files)?;
    }
    Ok(())
}

/// Returns the `missing` packs that current files need. Leaves out the excluded directories if the
/// packs do not fit on this device, because a full disk would stop every later sync.
fn packs_to_download(
    repository: &mut Repository,
    missing: &HashSet<FileId>,
) -> Result<Vec<FileRef>> {
    let blobs = repository.head_contents()?;
    let wanted = repository.store.packs_to_supply(&blobs, missing);
    let needed = wanted
        .iter()
        .filter(|pack| !repository.replica.sync().files().is_complete(&pack.id))
        .map(|pack| pack.size)
        .fold(0, u64::saturating_add);
    if needed <= DiskSpace::measure(&repository.login().disks(), repository.index()).for_packs() {
        return Ok(wanted);
    }
    let tree = repository.head_tree()?;
    let excluded = repository.excluded(&tree)?.contents(&tree.projection());
    let included = &blobs - &excluded;
    let fewer = repository.store.packs_to_supply(&included, missing);
    if fewer.len() < wanted.len() {
        repository
            .notices()
            .warn("this device has no room to copy the excluded directories to a mirror");
    }
    Ok(fewer)
}

/// Returns a sentence for each mirror that is not current. An unplugged drive is normal if the sync
/// reaches a host or another mirror, or if it has the account's mirror, and then only causes a warning.
pub(crate) fn mirror_problems(repository: &Repository) -> Result<Vec<String>> {
    let has_other_target = !repository.nodes()?.is_empty() || has_connected_mirror(repository);
    let mut problems = Vec::new();
    for report in repository.mirrors() {
        match report.problem() {
            Some(problem)
                if !report.connected && (has_other_target || report.is_account_mirror) =>
            {
                repository.notices().warn(problem);
            }
            problem => problems.extend(problem),
        }
    }
    Ok(problems)
}
