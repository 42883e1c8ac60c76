//! Deletes the downloaded packs that only excluded files need (hub §1.6).

use std::collections::{BTreeMap, HashSet};

use anyhow::Result;
use minca_record::files::{FileId, FileRef};
use serde::Serialize;

use super::hosts::{Hosts, ids};
use crate::repository::Repository;
use crate::space::stored_bytes;

/// Why this device keeps a pack that has contents of excluded files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
pub(crate) enum KeepReason {
    #[error("the folder has no host")]
    NoHost,
    #[error("this device supplies a mirror")]
    Mirror,
    /// The hosts would otherwise have the only copy.
    #[error("this working directory recorded them")]
    WrittenHere,
    #[error("another working directory on this device stored them")]
    OtherDirectory,
    #[error("they are stored together with other files or earlier contents")]
    OtherContents,
    #[error("a host has not confirmed them. Run `hub sync`, and repeat the command")]
    Unconfirmed,
}

/// The result of [`evict_excluded`], in bytes.
#[derive(Default)]
pub(crate) struct Eviction {
    pub(crate) freed: u64,
    pub(crate) kept: BTreeMap<KeepReason, u64>,
}

/// Deletes each pack that this working directory has downloaded, whose contents are all excluded
/// and current, and that every host confirms now. An unreachable host causes only a warning.
pub(crate) async fn evict_excluded(repository: &mut Repository) -> Result<Eviction> {
    let tree = repository.head_tree()?;
    let mut excluded = repository.excluded(&tree)?.contents(&tree.projection());
    // A file can stay on the disk, for example with an edit that needs this content for its merge.
    for (_, blob) in repository.index().files() {
        excluded.remove(&blob);
    }

    let nodes = repository.nodes()?;
    let has_mirror = !repository.replica.mirror_statuses().is_empty();
    let written = repository.store.packs_from_device(&repository.replica);
    let own = repository.replica.own_file_copies()?;
    let needed = repository.store.packs_beyond(&excluded);
    let reason_to_keep = |pack: &FileId| {
        let reasons = [
            (nodes.is_empty(), KeepReason::NoHost),
            (has_mirror, KeepReason::Mirror),
            (written.contains(pack), KeepReason::WrittenHere),
            (!own.contains(pack), KeepReason::OtherDirectory),
            (needed.contains(pack), KeepReason::OtherContents),
        ];
        reasons
            .into_iter()
            .find_map(|(applies, reason)| applies.then_some(reason))
    };

    let packs = repository.store.packs_of(&excluded);
    let mut candidates = packs.clone();
    candidates.retain(|pack| reason_to_keep(&pack.id).is_none());
    let confirmed = confirmed_by_all(repository, &nodes, &candidates).await;

    let mut eviction = Eviction::default();
    for pack in packs {
        let bytes = stored_bytes(&mut repository.replica, pack)?;
        if confirmed.contains(&pack.id) {
            eviction.freed += bytes;
        } else if bytes > 0 {
            let reason = reason_to_keep(&pack.id).unwrap_or(KeepReason::Unconfirmed);
            *eviction.kept.entry(reason).or_default() += bytes;
        }
    }

    let confirmed: Vec<FileId> = confirmed.into_iter().collect();
    repository.replica.evict_files(&confirmed)?;
    Ok(eviction)
}

/// Returns those of `packs` that each of the hosts `nodes` has now.
async fn confirmed_by_all(
    repository: &mut Repository,
    nodes: &[String],
    packs: &[FileRef],
) -> HashSet<FileId> {
    let mut confirmed = ids(packs);
    for node in nodes {
        if confirmed.is_empty() {
            break;
        }
        match Box::pin(Hosts::of(repository).unserved(node, packs)).await {
            Ok(missing) => confirmed = &confirmed - &missing,
            Err(error) => {
                let error = error.context("cannot ask a host for the excluded contents");
                repository.notices().warn_of(error);
                confirmed.clear();
            }
        }
    }
    confirmed
}
