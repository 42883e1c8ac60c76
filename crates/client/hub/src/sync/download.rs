//! Decides which file contents to download from the hosts.

use std::collections::HashSet;

use anyhow::{Context, Result, ensure};
use hub_core::{BlobId, Frontier, Kind};

use super::hosts::Hosts;
use crate::merge::Merger;
use crate::repository::{DiskSpace, Repository};
use crate::space::SpaceError;
use crate::worktree::LocalChanges;

/// Returns the contents to download before checking out `version` and merging its conflicts. Contents
/// that do not fit on the disk, or that only omitted paths need, are left out.
pub(crate) fn missing_contents(
    repository: &mut Repository,
    version: &Frontier,
) -> Result<Vec<BlobId>> {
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
        let on_disk: HashSet<_> = index.files().collect();
        let files = tree
            .nodes()
            .filter(|node| node.live && node.kind == Kind::File);
        let changed = files.filter(|node| !on_disk.contains(&(node.id, node.blob)));
        let shown =
            changed.filter(|node| tree.merged_nodes(node.id)[0] == node.id && !is_omitted(node.id));
        wanted.extend(shown.map(|node| node.blob));
    }
    let mut space = DiskSpace::measure(&repository.login().disks(), index);
    let store = &repository.store;
    let mut missing = store.missing_blobs(&mut repository.replica, wanted)?;
    missing.retain(|blob| space.take(blob.missing_bytes, blob.size));
    Ok(missing.iter().map(|blob| blob.id).collect())
}

/// Downloads the contents that a checkout of `version` needs, and warns if the download fails. For
/// [`LocalChanges::Discard`], also downloads the recorded contents of the files that have unrecorded
/// edits.
pub(crate) async fn download_or_warn(
    repository: &mut Repository,
    version: &Frontier,
    local_changes: LocalChanges,
) -> Result<()> {
    let mut missing = missing_contents(repository, version)?;
    if local_changes == LocalChanges::Discard {
        let scan = repository.location().worktree().scan(repository.index())?;
        let intact: HashSet<_> = scan
            .files()
            .filter_map(|(path, _, blob)| Some((path, blob?)))
            .collect();
        let tree = repository.store.history().tree(version)?;
        let excluded = repository.excluded(&tree)?;
        let projection = tree.projection();
        let changed = projection.iter().filter(|(path, entry)| {
            !intact.contains(&(path, entry.blob)) && !excluded.contains(path)
        });
        missing.extend(changed.map(|(_, entry)| entry.blob));
    }
    download_available(repository, missing).await.map(drop)
}

/// Downloads `blobs`, and returns those that this device still lacks. A failed download causes a warning.
pub(crate) async fn download_available(
    repository: &mut Repository,
    blobs: Vec<BlobId>,
) -> Result<HashSet<BlobId>> {
    let missing = match Hosts::of(repository).download(blobs.clone()).await {
        Ok(missing) => missing,
        Err(error) => {
            let console = repository.console();
            console.warn(console.explain(error.context("cannot download some contents")));
            repository
                .store
                .missing_ids(&mut repository.replica, blobs)?
        }
    };
    Ok(missing.into_iter().collect())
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
