//! Transfers file contents between this device and the hosts. Downloads contents on demand, and handles
//! uploads that a host refuses.

use std::collections::{HashMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::{Result, ensure};
use hub_core::{BlobId, Frontier, Kind};
use minca_client::api::is_guest_at;
use minca_client::client::Connection;
use minca_record::files::FileId;
use minca_record::version::Version;

use super::hosts::remaining_quota;
use super::{Repair, Repository, SyncOptions};
use crate::console::Progress;
use crate::space::SpaceError;
use crate::worktree::{LocalChanges, Reason};

/// The disk space that stays free when large file contents are stored, so that the index and small changes
/// can still be written.
const RESERVED_BYTES: u64 = 1 << 20;
const RESERVED_BYTES_PER_FILE: u64 = 256;
/// A file of up to this many bytes is always downloaded, even if it takes some of the disk space that
/// `RESERVED_BYTES` keeps free.
const SMALL_CONTENT_BYTES: u64 = 256 << 10;

/// The free space on the file system of the working directory or of the data folder, whichever is less.
#[derive(Clone, Copy)]
pub(super) struct DiskSpace {
    free: u64,
    /// How many times each pack (bundle of file contents) is stored on the file system. One copy is in
    /// `.hub`. A second copy counts if the data folder is on the same file system.
    copies: u64,
}

impl DiskSpace {
    /// Returns how many bytes of new packs fit on the disk.
    pub(super) fn for_packs(self) -> u64 {
        self.free / self.copies
    }

    /// Reserves space for downloading `stored_bytes` and writing a file of `size` bytes. Returns whether
    /// the download may go ahead, which is always true for a small file.
    pub(super) fn take(&mut self, stored_bytes: u64, size: u64) -> bool {
        let left = self.free.checked_sub(stored_bytes * self.copies + size);
        self.free = left.unwrap_or(self.free);
        left.is_some() || size <= SMALL_CONTENT_BYTES
    }
}

impl Repository {
    pub(super) fn disk_space(&self) -> DiskSpace {
        let own = self.location().state_directory();
        let folder = self.login.data_folder();
        let device = |path: &std::path::Path| path.metadata().map(|metadata| metadata.dev()).ok();
        let free = |path: &std::path::Path| {
            // Some network file systems report a total size of zero blocks. Treat their free space as
            // unlimited.
            let status = rustix::fs::statvfs(path)
                .ok()
                .filter(|status| status.f_blocks > 0);
            status.map_or(u64::MAX, |status| {
                status.f_bavail.saturating_mul(status.f_frsize)
            })
        };
        let free = free(&own).min(free(folder));
        let reserved = RESERVED_BYTES + RESERVED_BYTES_PER_FILE * self.index.files().count() as u64;
        DiskSpace {
            free: free.saturating_sub(reserved),
            copies: 1 + u64::from(device(&own) == device(folder)),
        }
    }

    /// Returns the contents to download before checking out `version` and merging its conflicts. Contents
    /// that do not fit on the disk are left out.
    pub(super) fn missing_contents(&mut self, version: &Frontier) -> Result<Vec<BlobId>> {
        let tree = self.tree(version)?;
        let mut wanted = self.contents_to_merge(&tree);
        if version != self.index.base() || self.index.unmaterialized().len() > 0 {
            let on_disk: HashSet<_> = self.index.files().collect();
            let files = tree
                .nodes()
                .filter(|node| node.live && node.kind == Kind::File);
            let changed = files.filter(|node| !on_disk.contains(&(node.id, node.blob)));
            let shown = changed.filter(|node| tree.merged_nodes(node.id)[0] == node.id);
            wanted.extend(shown.map(|node| node.blob));
        }
        let mut missing = self.store.missing_blobs(&mut self.replica, wanted)?;
        let mut space = self.disk_space();
        missing.retain(|blob| space.take(blob.missing_bytes, blob.size));
        Ok(missing.iter().map(|blob| blob.id).collect())
    }

    /// Downloads the contents that a checkout of `version` needs, and warns if the download fails. For
    /// [`LocalChanges::Discard`], also downloads the recorded contents of the files that have unrecorded
    /// edits.
    pub(crate) async fn download_or_warn(
        &mut self,
        version: &Frontier,
        local_changes: LocalChanges,
    ) -> Result<()> {
        let mut missing = self.missing_contents(version)?;
        if local_changes == LocalChanges::Discard {
            let scan = self.login.location.worktree().scan(&self.index)?;
            let intact: HashSet<_> = scan
                .files()
                .filter_map(|(path, _, blob)| Some((path, blob?)))
                .collect();
            let projection = self.store.history().tree(version)?.projection();
            let changed = projection
                .iter()
                .filter(|(path, entry)| !intact.contains(&(path, entry.blob)));
            missing.extend(changed.map(|(_, entry)| entry.blob));
        }
        if let Err(error) = self.download(missing, SyncOptions::default().timeout).await {
            let console = &self.login.console;
            console.warn(console.explain(error.context("cannot download some contents")));
        }
        Ok(())
    }

    /// Downloads the file contents with the hashes `blobs`. Fails if this device still lacks any of them
    /// afterwards.
    pub(crate) async fn require(&mut self, blobs: Vec<BlobId>) -> Result<()> {
        let downloaded = self
            .download(blobs.clone(), SyncOptions::default().timeout)
            .await;
        downloaded.map_err(|error| {
            error.context("this device lacks the content, and cannot download it")
        })?;
        ensure!(
            self.store
                .missing_blobs(&mut self.replica, blobs)?
                .is_empty(),
            SpaceError::NotDownloaded
        );
        Ok(())
    }

    /// Downloads each of `blobs` that this device lacks, trying the hosts in turn.
    pub(super) async fn download(
        &mut self,
        mut blobs: Vec<BlobId>,
        timeout: Duration,
    ) -> Result<()> {
        let mut result = Ok(());
        for node in self.nodes()? {
            let missing = self.store.missing_blobs(&mut self.replica, blobs)?;
            blobs = missing.iter().map(|blob| blob.id).collect();
            if blobs.is_empty() {
                break;
            }
            result = Box::pin(async {
                let mut connection = self.connect(&node).await?;
                let fetched = self.fetch(&mut connection, &blobs, timeout).await;
                connection.close(&mut self.replica).await;
                fetched
            })
            .await;
        }
        result
    }

    pub(super) async fn fetch(
        &mut self,
        connection: &mut Connection,
        blobs: &[BlobId],
        timeout: Duration,
    ) -> Result<()> {
        let mut progress = Progress::bytes("Downloading");
        let report = |done, total| progress.set(done, total);
        Ok(self
            .store
            .fetch_blobs(connection, &mut self.replica, blobs, timeout, report)
            .await?)
    }

    /// Marks as refused every pack (bundle of file contents) that this device has written and no host has
    /// confirmed. Call this when the host has stopped fetching these packs.
    pub(super) fn note_refused_packs(&mut self) {
        self.refused = self.store.unsent_packs(&self.replica);
    }

    fn forget_confirmed_packs(&mut self) {
        if !self.refused.is_empty() {
            self.refused = &self.refused & &self.store.unsent_packs(&self.replica);
        }
    }

    /// Returns the packs (bundles of file contents) that the host has refused and that no current file
    /// needs. This device still offers them to the hosts, but a sync does not wait for their upload.
    pub(super) fn dispensable_packs(&mut self) -> Result<HashSet<FileId>> {
        self.forget_confirmed_packs();
        let mut packs = self.refused.clone();
        for blob in self.blobs_if_refused()? {
            for pack in self.store.packs_needed(&blob, &self.refused) {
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
    pub(super) async fn repack(&mut self, repair: &Repair) -> Result<Vec<Version>> {
        self.forget_confirmed_packs();
        let blobs = self.blobs_if_refused()?;
        let mut sparse = self.store.sparse_packs(&blobs, &self.refused);
        if !sparse.is_empty() && *repair != Repair::AllHosts {
            sparse = &sparse & &Box::pin(self.oversized_packs()).await?;
        }
        if sparse.is_empty() {
            return Ok(Vec::new());
        }
        Ok(self
            .store
            .store_again(&mut self.replica, &blobs, &sparse, &HashMap::new())?)
    }

    /// Returns this device's packs that exceed the remaining quota at every host of the space. Returns no
    /// packs if the remaining quota at any host is unknown.
    async fn oversized_packs(&mut self) -> Result<HashSet<FileId>> {
        let entry = self.member.folder().space(self.replica.space().id())?;
        let mut largest_quota = None;
        for node in self.nodes()? {
            // An account that knows this host only from an invite uses the inviter's quota. The account's
            // own subscription does not show how much of that quota remains.
            if is_guest_at(&entry, &self.replica, &node) {
                return Ok(HashSet::new());
            }
            let Some(quota) = remaining_quota(&mut self.member, &node).await else {
                return Ok(HashSet::new());
            };
            largest_quota = largest_quota.max(Some(quota));
        }
        let packs = self.replica.complete_files().into_iter();
        let oversized = packs.filter(|pack| largest_quota.is_some_and(|quota| pack.size > quota));
        Ok(oversized.map(|pack| pack.id).collect())
    }

    /// Returns the content hashes of all current files if the host has refused any upload, and otherwise an
    /// empty set.
    fn blobs_if_refused(&mut self) -> Result<HashSet<BlobId>> {
        if self.refused.is_empty() {
            return Ok(HashSet::new());
        }
        self.head_contents()
    }

    /// Returns a sentence for each reason why a checkout failed to update files on disk.
    pub(crate) fn checkout_problems(&self) -> Vec<String> {
        self.describe_outdated(Reason::is_failure)
    }

    /// Describes the paths that a checkout could not update. Returns one sentence for each reason for which
    /// `is_selected` returns `true`.
    pub(super) fn describe_outdated(&self, is_selected: fn(Reason) -> bool) -> Vec<String> {
        let mut first: Vec<(&str, Reason, usize)> = Vec::new();
        for (path, reason) in self
            .index
            .unmaterialized()
            .filter(|(_, reason)| is_selected(*reason))
        {
            match first.iter_mut().find(|(_, known, _)| *known == reason) {
                Some((_, _, others)) => *others += 1,
                None => first.push((path, reason, 0)),
            }
        }
        let describe = |(path, reason, others)| match others {
            0 => format!("{path:?} is not updated: {reason}"),
            _ => format!("{path:?} and {others} more are not updated: {reason}"),
        };
        first.into_iter().map(describe).collect()
    }
}
