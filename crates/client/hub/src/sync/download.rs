//! Decides which file contents to download from the hosts.

use std::collections::HashSet;

use anyhow::{Context, Error, Result, ensure};
use hub_core::{BlobId, Frontier};

use super::hosts::Hosts;
use crate::merge::Merger;
use crate::repository::{DiskSpace, Repository};
use crate::space::{MissingBlob, PackForecast, SpaceError};
use crate::worktree::LocalChanges;

/// Returns the contents to download before checking out `version` and merging its conflicts.
/// Contents that do not fit on the disk, or that only omitted paths need, are left out.
pub(crate) fn missing_contents(
    repository: &mut Repository,
    version: &Frontier,
) -> Result<Vec<BlobId>> {
    let missing = needed_contents(repository, version, LocalChanges::Keep)?;
    select_fitting(repository, &missing)
}

/// Like [`missing_contents`], but includes the contents that do not fit. For
/// [`LocalChanges::Discard`], also includes the recorded contents of the files with unrecorded
/// edits.
fn needed_contents(
    repository: &mut Repository,
    version: &Frontier,
    local_changes: LocalChanges,
) -> Result<Vec<MissingBlob>> {
    let tree = repository.tree(version)?;
    let mut wanted = Merger::new(repository).contents_to_merge(&tree)?;

    let index = repository.index();
    let is_partial = index.unmaterialized().next().is_some() || index.excluded().next().is_some();
    if version != index.base() || is_partial {
        let omissions = repository.omissions(&tree)?;
        let is_omitted = |node| {
            !omissions.is_empty()
                && tree
                    .path(node)
                    .is_some_and(|path| omissions.contains(&path))
        };
        // The files are mostly in order already, so sorting them is cheaper than hashing them.
        let mut on_disk: Vec<_> = index.files().collect();
        on_disk.sort();
        let files = tree
            .nodes()
            .filter(|node| node.live && node.kind.has_content());
        let changed = files.filter(|node| on_disk.binary_search(&(node.id, node.blob)).is_err());
        let shown =
            changed.filter(|node| tree.merged_nodes(node.id)[0] == node.id && !is_omitted(node.id));
        wanted.extend(shown.map(|node| node.blob));
    }

    if local_changes == LocalChanges::Discard {
        let scan = repository.location().worktree().scan(repository.index())?;
        let intact: HashSet<_> = scan
            .files()
            .filter_map(|(path, _, blob)| Some((path, blob?)))
            .collect();
        let excluded = repository.excluded(&tree)?;
        let projection = tree.projection();
        let changed = projection.iter().filter(|(path, entry)| {
            !intact.contains(&(path, entry.blob)) && !excluded.contains(path)
        });
        wanted.extend(changed.map(|(_, entry)| entry.blob));
    }

    let store = &repository.store;
    Ok(store.missing_blobs(&mut repository.replica, wanted)?)
}

/// Returns those of `missing` that can be downloaded and written together.
fn select_fitting(repository: &mut Repository, missing: &[MissingBlob]) -> Result<Vec<BlobId>> {
    let mut space = DiskSpace::measure(&repository.login().disks(), repository.index());
    let mut reader = repository.store.reader(&mut repository.replica);
    let mut forecast = PackForecast::default();
    let mut fitting = Vec::new();
    for blob in missing {
        let pack_bytes = forecast.largest_completed(&mut reader, &blob.id)?;
        if space.take(blob.missing_bytes, blob.size, pack_bytes) {
            forecast.add(&reader, &blob.id);
            fitting.push(blob.id);
        }
    }
    Ok(fitting)
}

/// Downloads the contents that a checkout of `version` needs, and calls `write` to update the
/// files. Returns the sum of the file counts that `write` has returned. If a download fails, this
/// function passes the error to `on_failure`, and calls `write` one last time.
///
/// A download needs more disk space while it runs than afterwards, and a checkout can free space.
/// On a small disk, both steps therefore repeat until no further content fits. The contents in
/// `preferred` then get the space first.
async fn download_in_rounds(
    repository: &mut Repository,
    version: &Frontier,
    local_changes: LocalChanges,
    preferred: &HashSet<BlobId>,
    on_failure: impl FnOnce(&Repository, Error),
    mut write: impl FnMut(&mut Repository) -> Result<usize>,
) -> Result<usize> {
    // Each content is requested once. That ends the loop, and a content that no host has does not
    // keep its space reserved.
    let mut requested = HashSet::new();
    let mut updated = 0;
    let mut was_idle = false;
    loop {
        let mut missing = needed_contents(repository, version, local_changes)?;
        missing.retain(|blob| !requested.contains(&blob.id));
        let mut fitting = select_fitting(repository, &missing)?;
        let is_last = fitting.len() == missing.len();
        if !is_last {
            missing.retain(|blob| preferred.contains(&blob.id));
            let first = select_fitting(repository, &missing)?;
            if !first.is_empty() {
                fitting = first;
            }
        }
        // One round runs without a download, so that its checkout judges the final free space.
        if fitting.is_empty() && was_idle {
            return Ok(updated);
        }
        was_idle = fitting.is_empty();

        requested.extend(fitting.iter().copied());
        if let Err(error) = Box::pin(Hosts::of(repository).download(fitting)).await {
            on_failure(repository, error);
            return Ok(updated + write(repository)?);
        }
        if !was_idle {
            // Move the complete packs to the data folder before the files take the space for that.
            // Closing the replica reports an error.
            repository.replica.sync_mirrors().ok();
        }
        updated += write(repository)?;
        if is_last {
            return Ok(updated);
        }
    }
}

/// Downloads, merges and checks out the latest version [in rounds](download_in_rounds). Adds the
/// number of merged files to `merged`.
pub(crate) async fn update_to_head(
    repository: &mut Repository,
    merged: &mut usize,
    on_failure: impl FnOnce(&Repository, Error),
) -> Result<usize> {
    let head = repository.store.head().clone();
    let keep = LocalChanges::Keep;
    let write = |repository: &mut Repository| {
        *merged += Merger::new(repository).merge()?.0;
        repository.checkout(None, keep)
    };
    download_in_rounds(repository, &head, keep, &HashSet::new(), on_failure, write).await
}

/// Like [`download_in_rounds`], but a failed download causes a warning.
pub(crate) async fn download_and_write(
    repository: &mut Repository,
    version: &Frontier,
    local_changes: LocalChanges,
    write: impl FnMut(&mut Repository) -> Result<usize>,
) -> Result<usize> {
    download_in_rounds(
        repository,
        version,
        local_changes,
        &HashSet::new(),
        warn_of_failure,
        write,
    )
    .await
}

/// Downloads and writes the files that the checked-out version still lacks, and returns their
/// number. On a small disk, the contents in `preferred` get the space first.
pub(crate) async fn complete_checkout(
    repository: &mut Repository,
    preferred: &HashSet<BlobId>,
) -> Result<usize> {
    let target = repository.target();
    let write = |repository: &mut Repository| repository.apply(&target, LocalChanges::Keep);
    download_in_rounds(
        repository,
        &target.version,
        LocalChanges::Keep,
        preferred,
        warn_of_failure,
        write,
    )
    .await
}

fn warn_of_failure(repository: &Repository, error: Error) {
    let error = error.context("cannot download some contents");
    repository.notices().warn_of(error);
}

/// Downloads `blobs`, and returns those that this device still lacks. A failed download causes a
/// warning.
pub(crate) async fn download_available(
    repository: &mut Repository,
    blobs: Vec<BlobId>,
) -> Result<HashSet<BlobId>> {
    match Hosts::of(repository).download(blobs.clone()).await {
        Ok(missing) => Ok(missing.into_iter().collect()),
        Err(error) => {
            warn_of_failure(repository, error);
            repository.absent_blobs(blobs)
        }
    }
}

/// Downloads `blobs`. Fails if this device still lacks any of them afterwards.
pub(crate) async fn require_contents(
    repository: &mut Repository,
    blobs: Vec<BlobId>,
) -> Result<()> {
    let missing = Hosts::of(repository).download(blobs).await;
    let missing = missing.context("this device lacks the content, and cannot download it")?;
    ensure!(missing.is_empty(), SpaceError::NotDownloaded);
    Ok(())
}
