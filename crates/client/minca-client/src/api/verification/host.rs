//! Checks and repairs one space at one host.

use std::collections::BTreeSet;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{ChunkList, FileRef, chunk_count};
use minca_sync::message::{MAX_CHUNKS_PER_REPLY, MAX_IDS, Part, PartSelection};
use parking_lot::Mutex;
use thiserror::Error;

use super::sample::{Sample, chunk_bytes, list_bytes};
use super::{Loss, Progress, Report};
use crate::account::Claim;
use crate::api::components::Components;
use crate::network::connection::audit::{Audit, Inconclusive, last_chunk};
use crate::network::connection::{Connection, ConnectionError, Redial, ReplicaAccess};
use crate::replica::mirrors::is_valid_copy;
use crate::reports::{ClientError, Result};
use crate::sync::sessions::{PassAge, Transfers, Visit, close_with};

/// A lost connection repeats the check of at most this many files.
const FILES_PER_STEP: usize = 128;

/// Why a check has ended early.
#[derive(Debug, Error)]
enum Unchecked {
    #[error(transparent)]
    Host(#[from] Inconclusive),
    #[error(transparent)]
    Device(#[from] ClientError),
}

/// The steps for one host. Each uses its own connection, and adds its findings to the report.
pub(super) struct HostCheck<'a> {
    transfers: &'a Transfers,
    url: &'a str,
    replica: Claim,
    redial: Redial,
    report: &'a mut Report,
}

impl<'a> HostCheck<'a> {
    pub(super) async fn new(
        parts: &'a Components,
        url: &'a str,
        report: &'a mut Report,
    ) -> Result<HostCheck<'a>> {
        let replica = parts
            .spaces
            .claim(&parts.spaces.folder().space(report.space)?)
            .await?;
        Ok(HostCheck {
            transfers: &parts.transfers,
            url,
            replica,
            redial: Redial::default(),
            report,
        })
    }

    /// Syncs the versions, and uploads the files that the host has not confirmed.
    pub(super) async fn sync(&mut self) -> Result<()> {
        loop {
            let mut connection = self.connect().await?;
            let node = connection.node();
            let files = self
                .replica
                .read(|replica| replica.files().unconfirmed_files(&node))?;

            let uploaded = self.upload(&mut connection, &files).await;
            if !self.redials(&uploaded).await {
                return close_with(connection, &mut self.replica, uploaded).await;
            }
        }
    }

    /// Pushes the versions in `absent` whole, and serves those of its files that this device has.
    pub(super) async fn resend(&mut self, absent: &Sample) -> Result<()> {
        let mut unsent = absent.versions.iter().peekable();
        let mut files: Vec<FileRef> = absent.chunks.keys().copied().collect();
        self.replica
            .read(|replica| files.retain(|file| replica.sync().files().is_complete(&file.id)))?;

        loop {
            let mut connection = self.connect().await?;
            let mut sent = Ok(());
            while let Some((id, _)) = unsent.peek() {
                if let Some(version) = self.replica.read(|replica| replica.store().get(id))? {
                    let timeout = self.transfers.timeout();
                    sent = connection
                        .resend(&mut self.replica, &version, timeout)
                        .await;
                }
                if sent.is_err() {
                    break;
                }
                unsent.next();
            }

            if sent.is_ok() {
                sent = self.upload(&mut connection, &files).await;
            }
            if !self.redials(&sent).await {
                return close_with(connection, &mut self.replica, sent).await;
            }
        }
    }

    pub(super) async fn check(&mut self, sample: &Sample, progress: Progress<'_>) -> Result<()> {
        let mut unread = sample.clone();
        loop {
            let mut connection = self.connect().await?;
            let unread_before = unread.item_count();
            let failure = match self.read(&mut connection, &mut unread, progress).await {
                Err(Unchecked::Host(Inconclusive::Connection(error))) => {
                    // The host has confirmed the items that it has delivered.
                    if unread.item_count() < unread_before {
                        self.replica
                            .replica()
                            .sync_mut()
                            .gains_mut()
                            .note_new_data();
                    }
                    let reason = error.to_string();
                    if self.redials(&Err(error)).await {
                        continue;
                    }
                    Some(reason)
                }
                result => result.err().map(|reason| reason.to_string()),
            };
            self.report.not_checked = failure;
            connection.close(&mut self.replica).await;
            break;
        }

        if !self.report.absent().is_empty() {
            // Fetch the versions that may have superseded the absent items.
            match self.connect().await {
                Ok(connection) => connection.close(&mut self.replica).await,
                Err(error) => {
                    self.report
                        .lost
                        .retain(|loss| matches!(loss, Loss::Version(_)));
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Connects, and syncs until the fingerprints match. A confirmed version that is sent again was
    /// lost.
    async fn connect(&mut self) -> Result<Connection> {
        let mut connection = self.dial().await?;
        let node = connection.node();
        let confirmed = self.replica.read(|replica| {
            replica
                .store()
                .confirmations()
                .versions_where(|peers| peers.contains(&node))
        })?;

        let sent = Arc::new(Mutex::new(BTreeSet::new()));
        let synced = loop {
            let observed = Arc::clone(&sent);
            connection.observe_uploads(move |id| {
                observed.lock().insert(id);
            });
            let synced = connection
                .sync_until_level(&mut self.replica, self.transfers.timeout())
                .await;
            if !self.redials(&synced).await {
                break match synced {
                    Ok(()) => Ok(connection),
                    Err(error) => close_with(connection, &mut self.replica, Err(error)).await,
                };
            }
            connection = match self.dial().await {
                Ok(connection) => connection,
                failed => break failed,
            };
        };

        for id in sent.lock().iter() {
            if confirmed.binary_search(id).is_err() {
                self.report.uploaded += 1;
            } else if synced.is_ok() {
                self.report.lost.remove(&Loss::Version(*id));
                self.report.repaired.insert(Loss::Version(*id));
            } else {
                self.report.lost.insert(Loss::Version(*id));
            }
        }
        synced
    }

    async fn dial(&self) -> Result<Connection> {
        let visit = Visit::new(
            self.transfers,
            &self.replica,
            self.url,
            PassAge::Established,
        );
        visit.into_connection().await
    }

    /// Returns whether to repeat the step that had this `result` on a new connection.
    async fn redials(&mut self, result: &Result<(), ConnectionError>) -> bool {
        let timeout = self.transfers.timeout();
        self.redial.wait(&mut self.replica, result, timeout).await
    }

    async fn upload(
        &mut self,
        connection: &mut Connection,
        files: &[FileRef],
    ) -> Result<(), ConnectionError> {
        let replica = &mut self.replica;
        self.transfers
            .upload_files(connection, replica, files)
            .await
    }

    /// Removes each item from `unread` once the host has answered for it.
    async fn read(
        &mut self,
        connection: &mut Connection,
        unread: &mut Sample,
        progress: Progress<'_>,
    ) -> Result<(), Unchecked> {
        let node = connection.node();
        let mut audit = Audit::new(connection, self.transfers.timeout());
        while !unread.versions.is_empty() {
            self.read_versions(&mut audit, &mut unread.versions, progress)
                .await?;
        }

        let mut unsampled = Vec::new();
        let files: Vec<FileRef> = unread.chunks.keys().copied().collect();
        for file in files {
            match unread.chunks.get_mut(&file) {
                Some(chunks) if !chunks.is_empty() => {
                    self.read_file(&mut audit, node, file, chunks, progress)
                        .await?;
                    unread.chunks.remove(&file);
                }
                _ => unsampled.push(file),
            }
        }

        for files in unsampled.chunks(FILES_PER_STEP) {
            let unserved = audit.unserved(&mut self.replica, files).await?;
            for &file in files {
                // Only a request that waits behind no other is conclusive.
                if unserved.contains(&file) {
                    let mut chunks = BTreeSet::from([last_chunk(file)]);
                    self.read_file(&mut audit, node, file, &mut chunks, progress)
                        .await?;
                } else {
                    progress(chunk_bytes(file, last_chunk(file)));
                }
                unread.chunks.remove(&file);
                progress(list_bytes(file));
            }
        }
        Ok(())
    }

    /// Requests the last versions of `unread`, and removes those that the response settles. A
    /// response may be partial, so only one without any requested version shows that they are
    /// missing.
    async fn read_versions(
        &mut self,
        audit: &mut Audit<'_>,
        unread: &mut Vec<(ContentId, u64)>,
        progress: Progress<'_>,
    ) -> Result<(), Unchecked> {
        let start = unread.len().saturating_sub(MAX_IDS);
        let ids: Vec<ContentId> = unread[start..].iter().map(|(id, _)| *id).collect();
        let mut copies = audit.versions(&mut self.replica, &ids).await?;
        copies.retain(|copy| ids.contains(&copy.id()));
        if copies.is_empty() {
            self.report.lost.extend(ids.into_iter().map(Loss::Version));
        }

        let settled = unread.extract_if(start.., |(id, _)| {
            copies.is_empty() || copies.iter().any(|copy| copy.id() == *id)
        });
        progress(settled.map(|(_, size)| size).sum());

        self.replica.read(|replica| {
            for copy in copies {
                if !is_valid_copy(&copy, replica.store()) {
                    self.report.lost.insert(Loss::Version(copy.id()));
                } else if copy.is_stub() && replica.needs_body(&copy.id()) {
                    self.report.lost.insert(Loss::Body(copy.id()));
                }
            }
        })?;
        Ok(())
    }

    async fn read_file(
        &mut self,
        audit: &mut Audit<'_>,
        node: Did,
        file: FileRef,
        chunks: &mut BTreeSet<u32>,
        progress: Progress<'_>,
    ) -> Result<(), Unchecked> {
        let mut list = None;
        let needs_list = chunk_count(file.size) != Some(1);
        if needs_list {
            let parts = audit
                .parts(&mut self.replica, file, None, PartSelection::List)
                .await?;
            list = parts
                .first()
                .and_then(|(_, bytes)| ChunkList::parse(&file.id, file.size, bytes).ok());
        }

        while (list.is_some() || !needs_list)
            && let Some(&first) = chunks.first()
        {
            let run =
                (first..first + MAX_CHUNKS_PER_REPLY).take_while(|index| chunks.contains(index));
            let selection = PartSelection::Chunks(first..=run.last().unwrap_or(first));
            let parts = audit
                .parts(&mut self.replica, file, list.as_ref(), selection)
                .await?;
            if parts.is_empty() {
                break;
            }
            for (part, _) in parts {
                if let Part::Chunk(index) = part {
                    chunks.remove(&index);
                    progress(chunk_bytes(file, index));
                }
            }
        }

        if !chunks.is_empty() {
            let is_confirmed = self.is_confirmed(file, node)?;
            // Serving the chunk list is how a host confirms a file.
            self.report
                .add_absent_file(file, list.is_some() || is_confirmed);
        }
        Ok(())
    }

    fn is_confirmed(&self, file: FileRef, node: Did) -> Result<bool> {
        let id = ContentId::from_digest(*file.id.as_bytes());
        self.replica
            .read(|replica| replica.store().confirmations().is_stored_by(&id, &node))
    }
}
