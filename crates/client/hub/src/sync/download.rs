//! Downloads file contents from the hosts on demand.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Error, Result, ensure};
use hub_core::{BlobId, Frontier, Kind};
use minca_client::advanced::connection::Connection;
use minca_client::advanced::nodes_to_dial;
use minca_client::advanced::replica::Replica;
use minca_client::{Client, ClientError};

use super::options::SyncOptions;
use crate::console::Progress;
use crate::merge::Merger;
use crate::repository::{DiskSpace, Repository};
use crate::space::{SpaceError, Store};
use crate::worktree::LocalChanges;

/// Downloads the file contents that this device lacks.
pub(crate) struct Fetcher<'a> {
    repository: &'a mut Repository,
}

impl<'a> Fetcher<'a> {
    pub(crate) fn new(repository: &'a mut Repository) -> Fetcher<'a> {
        Fetcher { repository }
    }

    /// Returns the contents to download before checking out `version` and merging its conflicts. Contents
    /// that do not fit on the disk are left out.
    pub(crate) fn missing_contents(&mut self, version: &Frontier) -> Result<Vec<BlobId>> {
        let tree = self.repository.tree(version)?;
        let mut wanted = Merger::new(self.repository).contents_to_merge(&tree);
        if version != self.repository.index().base()
            || self.repository.index().unmaterialized().len() > 0
        {
            let on_disk: HashSet<_> = self.repository.index().files().collect();
            let files = tree
                .nodes()
                .filter(|node| node.live && node.kind == Kind::File);
            let changed = files.filter(|node| !on_disk.contains(&(node.id, node.blob)));
            let shown = changed.filter(|node| tree.merged_nodes(node.id)[0] == node.id);
            wanted.extend(shown.map(|node| node.blob));
        }
        let mut missing = self
            .repository
            .store
            .missing_blobs(&mut self.repository.replica, wanted)?;
        let mut space = DiskSpace::measure(self.repository.login(), self.repository.index());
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
            let scan = self
                .repository
                .location()
                .worktree()
                .scan(self.repository.index())?;
            let intact: HashSet<_> = scan
                .files()
                .filter_map(|(path, _, blob)| Some((path, blob?)))
                .collect();
            let projection = self.repository.store.history().tree(version)?.projection();
            let changed = projection
                .iter()
                .filter(|(path, entry)| !intact.contains(&(path, entry.blob)));
            missing.extend(changed.map(|(_, entry)| entry.blob));
        }
        if let Err(error) = self.download(missing, SyncOptions::default().timeout).await {
            let console = self.repository.console();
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
            self.repository
                .store
                .missing_blobs(&mut self.repository.replica, blobs)?
                .is_empty(),
            SpaceError::NotDownloaded
        );
        Ok(())
    }

    /// Downloads each of `blobs` that this device lacks, trying the hosts in turn.
    pub(crate) async fn download(
        &mut self,
        mut blobs: Vec<BlobId>,
        timeout: Duration,
    ) -> Result<()> {
        let mut result = Ok(());
        for node in self.repository.nodes()? {
            let missing = self
                .repository
                .store
                .missing_blobs(&mut self.repository.replica, blobs)?;
            blobs = missing.iter().map(|blob| blob.id).collect();
            if blobs.is_empty() {
                break;
            }
            result = Box::pin(async {
                let mut connection = self.connect(&node).await?;
                let fetched = self.fetch(&mut connection, &blobs, timeout).await;
                connection.close(&mut self.repository.replica).await;
                fetched
            })
            .await;
        }
        result
    }

    pub(crate) async fn fetch(
        &mut self,
        connection: &mut Connection,
        blobs: &[BlobId],
        timeout: Duration,
    ) -> Result<()> {
        let mut progress = Progress::bytes("Downloading");
        let report = |done, total| progress.set(done, total);
        Ok(self
            .repository
            .store
            .fetch_blobs(
                connection,
                &mut self.repository.replica,
                blobs,
                timeout,
                report,
            )
            .await?)
    }

    pub(super) async fn connect(&mut self, node: &str) -> Result<Connection, ClientError> {
        (self
            .repository
            .client
            .manual()
            .connect(node, &mut self.repository.replica))
        .await
    }
}

/// Downloads each of `blobs` that any host has. Fails if a host that is asked does not answer, so a content that is
/// still missing afterwards is on no host.
pub(crate) async fn download_from_all_hosts(
    client: &Client,
    store: &Store,
    replica: &mut Replica,
    blobs: &[BlobId],
    timeout: Duration,
) -> Result<()> {
    let mut result: Result<()> = Ok(());
    let entry = client.folder().space(replica.space().id())?;
    for node in nodes_to_dial(&entry, replica) {
        let missing = store.missing_blobs(replica, blobs.iter().copied())?;
        let missing: Vec<BlobId> = missing.iter().map(|blob| blob.id).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let mut connection = match Box::pin(client.manual().connect(&node, replica)).await {
            Ok(connection) => connection,
            Err(error) => {
                result = Err(error.into());
                continue;
            }
        };
        let mut progress = Progress::bytes("Downloading");
        let report = |done, total| progress.set(done, total);
        let fetched = store.fetch_blobs(&mut connection, replica, &missing, timeout, report);
        result = result.and(Box::pin(fetched).await.map_err(Error::from));
        connection.close(replica).await;
    }
    if store
        .missing_blobs(replica, blobs.iter().copied())?
        .is_empty()
    {
        return Ok(());
    }
    result
}
