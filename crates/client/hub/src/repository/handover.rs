//! Before the account leaves a host: says what only that host has of a folder, and copies it to the other hosts.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use anyhow::{Context, Result};
use hub_core::{BlobId, Tree};
use minca_client::Member;
use minca_client::api::is_guest_at;
use minca_client::folder::entry::SpaceEntry;
use minca_record::files::{FileId, FileRef};
use units::{describe_size, plural};

use super::completeness::{Exchanged, files_where, list_files};
use super::hosts::{Hosts, address, contents_of, ids};
use super::{Repair, Repository, UnsentFile};
use crate::console::Console;
use crate::space::{Store, folder_name};

/// The contents that a handover copies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handover {
    CurrentFiles,
    WithHistory,
}

/// The contents that only the host to be left has.
struct Exclusive {
    packs: Vec<FileRef>,
    files: Vec<UnsentFile>,
    /// The other hosts that answered.
    reached: Vec<String>,
}

impl Exclusive {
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

impl Repository {
    /// Like [`Hosts::hand_over`], with the working files as a further source.
    pub(crate) async fn hand_over(
        &mut self,
        leaving: &str,
        handover: Handover,
        timeout: Duration,
    ) -> Result<Option<String>> {
        let console = self.login.console.clone();
        let mut hosts = self.hosts_with_files(timeout);
        let remainder = Box::pin(hosts.hand_over(leaving, handover, &console)).await?;
        // Updates what `status` shows. The host that is being left may be gone, and the others were just reached.
        let checked = self.check_hosts(Exchanged::Nothing, &Repair::NoHost, timeout);
        Box::pin(checked).await.ok();
        self.save_caches()?;
        self.replica.sync_mirrors()?;
        Ok(remainder)
    }
}

/// Like [`Hosts::hand_over`], for a folder whose working directory is unknown.
pub(crate) async fn hand_over_space(
    member: &mut Member,
    entry: &SpaceEntry,
    leaving: &str,
    handover: Handover,
    timeout: Duration,
    console: &Console,
) -> Result<Option<String>> {
    let mut replica = member.replica(entry.space.id())?;
    let mut store = Store::without_snapshot(&replica)?;
    let mut hosts = Hosts {
        member,
        replica: &mut replica,
        store: &mut store,
        working_files: HashMap::new(),
        timeout,
    };
    let remainder = Box::pin(hosts.hand_over(leaving, handover, console)).await?;
    replica.sync_mirrors()?;
    Ok(remainder)
}

impl Hosts<'_> {
    /// Prints what only the host `leaving` has, and copies it to the other hosts. Returns a sentence about the
    /// contents that still exist only there, if there are any.
    async fn hand_over(
        &mut self,
        leaving: &str,
        handover: Handover,
        console: &Console,
    ) -> Result<Option<String>> {
        let entry = self.member.folder().space(self.replica.space().id())?;
        if is_guest_at(&entry, self.replica, leaving) {
            return Ok(None);
        }
        let name = folder_name(self.replica).unwrap_or_else(|| entry.space.id().to_string());
        let tree = self.store.history().tree(self.store.head())?;
        let blobs = contents_of(&tree);
        let mut exclusive = Box::pin(self.exclusive(leaving, &tree)).await?;
        if exclusive.reached.is_empty() {
            console.notify(&format!("No other host stores the folder {name:?}."));
        } else if exclusive.packs.is_empty() {
            console.notify(&format!(
                "Nothing of the folder {name:?} is only on {}.",
                address(leaving)
            ));
        } else {
            let description = exclusive.describe(leaving, &name);
            console.notify(&format!("{description}. Copying to the other hosts."));
        }
        // This also stores the current files that the old host has lost.
        for node in &exclusive.reached {
            Box::pin(self.repair(node, &blobs)).await?;
        }
        let packs = self.store.packs_of(&blobs);
        for node in &exclusive.reached {
            Box::pin(self.resend(node, &blobs, &packs, &HashSet::new())).await?;
        }
        if let Some(node) = exclusive.reached.first().cloned()
            && !exclusive.packs.is_empty()
        {
            if handover == Handover::WithHistory {
                let missing = self.missing(&node, &exclusive.packs).await?;
                exclusive.packs.retain(|pack| missing.contains(&pack.id));
                Box::pin(self.copy(&node, &exclusive.packs)).await?;
            }
            exclusive = Box::pin(self.exclusive(leaving, &tree)).await?;
        }
        Ok((!exclusive.packs.is_empty()).then(|| exclusive.describe(leaving, &name)))
    }

    /// Finds the contents that `leaving` has and no other host has. If there is no other host, finds those that this
    /// device lacks.
    async fn exclusive(&mut self, leaving: &str, tree: &Tree) -> Result<Exclusive> {
        let mut packs = self.replica.complete_files();
        packs.extend(self.replica.absent_files());
        // A host that does not answer may have every pack.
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
            only_there.retain(|pack| !self.is_complete(pack));
            on_device = contents_of(tree);
            for blob in self.store.missing_blobs(self.replica, on_device.clone())? {
                on_device.remove(&blob.id);
            }
            on_device.extend(self.working_files.keys());
        }
        let files = files_where(tree, self.store, |blob| {
            self.store.depends_on(blob, &only_there)
                && !self.store.depends_on(blob, &lost)
                && !on_device.contains(blob)
        });
        packs.retain(|pack| only_there.contains(&pack.id) && !lost.contains(&pack.id));
        Ok(Exclusive {
            packs,
            files,
            reached,
        })
    }
}
