//! Decides whether a folder is synced: every host has every current file, and this device has every change.
//!
//! File contents are uploaded in encrypted bundles called *packs*. Each check asks the host which packs it
//! has. An earlier confirmation is not enough: it may have come from another host, or the host may have
//! lost the pack since.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use anyhow::{Context, Result};
use client_cli::member::escape_control;
use hub_core::{BlobId, Tree};
use minca_client::client::Connection;
use minca_client::folder::entry::is_same_node;
use minca_record::files::{FileId, FileRef};
use serde::{Deserialize, Serialize};
use units::{describe_size, plural};

use super::hosts::{HostUploader, address, contents_of, ids};
use super::prune::MOVED;
use super::{Location, Repository};
use crate::fs::{StateError, read_state, write_state};
use crate::space::{MissingInput, Store};
use crate::worktree::Reason;

const FILE: &str = "missing-packs";
const FORMAT: &str = "hub/missing-packs/1";

/// The maximum number of files that a message names. `hub status` lists all files.
const MAX_NAMED_FILES: usize = 20;

/// The packs (encrypted bundles of file contents) that each host lacked when it was last asked, by node
/// URL. A host that was never asked has no entry.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MissingPacks(BTreeMap<String, BTreeSet<[u8; 32]>>);

impl MissingPacks {
    /// Reads `.hub/missing-packs`, which lists the uploads that each host lacked. If that file is missing
    /// or damaged, returns a list without entries, as if no host had been asked yet.
    pub(super) fn load(location: &Location) -> MissingPacks {
        let loaded = read_state(&location.state_path(FILE), FORMAT);
        loaded.ok().flatten().unwrap_or_default()
    }

    /// Removes the entries of all hosts whose URLs are not in `nodes`. Then saves the list, unless the
    /// saved list is already equal.
    pub(super) fn save(&mut self, location: &Location, nodes: &[String]) -> Result<(), StateError> {
        self.0
            .retain(|known, _| nodes.iter().any(|node| is_same_node(known, node)));
        if MissingPacks::load(location) == *self {
            return Ok(());
        }
        write_state(&location.state_path(FILE), FORMAT, self)
    }

    /// Returns the packs that the host `node` lacked when it was last asked, or `None` if it was never
    /// asked.
    pub(super) fn at(&self, node: &str) -> Option<HashSet<FileId>> {
        let (_, packs) = self.0.iter().find(|(known, _)| is_same_node(known, node))?;
        Some(packs.iter().copied().map(FileId::from_bytes).collect())
    }

    fn set(&mut self, node: &str, packs: &HashSet<FileId>) {
        self.0.retain(|known, _| !is_same_node(known, node));
        let packs = packs.iter().map(|pack| *pack.as_bytes()).collect();
        self.0.insert(node.to_owned(), packs);
    }
}

/// The hosts to repair during a sync. To repair a host is to upload the current file contents that it
/// lacks, as new copies if necessary.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum Repair {
    #[default]
    NoHost,
    /// A host that the user has just added, by its node URL.
    Host(String),
    AllHosts,
}

/// What the preceding sync with the hosts showed about which packs (bundles of file contents) they store.
/// [`Repository::check_hosts`] uses this to skip needless requests and uploads.
pub(super) enum ExchangeOutcome {
    Nothing,
    /// Every host has confirmed that it stores the packs (bundles of file contents) with these ids.
    Stored(HashSet<FileId>),
    /// The sync waited for the hosts to store the packs (bundles of file contents) with these ids, and at
    /// least one pack was not stored.
    Refused(HashSet<FileId>),
}

/// A file in the folder's latest version whose content may be missing on a host. Either a host has reported
/// the content as missing, or no host has confirmed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnsentFile {
    path: String,
    /// The file's size in bytes.
    size: u64,
}

impl std::fmt::Display for UnsentFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.path, describe_size(self.size))
    }
}

/// The files in the folder's latest version that the hosts lack. Each list has the largest file first.
#[derive(Default)]
pub(super) struct UnsentReport {
    pub(super) all: Vec<UnsentFile>,
    /// The files that a host has not stored, although this device offers their contents for upload.
    offered: Vec<UnsentFile>,
    /// For each host's URL, the files that the host lacks and that this device cannot upload, because it
    /// has no complete copy of the packs that hold them.
    unsendable: Vec<(String, Vec<UnsentFile>)>,
}

impl UnsentReport {
    /// Returns a sentence for each reason why hosts lack files.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = self.describe_unsendable();
        if !self.offered.is_empty() {
            problems.push(format!(
                "the host has not stored {}: the subscription is over its quota, or its uploads are slowed. Other \
                 changes are synced. Free the space that the history takes with `hub prune`, remove or shrink the \
                 file, or see `hub member host status`. If deleted files still hold it back, run `hub sync --repair`",
                name_files(&self.offered, 1)
            ));
        }
        problems
    }

    /// Returns a warning for each host that lacks files which this device cannot upload, because the device
    /// has no complete copy of the packs (bundles of file contents) that hold them. The warning suggests
    /// `hub sync --repair`.
    pub(super) fn describe_unsendable(&self) -> Vec<String> {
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

impl Repository {
    /// Borrows the parts of the repository that are needed to upload file contents to hosts. The result's
    /// `working_files` map is empty, because it is needed only to write new copies of contents that a host
    /// lacks.
    fn hosts(&mut self, timeout: Duration) -> HostUploader<'_> {
        HostUploader {
            member: &mut self.member,
            replica: &mut self.replica,
            store: &mut self.store,
            working_files: HashMap::new(),
            timeout,
        }
    }

    /// Like [`hosts`](Repository::hosts), but also fills `working_files`. The uploader can then read a
    /// content that a host lacks from a file in the working directory.
    pub(super) fn hosts_with_files(&mut self, timeout: Duration) -> HostUploader<'_> {
        let root = self.location().root();
        let contents = self.index.contents();
        let working_files = contents.map(|(path, blob)| (blob, root.join(path)));
        HostUploader {
            working_files: working_files.collect(),
            ..self.hosts(timeout)
        }
    }

    /// Decides whether to upload the current files again after subscribing to the host `node`. Returns
    /// `Repair::Host` only for a new host, which this device has never asked about missing files.
    pub(super) fn repair_for_added(&self, node: String) -> Repair {
        match self.missing_packs.at(&node) {
            None => Repair::Host(node),
            Some(_) => Repair::NoHost,
        }
    }

    /// Uploads to each host the packs (bundles of file contents) of the latest version that it lacks. The
    /// hosts that `repair` selects also get new copies where necessary. Stores what each host still lacks
    /// in `missing_packs`. A failure at one host does not stop the work on the others.
    pub(super) async fn check_hosts(
        &mut self,
        exchanged: ExchangeOutcome,
        repair: &Repair,
        timeout: Duration,
    ) -> Result<()> {
        let nodes = self.nodes()?;
        if nodes.is_empty() {
            return Ok(());
        }
        let blobs = self.head_contents()?;
        let known = self.replica.store().len();
        let mut result = Ok(());
        for node in &nodes {
            let is_repaired = match repair {
                Repair::NoHost => false,
                Repair::Host(added) => is_same_node(added, node),
                Repair::AllHosts => true,
            };
            if is_repaired {
                let mut hosts = self.hosts_with_files(timeout);
                let repaired = Box::pin(hosts.repair(node, &blobs)).await;
                result =
                    result.and(repaired.with_context(|| {
                        format!("cannot store the files again at {}", address(node))
                    }));
            }
        }
        let mut packs = self.store.packs_of(&blobs);
        // After a sync, a host is known to have all of this device's records only if it is the sole host
        // and the repair above added no record. Several hosts are synced one after another, so the first
        // host may lack records that this device received from the later ones.
        let mut is_level = nodes.len() == 1 && self.replica.store().len() == known;
        let mut refused = HashSet::new();
        match exchanged {
            ExchangeOutcome::Nothing => is_level = false,
            ExchangeOutcome::Stored(stored) => {
                let unverified = &ids(&packs) - &stored;
                let open = blobs
                    .iter()
                    .filter(|blob| self.store.depends_on(blob, &unverified));
                packs = self.store.packs_of(open);
                packs.retain(|pack| unverified.contains(&pack.id));
            }
            ExchangeOutcome::Refused(packs) => refused = packs,
        }
        for node in &nodes {
            let missing = if is_level && packs.is_empty() {
                Ok(HashSet::new())
            } else {
                Box::pin(self.hosts(timeout).resend(node, &blobs, &packs, &refused)).await
            };
            let noted = missing.map(|missing| self.missing_packs.set(node, &missing));
            result =
                result
                    .and(noted.with_context(|| {
                        format!("cannot check which files {} has", address(node))
                    }));
        }
        result
    }

    /// Asks a connected host which packs (bundles of file contents) of the folder's latest version it
    /// lacks, and stores the answer in `missing_packs`.
    pub(super) async fn check_connected_host(
        &mut self,
        node: &str,
        connection: &mut Connection,
        timeout: Duration,
    ) -> Result<()> {
        let blobs = self.head_contents()?;
        let packs = self.store.packs_of(&blobs);
        let missing = (connection.missing_files(&mut self.replica, &packs, timeout)).await?;
        self.missing_packs.set(node, &ids(&missing));
        Ok(())
    }

    /// Returns the packs (bundles of file contents) that the host `node` lacked when it was last asked, and
    /// of which this device has a complete copy to upload.
    pub(super) fn resendable_packs(&self, node: &str) -> Vec<FileRef> {
        let missing = self.missing_packs.at(node).unwrap_or_default();
        if missing.is_empty() {
            return Vec::new();
        }
        let mut packs = self.replica.complete_files();
        packs.retain(|pack| missing.contains(&pack.id));
        packs
    }

    pub(super) fn head_contents(&mut self) -> Result<HashSet<BlobId>> {
        let tree = self.tree(&self.store.head().clone())?;
        Ok(contents_of(&tree))
    }

    /// Returns the files in the folder's latest version that a host lacked when it was last asked, or that
    /// no host has confirmed.
    pub(super) fn unsent(&mut self) -> Result<UnsentReport> {
        let unconfirmed = self.store.unsent_packs(&self.replica);
        let mut missing_sets = Vec::new();
        let mut unsendable_sets = Vec::new();
        for node in self.nodes()? {
            let mut missing = self.missing_packs.at(&node).unwrap_or_default();
            missing_sets.push(&missing | &unconfirmed);
            missing.retain(|pack| !self.replica.sync().files().is_complete(pack));
            unsendable_sets.push((node, missing));
        }
        missing_sets.push(unconfirmed);
        if missing_sets.iter().all(HashSet::is_empty) {
            return Ok(UnsentReport::default());
        }
        let tree = self.tree(&self.store.head().clone())?;
        let store = &self.store;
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
    pub(super) fn describe_unchecked_hosts(&self) -> Result<Vec<String>> {
        let mut nodes = self.nodes()?;
        nodes.retain(|node| self.missing_packs.at(node).is_none());
        let describe = |node: &String| {
            let address = address(node);
            format!("it is not known whether the host {address} has the files: run `hub sync`")
        };
        Ok(nodes.iter().map(describe).collect())
    }

    /// Returns whether a received change cannot be applied because only a newer version of hub knows its
    /// format.
    pub(super) fn needs_upgrade(&self) -> bool {
        let waiting = self.store.waiting();
        waiting
            .iter()
            .any(|batch| batch.missing == MissingInput::Upgrade)
    }

    /// Returns a sentence for each reason why this device lacks changes or contents of other devices.
    pub(super) fn describe_unreceived(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.has_moved() {
            problems.push(MOVED.to_owned());
        }
        let waiting = self.store.waiting();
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
        let undownloaded = self.describe_outdated(|reason| reason == Reason::NotDownloaded);
        problems.extend(undownloaded.iter().map(|problem| {
            format!("{problem}. If no device has it any more, `hub rm` removes the file")
        }));
        problems
    }

    /// Returns whether every file on disk has been updated to the folder's latest version or, if the
    /// working directory is pinned to another version, to that version.
    pub(super) fn is_checked_out(&self) -> bool {
        (self.index.is_pinned() || self.index.base() == self.store.head())
            && self.index.unmaterialized().len() == 0
    }
}

/// Returns the files in `tree` for whose content hash `is_selected` returns `true`, largest first.
pub(super) fn files_where(
    tree: &Tree,
    store: &Store,
    is_selected: impl Fn(&BlobId) -> bool,
) -> Vec<UnsentFile> {
    let nodes = (tree.nodes()).filter(|node| node.live && is_selected(&node.blob));
    let files = nodes.filter_map(|node| {
        Some(UnsentFile {
            path: tree.path(node.id)?,
            size: store.blob_size(&node.blob)?,
        })
    });
    let mut files: Vec<_> = files.collect();
    files.sort_by(|a, b| (b.size, &a.path).cmp(&(a.size, &b.path)));
    files
}

/// Formats a list of files for a message: up to [`MAX_NAMED_FILES`] by name, and then the number of the
/// rest.
pub(crate) fn list_files(files: &[UnsentFile]) -> String {
    name_files(files, MAX_NAMED_FILES)
}

fn name_files(files: &[UnsentFile], limit: usize) -> String {
    let named: Vec<_> = files.iter().take(limit).map(ToString::to_string).collect();
    // Escape control characters, because a line break in a path would start a new line of the message.
    let named = escape_control(&named.join(", "));
    match files.len().saturating_sub(limit) {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}
