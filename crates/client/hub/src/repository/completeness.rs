//! Decides whether a folder is synced: every host has every current file, and this device has every
//! change.
//!
//! File contents are uploaded in encrypted bundles called *packs*. Each check asks the host which
//! packs it has. An earlier confirmation is not enough: it may have come from another host, or the
//! host may have lost the pack since.

use std::collections::HashSet;

use anyhow::Result;
use hub_core::BlobId;
use units::plural;

use super::files::{UnsentFile, files_where, list_files};
use super::open::Repository;
use super::standing::MOVED;
use crate::space::MissingInput;
use crate::text::{address, list_some};

/// The files in the folder's latest version that the hosts lack. Each list has the largest file
/// first.
#[derive(Default)]
pub(crate) struct UnsentReport {
    pub(super) all: Vec<UnsentFile>,
    /// The files that a host has not stored, although this device offers their contents for upload.
    offered: Vec<UnsentFile>,
    /// For each host's URL, the files that the host lacks and that this device cannot upload,
    /// because it has no complete copy of the packs that hold them.
    unsendable: Vec<(String, Vec<UnsentFile>)>,
}

impl UnsentReport {
    /// Returns a sentence for each reason why hosts lack files.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = self.describe_unsendable();
        if !self.offered.is_empty() {
            problems.push(format!(
                "the host has not stored {}: the host may have a fault, or the subscription may be over its quota or \
                 its upload allowance. Other changes are synced. If `hub member host status` shows a full quota, free \
                 the space that the history takes with `hub prune`, or remove or shrink the file. Otherwise sync again \
                 later. If deleted files still hold the upload back, run `hub sync --repair`",
                list_some(&self.offered, 1)
            ));
        }
        problems
    }

    /// Returns a warning for each host that lacks files which this device cannot upload, because
    /// the device has no complete copy of the packs (bundles of file contents) that hold them. The
    /// warning suggests `hub sync --repair`.
    pub(crate) fn describe_unsendable(&self) -> Vec<String> {
        let describe = |(node, files): &(String, Vec<UnsentFile>)| {
            format!(
                "the host {} lacks {}: {}. If the host is restoring its data or another device is still uploading, \
                 sync again later. Otherwise run `hub sync --repair` on a device that has the files and may write",
                address(node),
                plural(files.len(), "current file"),
                list_files(files)
            )
        };
        self.unsendable.iter().map(describe).collect()
    }
}

/// Returns the files in the folder's latest version that a host lacked when it was last asked, or
/// that no host has confirmed.
pub(crate) fn unsent_report(repository: &mut Repository) -> Result<UnsentReport> {
    let unconfirmed = repository.store.unsent_packs(&repository.replica);
    let mut missing_sets = Vec::new();
    let mut unsendable_sets = Vec::new();
    for node in repository.nodes()? {
        let mut missing = repository.missing_packs.at(&node).unwrap_or_default();
        missing_sets.push(&missing | &unconfirmed);
        missing.retain(|pack| !repository.replica.sync().files().is_complete(pack));
        unsendable_sets.push((node, missing));
    }
    missing_sets.push(unconfirmed);
    if missing_sets.iter().all(HashSet::is_empty) {
        return Ok(UnsentReport::default());
    }
    let tree = repository.head_tree()?;
    let store = &repository.store;
    let is_missing = |blob: &BlobId| {
        missing_sets
            .iter()
            .any(|packs| store.depends_on(blob, packs))
    };
    let is_unsendable = |blob: &BlobId| {
        unsendable_sets
            .iter()
            .any(|(_, packs)| store.depends_on(blob, packs))
    };
    let unsendable = unsendable_sets.iter().map(|(node, packs)| {
        let files = files_where(&tree, store, |blob| store.depends_on(blob, packs));
        (node.clone(), files)
    });
    Ok(UnsentReport {
        all: files_where(&tree, store, is_missing),
        offered: files_where(&tree, store, |blob| {
            is_missing(blob) && !is_unsendable(blob)
        }),
        unsendable: unsendable.filter(|(_, files)| !files.is_empty()).collect(),
    })
}

/// Returns a warning for each host that was never asked about this folder's files.
pub(super) fn describe_unchecked_hosts(repository: &Repository) -> Result<Vec<String>> {
    let mut nodes = repository.nodes()?;
    nodes.retain(|node| repository.missing_packs.at(node).is_none());
    let describe = |node: &String| {
        let address = address(node);
        format!("it is not known whether the host {address} has the files: run `hub sync`")
    };
    Ok(nodes.iter().map(describe).collect())
}

/// Returns whether a received change cannot be applied because only a newer version of hub knows
/// its format.
pub(crate) fn needs_upgrade(repository: &Repository) -> bool {
    let waiting = repository.store.waiting();
    waiting
        .iter()
        .any(|batch| batch.missing == MissingInput::Upgrade)
}

/// Returns a sentence for each reason why this device lacks changes of other devices.
pub(crate) fn describe_unreceived(repository: &Repository) -> Vec<String> {
    let mut problems = Vec::new();
    if repository.has_moved() {
        problems.push(MOVED.to_owned());
    }
    let waiting = repository.store.waiting();
    let unknown = waiting
        .iter()
        .find(|batch| batch.missing == MissingInput::Upgrade);
    if let Some(unknown) = unknown {
        problems.push(format!(
            "a change by {} has an unknown format: upgrade hub, and sync again. Changes that do not build on it \
             are still exchanged. If no newer hub wrote it, remove that member with `hub member remove`",
            unknown.author
        ));
    } else if let Some(first) = waiting.first() {
        problems.push(format!(
            "{} cannot be applied yet: {first}. Sync again once that member's devices have, or remove the member \
             if this lasts",
            plural(waiting.len(), "change")
        ));
    }
    let names = repository.member_names();
    let problems = problems.into_iter();
    problems
        .map(|problem| names.insert_into(&problem))
        .collect()
}
