//! Hands over a folder before the account leaves a host: reports the contents that only that host
//! has, and copies them to the other hosts.

use std::collections::HashSet;

use anyhow::{Context, Result};
use hub_core::{BlobId, Tree};
use minca_client::Client;
use minca_client::advanced::folder::entry::SpaceEntry;
use minca_client::advanced::is_guest_at;
use minca_client::subscription::Addresses;
use minca_record::files::{FileId, FileRef};
use units::{describe_size, plural};

use super::hosts::{Hosts, WorkingFiles, ids, working_files};
use super::uploads::{ExchangeOutcome, Repair, check_hosts};
use crate::repository::Notices;
use crate::repository::{Repository, UnsentFile, contents_of, files_where, list_files};
use crate::space::{Store, folder_name};
use crate::text::address;

/// The host that the account leaves.
pub(crate) struct Departure<'a> {
    pub(crate) url: &'a str,
    pub(crate) addresses: Addresses,
    /// Whether the account leaves even if the host has the only copy of some file contents. Only
    /// the current files are then copied to the other hosts, and not their earlier versions.
    pub(crate) is_forced: bool,
}

/// The contents that exist only on the host that the account is leaving.
struct ExclusiveContents {
    packs: Vec<FileRef>,
    files: Vec<UnsentFile>,
    /// The URLs of the space's other hosts that answered when asked which contents they lack.
    reached: Vec<String>,
}

impl ExclusiveContents {
    fn describe(&self, host: &str, folder: &str) -> String {
        let host = address(host);
        let size = describe_size(self.packs.iter().map(|pack| pack.size).sum());
        let contents = match self.files.len() {
            0 => "earlier versions of files".to_owned(),
            files => format!(
                "{} and any earlier versions: {}",
                plural(files, "current file"),
                list_files(&self.files)
            ),
        };
        format!("Only {host} has {size} of the folder {folder:?}, with {contents}")
    }
}

/// Like [`Hosts::hand_over`], but can also read contents from the files in the working directory.
pub(crate) async fn hand_over_directory(
    repository: &mut Repository,
    leaving: &str,
    departure: &Departure<'_>,
) -> Result<Option<String>> {
    let notices = repository.notices().clone();
    let files = working_files(repository);
    let mut hosts = Hosts::of(repository);
    let remainder = hosts
        .hand_over(leaving, departure, &files, &notices)
        .await?;
    // Refresh the list of missing packs for `hub status`. This asks every host, so it fails if the
    // host that is being left is gone. Ignore a failure, because the copy to the other hosts has
    // already finished.
    check_hosts(repository, ExchangeOutcome::Nothing, &Repair::NoHost)
        .await
        .ok();
    repository.save_caches()?;
    repository.replica.sync_mirrors()?;
    Ok(remainder)
}

/// Like [`Hosts::hand_over`], for a folder whose working directory is unknown.
pub(crate) async fn hand_over_space(
    client: &Client,
    entry: &SpaceEntry,
    leaving: &str,
    departure: &Departure<'_>,
    notices: &Notices,
) -> Result<Option<String>> {
    let mut replica = client.manual().replica(entry.space.id())?;
    let mut store = Store::without_snapshot(&replica)?;
    let files = WorkingFiles::new();
    let mut hosts = Hosts::new(client, &mut replica, &mut store);
    let remainder = hosts.hand_over(leaving, departure, &files, notices).await?;
    replica.sync_mirrors()?;
    Ok(remainder)
}

impl Hosts<'_> {
    /// Prints what only the host `leaving` has, and copies it to the other hosts. Returns a
    /// sentence about the contents that still exist only there, if there are any.
    async fn hand_over(
        &mut self,
        leaving: &str,
        departure: &Departure<'_>,
        files: &WorkingFiles,
        notices: &Notices,
    ) -> Result<Option<String>> {
        let entry = self.client.folder().space(self.replica.space().id())?;
        // Any subscriber may be the only payer.
        let is_subscriber = self
            .client
            .hosts()
            .subscription_at(departure.url)?
            .is_some();
        if !is_subscriber && is_guest_at(&entry, self.replica, leaving) {
            return Ok(None);
        }

        let name = folder_name(self.replica).unwrap_or_else(|| entry.space.id().to_string());
        let tree = self.store.history().tree(self.store.head())?;
        let blobs = contents_of(&tree);
        let mut exclusive = self.exclusive(leaving, &tree, files).await?;

        if exclusive.reached.is_empty() {
            notices.notify(&format!("No other host stores the folder {name:?}."));
        } else if exclusive.packs.is_empty() {
            notices.notify(&format!(
                "Nothing of the folder {name:?} is only on {}.",
                address(leaving)
            ));
        } else {
            let description = exclusive.describe(leaving, &name);
            notices.notify(&format!("{description}. Copying to the other hosts."));
        }

        // Give the other hosts the current files that they lack. This includes files that the old
        // host has lost but this device still has.
        for node in &exclusive.reached {
            self.repair(node, &blobs, files).await?;
        }
        let packs = self.store.packs_of(&blobs);
        for node in &exclusive.reached {
            self.resend(node, &blobs, &packs, &HashSet::new()).await?;
        }

        if let Some(node) = exclusive.reached.first().cloned()
            && !exclusive.packs.is_empty()
        {
            if !departure.is_forced {
                let missing = self.missing(&node, &exclusive.packs).await?;
                exclusive.packs.retain(|pack| missing.contains(&pack.id));
                self.copy(&node, &exclusive.packs).await?;
            }
            exclusive = self.exclusive(leaving, &tree, files).await?;
        }

        Ok((!exclusive.packs.is_empty()).then(|| exclusive.describe(leaving, &name)))
    }

    /// Finds the file contents that the host `leaving` has and no other host has. If the space has
    /// no other host, finds the contents that `leaving` has and this device lacks.
    async fn exclusive(
        &mut self,
        leaving: &str,
        tree: &Tree,
        working_files: &WorkingFiles,
    ) -> Result<ExclusiveContents> {
        let mut packs = self.replica.files().complete_files();
        packs.extend(self.replica.files().absent_files());
        // If the old host does not answer, assume that it has lost no pack.
        let lost = self.missing(leaving, &packs).await.unwrap_or_default();

        let mut only_there: HashSet<FileId> = ids(&packs);
        let mut reached = Vec::new();
        let mut failure = Ok(());
        for node in self.others(leaving)? {
            match self.missing(&node, &packs).await {
                Ok(missing) => {
                    only_there.retain(|pack| missing.contains(pack));
                    reached.push(node);
                }
                Err(error) => {
                    let context = format!("cannot check which files {} has", address(&node));
                    failure = Err(error).context(context);
                }
            }
        }

        let mut on_device: HashSet<BlobId> = HashSet::new();
        if reached.is_empty() {
            failure?;
            self.replica.files_mut().detect_damaged_files();
            only_there.retain(|pack| !self.is_complete(pack));
            on_device = contents_of(tree);
            for blob in self.store.missing_blobs(self.replica, on_device.clone())? {
                on_device.remove(&blob.id);
            }
            on_device.extend(working_files.keys());
        }

        let files = files_where(tree, self.store, |blob| {
            self.store.depends_on(blob, &only_there)
                && !self.store.depends_on(blob, &lost)
                && !on_device.contains(blob)
        });
        packs.retain(|pack| only_there.contains(&pack.id) && !lost.contains(&pack.id));
        Ok(ExclusiveContents {
            packs,
            files,
            reached,
        })
    }
}
