//! Gives each host the packs (encrypted bundles of file contents) that it lacks, and handles the uploads that a
//! host refuses.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use anyhow::{Context, Result};
use hub_core::BlobId;
use minca_client::ClientError;
use minca_client::advanced::connection::Connection;
use minca_client::advanced::folder::entry::is_same_node;
use minca_client::advanced::is_guest_at;
use minca_record::files::{FileId, FileRef};
use minca_record::version::Version;

use super::hosts::{HostUploader, ids, remaining_quota};
use super::options::{Repair, SyncOptions};
use crate::console::address;
use crate::repository::{Repository, unsent_report};

/// What the preceding sync with the hosts showed about which packs (bundles of file contents) they store.
/// [`Uploads::check_hosts`] uses this to skip needless requests and uploads.
pub(crate) enum ExchangeOutcome {
    Nothing,
    /// Every host has confirmed that it stores the packs (bundles of file contents) with these ids.
    Stored(HashSet<FileId>),
    /// The sync waited for the hosts to store the packs (bundles of file contents) with these ids, and at
    /// least one pack was not stored.
    Refused(HashSet<FileId>),
}

/// Uploads the folder's current files to the hosts that lack them.
pub(crate) struct Uploads<'a> {
    repository: &'a mut Repository,
}

impl<'a> Uploads<'a> {
    pub(crate) fn new(repository: &'a mut Repository) -> Uploads<'a> {
        Uploads { repository }
    }

    /// Uploads the current files to a host that `hub member host use` has added, without recording or
    /// changing files. Returns a sentence for each reason why hosts still lack files.
    pub(crate) async fn supply_added_host(&mut self, url: &str) -> Result<Vec<String>> {
        let node = self.repository.client.hosts().get(url)?.node();
        let repair = self.repair_for_added(node.ok_or(ClientError::NoSyncEndpoint)?);
        let timeout = SyncOptions::default().timeout;
        let checked = Box::pin(self.check_hosts(ExchangeOutcome::Nothing, &repair, timeout)).await;
        self.repository.save_caches()?;
        self.repository.replica.sync_mirrors()?;
        checked?;
        Ok(unsent_report(self.repository)?.problems())
    }

    /// Decides whether to upload the current files again after subscribing to the host `node`. Returns
    /// `Repair::Host` only for a new host, which this device has never asked about missing files.
    pub(super) fn repair_for_added(&self, node: String) -> Repair {
        match self.repository.missing_packs.at(&node) {
            None => Repair::Host(node),
            Some(_) => Repair::NoHost,
        }
    }

    /// Uploads to each host the packs (bundles of file contents) of the latest version that it lacks. The
    /// hosts that `repair` selects also get new copies where necessary. Stores what each host still lacks
    /// in `missing_packs`. A failure at one host does not stop the work on the others.
    pub(crate) async fn check_hosts(
        &mut self,
        exchanged: ExchangeOutcome,
        repair: &Repair,
        timeout: Duration,
    ) -> Result<()> {
        let nodes = self.repository.nodes()?;
        if nodes.is_empty() {
            return Ok(());
        }
        let blobs = self.repository.head_contents()?;
        let known = self.repository.replica.store().len();
        let mut result = Ok(());
        for node in &nodes {
            let is_repaired = match repair {
                Repair::NoHost => false,
                Repair::Host(added) => is_same_node(added, node),
                Repair::AllHosts => true,
            };
            if is_repaired {
                let mut hosts = host_uploader_with_files(self.repository, timeout);
                let repaired = Box::pin(hosts.repair(node, &blobs)).await;
                result =
                    result.and(repaired.with_context(|| {
                        format!("cannot store the files again at {}", address(node))
                    }));
            }
        }
        let mut packs = self.repository.store.packs_of(&blobs);
        // After a sync, a host is known to have all of this device's records only if it is the sole host
        // and the repair above added no record. Several hosts are synced one after another, so the first
        // host may lack records that this device received from the later ones.
        let mut is_level = nodes.len() == 1 && self.repository.replica.store().len() == known;
        let mut refused = HashSet::new();
        match exchanged {
            ExchangeOutcome::Nothing => is_level = false,
            ExchangeOutcome::Stored(stored) => {
                let unverified = &ids(&packs) - &stored;
                let open = blobs
                    .iter()
                    .filter(|blob| self.repository.store.depends_on(blob, &unverified));
                packs = self.repository.store.packs_of(open);
                packs.retain(|pack| unverified.contains(&pack.id));
            }
            ExchangeOutcome::Refused(packs) => refused = packs,
        }
        for node in &nodes {
            let missing = if is_level && packs.is_empty() {
                Ok(HashSet::new())
            } else {
                Box::pin(
                    host_uploader(self.repository, timeout).resend(node, &blobs, &packs, &refused),
                )
                .await
            };
            let noted = missing.map(|missing| self.repository.missing_packs.set(node, &missing));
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
    pub(crate) async fn check_connected_host(
        &mut self,
        node: &str,
        connection: &mut Connection,
        timeout: Duration,
    ) -> Result<()> {
        let blobs = self.repository.head_contents()?;
        let packs = self.repository.store.packs_of(&blobs);
        let missing =
            (connection.missing_files(&mut self.repository.replica, &packs, timeout)).await?;
        self.repository.missing_packs.set(node, &ids(&missing));
        Ok(())
    }

    /// Returns the packs (bundles of file contents) that the host `node` lacked when it was last asked, and
    /// of which this device has a complete copy to upload.
    pub(crate) fn resendable_packs(&self, node: &str) -> Vec<FileRef> {
        let missing = self.repository.missing_packs.at(node).unwrap_or_default();
        if missing.is_empty() {
            return Vec::new();
        }
        let mut packs = self.repository.replica.files().complete_files();
        packs.retain(|pack| missing.contains(&pack.id));
        packs
    }

    /// Returns the packs (bundles of file contents) that the host has refused and that no current file
    /// needs. This device still offers them to the hosts, but a sync does not wait for their upload.
    pub(crate) fn dispensable_packs(&mut self) -> Result<HashSet<FileId>> {
        self.repository
            .refused
            .forget_confirmed(&self.repository.store, &self.repository.replica);
        let mut packs = self.repository.refused.ids().clone();
        for blob in self.blobs_if_refused()? {
            for pack in self
                .repository
                .store
                .packs_needed(&blob, self.repository.refused.ids())
            {
                packs.remove(&pack);
            }
        }
        Ok(packs)
    }

    /// Copies the contents of current files into new packs (bundles of file contents), if the host has
    /// refused their old packs and at least a quarter of such a pack is no longer needed. Returns the new
    /// records.
    ///
    /// A stalled upload looks like a refusal, so the host may still accept the old pack later. The old and
    /// the new pack would then both count towards the quota. To avoid that, a pack is replaced only if the
    /// user asks for a repair, or if every host reports too little quota for the old pack.
    pub(crate) async fn repack(&mut self, repair: &Repair) -> Result<Vec<Version>> {
        self.repository
            .refused
            .forget_confirmed(&self.repository.store, &self.repository.replica);
        let blobs = self.blobs_if_refused()?;
        let mut sparse = self
            .repository
            .store
            .sparse_packs(&blobs, self.repository.refused.ids());
        if !sparse.is_empty() && *repair != Repair::AllHosts {
            sparse = &sparse & &Box::pin(self.oversized_packs()).await?;
        }
        if sparse.is_empty() {
            return Ok(Vec::new());
        }
        Ok(self.repository.store.store_again(
            &mut self.repository.replica,
            &blobs,
            &sparse,
            &HashMap::new(),
        )?)
    }

    /// Returns this device's packs that exceed the remaining quota at every host of the space. Returns no
    /// packs if the remaining quota at any host is unknown.
    async fn oversized_packs(&mut self) -> Result<HashSet<FileId>> {
        let entry = self
            .repository
            .client
            .folder()
            .space(self.repository.replica.space().id())?;
        let mut largest_quota = None;
        for node in self.repository.nodes()? {
            // An account that knows this host only from an invite uses the inviter's quota. The account's
            // own subscription does not show how much of that quota remains.
            if is_guest_at(&entry, &self.repository.replica, &node) {
                return Ok(HashSet::new());
            }
            let Some(quota) = remaining_quota(&self.repository.client, &node).await else {
                return Ok(HashSet::new());
            };
            largest_quota = largest_quota.max(Some(quota));
        }
        let packs = self.repository.replica.files().complete_files().into_iter();
        let oversized = packs.filter(|pack| largest_quota.is_some_and(|quota| pack.size > quota));
        Ok(oversized.map(|pack| pack.id).collect())
    }

    /// Returns the content hashes of all current files if the host has refused any upload, and otherwise an
    /// empty set.
    fn blobs_if_refused(&mut self) -> Result<HashSet<BlobId>> {
        if self.repository.refused.ids().is_empty() {
            return Ok(HashSet::new());
        }
        self.repository.head_contents()
    }
}

/// Borrows the parts of the repository that are needed to upload file contents to hosts. The result's
/// `working_files` map is empty, because it is needed only to write new copies of contents that a host
/// lacks.
fn host_uploader(repository: &mut Repository, timeout: Duration) -> HostUploader<'_> {
    HostUploader {
        client: &repository.client,
        replica: &mut repository.replica,
        store: &mut repository.store,
        working_files: HashMap::new(),
        timeout,
    }
}

/// Like [`host_uploader`], but also fills `working_files`. The uploader can then read a
/// content that a host lacks from a file in the working directory.
pub(super) fn host_uploader_with_files(
    repository: &mut Repository,
    timeout: Duration,
) -> HostUploader<'_> {
    let root = repository.location().root();
    let contents = repository.index().contents();
    let working_files = contents.map(|(path, blob)| (blob, root.join(path)));
    HostUploader {
        working_files: working_files.collect(),
        ..host_uploader(repository, timeout)
    }
}
