//! Moves contents between this device and the hosts: downloads on demand, and handles refused uploads.

use std::collections::{HashMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::{Result, ensure};
use hub_core::{BlobId, Frontier, Kind};
use minca_client::api::is_guest_at;
use minca_client::client::Connection;
use minca_record::files::FileId;
use minca_record::version::Version;

use super::hosts::remaining_room;
use super::merge::{MAX_TEXT_BYTES, divergences};
use super::{Repair, Repository, SyncOptions};
use crate::console::Progress;
use crate::space::SpaceError;
use crate::worktree::Reason;

/// Large contents leave this much disk space free, so that the index and small changes can still be written.
const RESERVED_BYTES: u64 = 1 << 20;
const RESERVED_BYTES_PER_FILE: u64 = 256;
/// A content up to this size may use the reserve.
const SMALL_CONTENT_BYTES: u64 = 256 << 10;

/// The free space on the file system of the working directory or of the data folder, whichever is less.
#[derive(Clone, Copy)]
pub(super) struct DiskSpace {
    free: u64,
    /// The copies of each pack on that file system: one in `.hub`, and perhaps one in the data folder.
    copies: u64,
}

impl DiskSpace {
    /// The bytes of new packs that fit.
    pub(super) fn for_packs(self) -> u64 {
        self.free / self.copies
    }

    /// Sets space aside for downloading `stored_bytes` and writing a file of `size` bytes, if they fit.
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
        let device = |path: &std::path::Path| path.metadata().map(|it| it.dev()).ok();
        let free = |path: &std::path::Path| {
            // Some network file systems report no blocks at all.
            let status = rustix::fs::statvfs(path).ok().filter(|it| it.f_blocks > 0);
            status.map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize))
        };
        let free = free(&own).min(free(folder));
        let reserved = RESERVED_BYTES + RESERVED_BYTES_PER_FILE * self.index.files().count() as u64;
        DiskSpace {
            free: free.saturating_sub(reserved),
            copies: 1 + u64::from(device(&own) == device(folder)),
        }
    }

    /// Returns the contents that a checkout of `version` and the merge of its conflicts need, and that this device
    /// lacks and has space for.
    pub(super) fn missing_contents(&mut self, version: &Frontier) -> Result<Vec<BlobId>> {
        let tree = self.tree(version)?;
        let mut wanted = HashSet::new();
        for divergence in divergences(&tree) {
            let blobs = divergence.blobs();
            if blobs
                .iter()
                .all(|it| self.store.blob_size(it) <= Some(MAX_TEXT_BYTES))
            {
                wanted.extend(blobs);
            }
        }
        if version != self.index.base() || self.index.unmaterialized().len() > 0 {
            let on_disk: HashSet<_> = self.index.files().collect();
            let files = tree.nodes().filter(|it| it.live && it.kind == Kind::File);
            let changed = files.filter(|it| !on_disk.contains(&(it.id, it.blob)));
            let shown = changed.filter(|it| tree.merged_nodes(it.id)[0] == it.id);
            wanted.extend(shown.map(|node| node.blob));
        }
        let mut missing = self.store.missing_blobs(&mut self.replica, wanted)?;
        let mut space = self.disk_space();
        missing.retain(|blob| space.take(blob.missing_bytes, blob.size));
        Ok(missing.iter().map(|blob| blob.id).collect())
    }

    /// Downloads the contents that a checkout of `version` needs, and warns if no host can be reached. With `is_forced`,
    /// that includes the contents which the files had before their unrecorded edits.
    pub(crate) async fn download_or_warn(
        &mut self,
        version: &Frontier,
        is_forced: bool,
    ) -> Result<()> {
        let mut missing = self.missing_contents(version)?;
        if is_forced {
            let scan = self.login.location.worktree().scan(&self.index)?;
            let intact: HashSet<_> = scan
                .files()
                .filter_map(|(path, _, blob)| Some((path, blob?)))
                .collect();
            let projection = self.store.history().tree(version)?.projection();
            let changed = projection
                .iter()
                .filter(|(path, it)| !intact.contains(&(path, it.blob)));
            missing.extend(changed.map(|(_, entry)| entry.blob));
        }
        if let Err(error) = self.download(missing, SyncOptions::default().timeout).await {
            let console = &self.login.console;
            console.warn(console.explain(error.context("cannot download some contents")));
        }
        Ok(())
    }

    /// Downloads contents, and fails unless this device then has all of them.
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

    /// Downloads those of `blobs` that this device lacks and any host has.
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
        Ok((self.store)
            .fetch_blobs(connection, &mut self.replica, blobs, timeout, report)
            .await?)
    }

    /// Notes that the host has stopped fetching the packs that it lacks.
    pub(super) fn note_refused_packs(&mut self) {
        self.refused = self.store.unsent_packs(&self.replica);
    }

    fn forget_confirmed_packs(&mut self) {
        if !self.refused.is_empty() {
            self.refused = &self.refused & &self.store.unsent_packs(&self.replica);
        }
    }

    /// Returns the refused packs that only older versions need. They are still offered, but no sync waits for them.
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

    /// Moves the contents of head out of refused packs that mostly hold older contents. Returns the new records.
    ///
    /// A stalled upload looks like a refusal, and the host may still take the old pack. This therefore needs the user's
    /// request, or every host's statement that the old pack does not fit.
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
        Ok((self.store).store_again(&mut self.replica, &blobs, &sparse, &HashMap::new())?)
    }

    /// Returns this device's packs that are larger than the room which each of the space's hosts states.
    async fn oversized_packs(&mut self) -> Result<HashSet<FileId>> {
        let entry = self.member.folder().space(self.replica.space().id())?;
        let mut most_room = None;
        for node in self.nodes()? {
            // A guest's own subscription says nothing about the room in the inviter's.
            if is_guest_at(&entry, &self.replica, &node) {
                return Ok(HashSet::new());
            }
            let Some(room) = remaining_room(&mut self.member, &node).await else {
                return Ok(HashSet::new());
            };
            most_room = most_room.max(Some(room));
        }
        let packs = self.replica.complete_files().into_iter();
        let oversized = packs.filter(|pack| most_room.is_some_and(|room| pack.size > room));
        Ok(oversized.map(|pack| pack.id).collect())
    }

    /// Returns the contents of head, or none if no pack was refused.
    fn blobs_if_refused(&mut self) -> Result<HashSet<BlobId>> {
        if self.refused.is_empty() {
            return Ok(HashSet::new());
        }
        self.head_contents()
    }

    /// Returns a sentence for each reason why updates of the files have failed.
    pub(crate) fn checkout_problems(&self) -> Vec<String> {
        self.describe_outdated(Reason::is_failure)
    }

    /// Returns a sentence for each of the selected reasons why paths are not updated.
    pub(super) fn describe_outdated(&self, is_selected: fn(Reason) -> bool) -> Vec<String> {
        let mut first: Vec<(&str, Reason, usize)> = Vec::new();
        for (path, reason) in self
            .index
            .unmaterialized()
            .filter(|(_, it)| is_selected(*it))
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
