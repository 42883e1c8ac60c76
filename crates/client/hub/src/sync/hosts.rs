//! Asks hosts which packs (encrypted bundles of file contents) they lack, and uploads those packs. This
//! needs no working directory.
//!
//! Uploading an existing pack again uses no extra quota, but a new pack counts towards the quota
//! permanently. In this module, only a [repair](HostUploader::repair) therefore writes new packs, and only
//! for contents that the host has reported as missing.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Error, Result};
use hub_core::BlobId;
use minca_client::advanced::connection::{Connection, ConnectionError, FetchError};
use minca_client::advanced::folder::entry::is_same_node;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::sync::TransferError;
use minca_client::advanced::{nodes_to_dial, parse_node_url};
use minca_client::{Client, ClientError};
use minca_record::files::{FileId, FileRef};

use crate::console::Progress;
use crate::space::{BorrowedPack, SpaceError, Store, check_writable};

/// Packs (bundles of file contents) are copied between hosts in groups of about this many bytes. This
/// device downloads, uploads and then deletes one group at a time, so the group size bounds the disk space
/// that a copy needs.
const COPY_GROUP_BYTES: u64 = 128 << 20;

/// Supplies the hosts of one folder with the contents that this device can obtain. The methods identify a
/// host by its node URL.
pub(super) struct HostUploader<'a> {
    pub(super) client: &'a Client,
    pub(super) replica: &'a mut Replica,
    pub(super) store: &'a mut Store,
    /// Maps the hash of each checked-out content to a file in the working directory that has this content.
    pub(super) working_files: HashMap<BlobId, PathBuf>,
    /// How long to wait for a host that makes no progress.
    pub(super) timeout: Duration,
}

impl HostUploader<'_> {
    /// Returns the space's hosts, except `node`.
    pub(super) fn others(&self, node: &str) -> Result<Vec<String>> {
        let entry = self.client.folder().space(self.replica.space().id())?;
        let mut nodes = nodes_to_dial(&entry, self.replica);
        nodes.retain(|other| !is_same_node(other, node));
        Ok(nodes)
    }

    /// Exchanges records with a host, and returns the subset of `packs` that the host reports as missing.
    /// Fails if the host does not answer.
    pub(super) async fn missing(
        &mut self,
        node: &str,
        packs: &[FileRef],
    ) -> Result<HashSet<FileId>> {
        let mut connection = Box::pin(self.connect(node)).await?;
        let missing = (connection.missing_files(self.replica, packs, self.timeout)).await;
        connection.close(self.replica).await;
        Ok(ids(&missing.map_err(sync_error)?))
    }

    /// Asks the host `node` which of `packs` (bundles of file contents) it lacks. Uploads the missing packs
    /// that are needed to read the contents `blobs`, except the `refused` packs and those of which this
    /// device has only a part. Returns the packs that the host still lacks.
    pub(super) async fn resend(
        &mut self,
        node: &str,
        blobs: &HashSet<BlobId>,
        packs: &[FileRef],
        refused: &HashSet<FileId>,
    ) -> Result<HashSet<FileId>> {
        let missing = self.missing(node, packs).await?;
        let mut held = self.packs_to_supply(blobs, &missing);
        held.retain(|pack| self.is_complete(&pack.id) && !refused.contains(&pack.id));
        if held.is_empty() {
            return Ok(missing);
        }
        self.upload(node, &held).await?;
        self.missing(node, packs).await
    }

    /// Makes the file contents `blobs` available from the host `node`, as far as possible. Copies the packs
    /// (bundles of contents) that other hosts have, and writes new packs for the remaining contents. The
    /// caller must then [resend](HostUploader::resend) to every host, which uploads the new packs.
    pub(super) async fn repair(&mut self, node: &str, blobs: &HashSet<BlobId>) -> Result<()> {
        let packs = self.store.packs_of(blobs);
        let missing = self.missing(node, &packs).await?;
        let wanted = self.packs_to_supply(blobs, &missing);
        if wanted.is_empty() {
            return Ok(());
        }
        let unavailable = Box::pin(self.copy(node, &wanted)).await?;
        // Ask the host again. Copying can take a long time, and a host that is restoring its backup may
        // have recovered the packs meanwhile.
        let missing = self.missing(node, &packs).await?;
        let mut avoided = &missing & &unavailable;
        if remaining_quota(self.client, node).await.is_some() {
            avoided.extend(self.store.sparse_packs(blobs, &missing));
        }
        if check_writable(self.replica).is_ok() {
            self.store
                .store_again(self.replica, blobs, &avoided, &self.working_files)?;
        }
        Ok(())
    }

    /// Uploads `packs` to the host `node`, first downloading any missing parts from the other hosts. Stops
    /// when `node` accepts no more packs. Returns the packs that neither this device nor any reachable host
    /// has.
    pub(super) async fn copy(&mut self, node: &str, packs: &[FileRef]) -> Result<HashSet<FileId>> {
        let mut sources = self.others(node)?;
        let mut unavailable = HashSet::new();
        for group in groups(packs) {
            let mut borrowed = Vec::new();
            let mut reached = Vec::new();
            for source in sources {
                match Box::pin(self.borrow(&source, group, &mut borrowed)).await {
                    Ok(()) => reached.push(source),
                    Err(error) if is_local(&error) => return Err(error),
                    // Skip an unreachable source: moving to a new host must also work when the old host is
                    // gone.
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
            for pack in borrowed {
                pack.release(self.replica)?;
            }
        }
        Ok(unavailable)
    }

    /// Downloads from the host `source` the parts of `packs` that this device lacks, and adds each
    /// completed pack to `borrowed`.
    pub(super) async fn borrow(
        &mut self,
        source: &str,
        packs: &[FileRef],
        borrowed: &mut Vec<BorrowedPack>,
    ) -> Result<()> {
        let mut packs = packs.to_vec();
        packs.retain(|pack| !self.is_complete(&pack.id));
        if packs.is_empty() {
            return Ok(());
        }
        let mut connection = Box::pin(self.connect(source)).await?;
        let mut progress = Progress::bytes("Downloading");
        let total = packs.iter().map(|pack| pack.size).sum();
        let fetched = async {
            let mut done = 0;
            for pack in packs {
                let report = |bytes| progress.set(done + bytes, total);
                let fetch =
                    BorrowedPack::fetch(&mut connection, self.replica, pack, self.timeout, report);
                borrowed.extend(fetch.await?);
                done += pack.size;
            }
            Ok(())
        };
        let result = fetched.await;
        connection.close(self.replica).await;
        result
    }

    /// Uploads packs to a host, and returns whether the host has stored all of them.
    async fn upload(&mut self, node: &str, packs: &[FileRef]) -> Result<bool> {
        if packs.is_empty() {
            return Ok(true);
        }
        let mut connection = Box::pin(self.connect(node)).await?;
        let uploaded = with_upload_progress(self.client, async |client| {
            Box::pin(
                client
                    .manual()
                    .upload_files(&mut connection, self.replica, packs),
            )
            .await
        });
        let result = uploaded.await;
        connection.close(self.replica).await;
        match result {
            Ok(()) => Ok(true),
            Err(ConnectionError::TimedOut { .. }) => Ok(false),
            Err(error) => Err(sync_error(error)),
        }
    }

    /// Returns the packs in `missing` that a host needs in order to serve the file contents `blobs`. A
    /// content needs none of them if it also has a complete copy in other packs.
    pub(super) fn packs_to_supply(
        &self,
        blobs: &HashSet<BlobId>,
        missing: &HashSet<FileId>,
    ) -> Vec<FileRef> {
        let affected = blobs
            .iter()
            .filter(|blob| self.store.depends_on(blob, missing));
        let mut packs = self.store.packs_of(affected);
        packs.retain(|pack| missing.contains(&pack.id));
        packs
    }

    pub(super) fn is_complete(&self, pack: &FileId) -> bool {
        self.replica.sync().files().is_complete(pack)
    }

    /// Connects to a host and exchanges records with it. The exchange must precede any upload, because a
    /// host fetches a pack (a bundle of file contents) only once it has a record that refers to the pack.
    async fn connect(&mut self, node: &str) -> Result<Connection> {
        let mut connection = self.client.manual().connect(node, self.replica).await?;
        match (connection.sync_until_level(self.replica, self.timeout)).await {
            Ok(()) => Ok(connection),
            Err(error) => {
                connection.close(self.replica).await;
                Err(sync_error(error))
            }
        }
    }
}

pub(super) fn ids(packs: &[FileRef]) -> HashSet<FileId> {
    packs.iter().map(|pack| pack.id).collect()
}

/// Returns the account's remaining quota at a host, in bytes. Returns `None` unless the host reports that
/// files are waiting for more quota.
pub(super) async fn remaining_quota(client: &Client, node: &str) -> Option<u64> {
    let host = parse_node_url(node).ok()?.pin()?;
    Box::pin(client.hosts().remaining_room(host)).await
}

/// Runs `call`, and shows the progress of its uploads.
pub(super) async fn with_upload_progress<T>(
    client: &Client,
    call: impl AsyncFnOnce(&Client) -> T,
) -> T {
    let mut uploaded = client.upload_progress();
    let mut progress = Progress::bytes("Uploading");
    let mut result = pin!(call(client));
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

/// Splits `packs` into consecutive groups whose total size is at most [`COPY_GROUP_BYTES`]. A larger pack
/// forms a group of its own.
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
