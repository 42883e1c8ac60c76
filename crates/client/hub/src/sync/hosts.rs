//! Downloads file contents from the hosts, and uploads the packs (encrypted bundles of file
//! contents) that a host lacks. This needs no working directory.
//!
//! Uploading an existing pack again uses no extra quota, but a new pack counts towards the quota
//! permanently. In this module, only a [repair](Hosts::repair) therefore writes new packs, and only
//! for contents that the host has reported as missing.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::pin::pin;

use anyhow::{Error, Result};
use hub_core::BlobId;
use minca_client::advanced::connection::{Connection, ConnectionError, FetchError, Redial};
use minca_client::advanced::folder::entry::is_same_node;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::sync::TransferError;
use minca_client::advanced::{nodes_to_dial, parse_node_url};
use minca_client::{Client, ClientError};
use minca_record::files::{FileId, FileRef};
use terminal::progress::Progress;

use crate::repository::Repository;
use crate::space::{BorrowedPack, Download, SpaceError, Store, check_writable};

/// Packs (bundles of file contents) are copied between hosts in groups of about this many bytes.
/// This device downloads, uploads and then deletes one group at a time, so the group size bounds
/// the disk space that a copy needs.
const COPY_GROUP_BYTES: u64 = 128 << 20;

/// Maps the hash of each checked-out content to a file in the working directory that has this
/// content.
pub(super) type WorkingFiles = HashMap<BlobId, PathBuf>;

pub(super) fn working_files(repository: &Repository) -> WorkingFiles {
    let root = repository.location().root();
    let contents = repository.index().contents();
    contents
        .map(|(path, blob)| (blob, root.join(path)))
        .collect()
}

/// Transfers file contents between this device and the hosts of one folder. The methods identify a
/// host by its node URL, and give up on a host that makes no progress for the client's timeout.
pub(crate) struct Hosts<'a> {
    pub(super) client: &'a Client,
    pub(super) replica: &'a mut Replica,
    pub(super) store: &'a mut Store,
}

impl<'a> Hosts<'a> {
    pub(crate) fn new(
        client: &'a Client,
        replica: &'a mut Replica,
        store: &'a mut Store,
    ) -> Hosts<'a> {
        Hosts {
            client,
            replica,
            store,
        }
    }

    pub(crate) fn of(repository: &'a mut Repository) -> Hosts<'a> {
        Hosts::new(
            &repository.client,
            &mut repository.replica,
            &mut repository.store,
        )
    }

    fn nodes(&self) -> Result<Vec<String>> {
        let entry = self.client.folder().space(self.replica.space().id())?;
        Ok(nodes_to_dial(&entry, self.replica))
    }

    /// Returns the space's hosts, except `node`.
    pub(super) fn others(&self, node: &str) -> Result<Vec<String>> {
        let mut nodes = self.nodes()?;
        nodes.retain(|other| !is_same_node(other, node));
        Ok(nodes)
    }

    /// Downloads each of `blobs` that this device lacks, trying the hosts in turn. Returns the
    /// contents that no host has. Fails if a content is still missing and a host has not answered.
    pub(crate) async fn download(&mut self, blobs: Vec<BlobId>) -> Result<Vec<BlobId>> {
        let mut missing = self.store.missing_ids(self.replica, blobs)?;
        let mut result = Ok(());
        for node in self.nodes()? {
            if missing.is_empty() {
                break;
            }
            let download = || Download::of_blobs(missing.clone());
            result = result.and(self.fetch(&node, download).await);
            missing = self.store.missing_ids(self.replica, missing)?;
        }
        if !missing.is_empty() {
            result?;
        }
        Ok(missing)
    }

    /// Asks the hosts which of `blobs` they have now, and removes those from the set. Fails if a
    /// host has not answered, but still asks the others.
    pub(crate) async fn remove_stored(&mut self, blobs: &mut HashSet<BlobId>) -> Result<()> {
        let mut result = Ok(());
        for node in self.nodes()? {
            if blobs.is_empty() {
                break;
            }
            let packs = self.store.packs_of(blobs.iter());
            match self.unserved(&node, &packs).await {
                // A content without a pack is in a record, which this answer does not cover.
                Ok(missing) => blobs.retain(|blob| {
                    self.store.packs_of([blob]).is_empty() || self.store.depends_on(blob, &missing)
                }),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Exchanges records with a host, and returns the subset of `packs` that the host reports as
    /// missing. Fails if the host does not answer.
    pub(super) async fn missing(
        &mut self,
        node: &str,
        packs: &[FileRef],
    ) -> Result<HashSet<FileId>> {
        let timeout = self.client.timeout();
        let missing = self.with_connection(node, async |connection, replica, _| {
            connection.sync_until_level(replica, timeout).await?;
            connection.missing_files(replica, packs, timeout).await
        });
        Ok(ids(&missing.await?))
    }

    /// Like [`missing`](Hosts::missing), but a pack counts as present only if the host serves a
    /// chunk of it. Use this before deleting a copy.
    pub(super) async fn unserved(
        &mut self,
        node: &str,
        packs: &[FileRef],
    ) -> Result<HashSet<FileId>> {
        let timeout = self.client.timeout();
        let unserved = self.with_connection(node, async |connection, replica, _| {
            connection.sync_until_level(replica, timeout).await?;
            connection.unserved_files(replica, packs, timeout).await
        });
        Ok(ids(&unserved.await?))
    }

    /// Asks the host `node` which of `packs` (bundles of file contents) it lacks. Uploads the
    /// missing packs that are needed to read the contents `blobs`, except the `refused` packs and
    /// those of which this device has only a part. Returns the packs that the host still lacks.
    pub(super) async fn resend(
        &mut self,
        node: &str,
        blobs: &HashSet<BlobId>,
        packs: &[FileRef],
        refused: &HashSet<FileId>,
    ) -> Result<HashSet<FileId>> {
        let missing = self.missing(node, packs).await?;
        let mut held = self.store.packs_to_supply(blobs, &missing);
        held.retain(|pack| self.is_complete(&pack.id) && !refused.contains(&pack.id));
        if held.is_empty() {
            return Ok(missing);
        }
        self.upload(node, &held).await?;
        self.missing(node, packs).await
    }

    /// Makes the file contents `blobs` available from the host `node`, as far as possible. Copies
    /// the packs (bundles of contents) that other hosts have, and writes new packs for the
    /// remaining contents. The caller must then [resend](Hosts::resend) to every host, which
    /// uploads the new packs.
    pub(super) async fn repair(
        &mut self,
        node: &str,
        blobs: &HashSet<BlobId>,
        working_files: &WorkingFiles,
    ) -> Result<()> {
        let packs = self.store.packs_of(blobs);
        let missing = self.missing(node, &packs).await?;
        let wanted = self.store.packs_to_supply(blobs, &missing);
        if wanted.is_empty() {
            return Ok(());
        }
        let unavailable = self.copy(node, &wanted).await?;
        // Ask the host again. Copying can take a long time, and a host that is restoring its backup
        // may have recovered the packs meanwhile.
        let missing = self.missing(node, &packs).await?;
        let mut avoided = &missing & &unavailable;
        if remaining_quota(self.client, node).await.is_some() {
            avoided.extend(self.store.sparse_packs(blobs, &missing));
        }
        if check_writable(self.replica).is_ok() {
            self.store
                .store_again(self.replica, blobs, &avoided, working_files)?;
        }
        Ok(())
    }

    /// Uploads `packs` to the host `node`, first downloading any missing parts from the other
    /// hosts. Stops when `node` accepts no more packs. Returns the packs that neither this device
    /// nor any reachable host has.
    pub(super) async fn copy(&mut self, node: &str, packs: &[FileRef]) -> Result<HashSet<FileId>> {
        let mut sources = self.others(node)?;
        let mut unavailable = HashSet::new();
        for group in groups(packs) {
            let mut borrowed = Vec::new();
            for pack in self.incomplete(group) {
                borrowed.push((pack.id, BorrowedPack::new(self.replica, pack)?));
            }
            let mut reached = Vec::new();
            for source in sources {
                match self.fetch_packs(&source, group).await {
                    Ok(()) => reached.push(source),
                    Err(error) if is_local(&error) => return Err(error),
                    // Skip an unreachable source: moving to a new host must also work when the old
                    // host is gone.
                    Err(_) => {}
                }
            }
            sources = reached;
            let (complete, incomplete): (Vec<FileRef>, Vec<FileRef>) =
                group.iter().partition(|pack| self.is_complete(&pack.id));
            unavailable.extend(ids(&incomplete));
            if !self.upload(node, &complete).await? {
                break;
            }
            borrowed.retain(|(id, _)| !unavailable.contains(id));
            for (_, pack) in borrowed {
                pack.release(self.replica)?;
            }
        }
        Ok(unavailable)
    }

    /// Downloads from the host `source` the parts of `packs` that this device lacks.
    pub(super) async fn fetch_packs(&mut self, source: &str, packs: &[FileRef]) -> Result<()> {
        let packs = self.incomplete(packs);
        if packs.is_empty() {
            return Ok(());
        }
        self.fetch(source, || Download::of_packs(&packs)).await
    }

    /// Runs a new `download` on each connection. It skips the chunks that this device has.
    async fn fetch(&mut self, node: &str, download: impl Fn() -> Download) -> Result<()> {
        let timeout = self.client.timeout();
        let progress = Progress::bytes("Downloading");
        let fetched = self.with_connection(node, async |connection, replica, store| {
            let report = |done, total| progress.set(done, total);
            match download()
                .run(store, connection, replica, timeout, report)
                .await
            {
                Err(SpaceError::Fetch(FetchError::Connection(error))) => Err(error),
                fetched => Ok(fetched),
            }
        });
        Ok(fetched.await??)
    }

    /// Uploads packs to a host, and returns whether the host has stored all of them.
    async fn upload(&mut self, node: &str, packs: &[FileRef]) -> Result<bool> {
        if packs.is_empty() {
            return Ok(true);
        }
        let client = self.client;
        let stored = self.with_connection(node, async |connection, replica, _| {
            // A host fetches a pack only once it has a record that refers to the pack.
            connection
                .sync_until_level(replica, client.timeout())
                .await?;

            let upload = Box::pin(client.manual().upload_files(connection, replica, packs));
            match with_upload_progress(client, upload).await {
                Err(ConnectionError::TimedOut { .. }) => Ok(false),
                uploaded => uploaded.map(|()| true),
            }
        });
        stored.await
    }

    pub(super) fn is_complete(&self, pack: &FileId) -> bool {
        self.replica.sync().files().is_complete(pack)
    }

    /// Returns those of `packs` of which this device has no complete copy.
    fn incomplete(&self, packs: &[FileRef]) -> Vec<FileRef> {
        let packs = packs.iter().copied();
        packs.filter(|pack| !self.is_complete(&pack.id)).collect()
    }

    /// Runs `work` on a new connection to a host, and again after each lost connection that has
    /// made progress.
    async fn with_connection<T>(
        &mut self,
        node: &str,
        mut work: impl AsyncFnMut(&mut Connection, &mut Replica, &Store) -> Result<T, ConnectionError>,
    ) -> Result<T> {
        let timeout = self.client.timeout();
        let mut redial = Redial::default();
        loop {
            let mut connection = Box::pin(self.client.manual().connect(node, self.replica)).await?;
            let result = Box::pin(work(&mut connection, self.replica, self.store)).await;
            if !redial.wait(self.replica, &result, timeout).await {
                connection.close(self.replica).await;
                return result.map_err(sync_error);
            }
        }
    }
}

pub(super) fn ids(packs: &[FileRef]) -> HashSet<FileId> {
    packs.iter().map(|pack| pack.id).collect()
}

/// Returns the account's remaining quota at a host, in bytes. Returns `None` unless the host
/// reports that files are waiting for more quota.
pub(super) async fn remaining_quota(client: &Client, node: &str) -> Option<u64> {
    let host = parse_node_url(node).ok()?.pin()?;
    Box::pin(client.hosts().remaining_room(host)).await
}

/// Awaits `call`, and shows the progress of its uploads.
pub(super) async fn with_upload_progress<T>(client: &Client, call: impl Future<Output = T>) -> T {
    let mut uploaded = client.upload_progress();
    let progress = Progress::bytes("Uploading");
    let mut result = pin!(call);
    loop {
        tokio::select! {
            result = &mut result => return result,
            Ok(()) = uploaded.changed() => {
                let (done, total) = *uploaded.borrow_and_update();
                progress.set(done, total);
            }
        }
    }
}

/// Splits `packs` into consecutive groups whose total size is at most [`COPY_GROUP_BYTES`]. A
/// larger pack forms a group of its own.
fn groups(packs: &[FileRef]) -> Vec<&[FileRef]> {
    let mut groups = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (position, pack) in packs.iter().enumerate() {
        if position > start && bytes + pack.size > COPY_GROUP_BYTES {
            groups.push(&packs[start..position]);
            start = position;
            bytes = 0;
        }
        bytes += pack.size;
    }
    groups.push(&packs[start..]);
    groups
}

/// Returns whether a download failed because of this device's disk.
fn is_local(error: &Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(
            SpaceError::Io(_) | SpaceError::Fetch(FetchError::Transfer(TransferError::Storage(_)))
        )
    )
}

fn sync_error(source: ConnectionError) -> Error {
    let error = ClientError::Sync {
        unacknowledged: 0,
        source,
    };
    error.into()
}
