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
use crate::network::connection::Connection;
use crate::network::connection::audit::{Audit, Inconclusive};
use crate::replica::mirrors::is_valid_copy;
use crate::reports::{ClientError, Result};
use crate::sync::sessions::{PassAge, Transfers, Visit, close_with};

/// The number of chunk lists that are requested at once. A host allows a device 128 open requests.
const LISTS_IN_FLIGHT: usize = 32;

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
            report,
        })
    }

    /// Syncs the versions, and uploads the files that the host has not confirmed.
    pub(super) async fn sync(&mut self) -> Result<()> {
        let connection = self.connect().await?;
        let node = connection.node();
        let files = self
            .replica
            .read(|replica| replica.files().unconfirmed_files(&node))?;
        self.upload_and_close(connection, &files).await
    }

    /// Pushes the versions in `absent` whole, and serves those of its files that this device has.
    pub(super) async fn resend(&mut self, absent: &Sample) -> Result<()> {
        let mut connection = self.connect().await?;
        for (id, _) in &absent.versions {
            let version = self.replica.read(|replica| replica.store().get(id))?;
            if let Some(version) = version
                && let Err(error) = connection
                    .resend(&mut self.replica, &version, self.transfers.timeout())
                    .await
            {
                return close_with(connection, &mut self.replica, Err(error)).await;
            }
        }
        let mut files: Vec<FileRef> = absent.chunks.keys().copied().collect();
        self.replica
            .read(|replica| files.retain(|file| replica.sync().files().is_complete(&file.id)))?;
        self.upload_and_close(connection, &files).await
    }

    pub(super) async fn check(&mut self, sample: &Sample, progress: Progress<'_>) -> Result<()> {
        let mut connection = self.connect().await?;
        if let Err(reason) = self.read(&mut connection, sample, progress).await {
            self.report.not_checked = Some(reason.to_string());
        }
        connection.close(&mut self.replica).await;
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

    /// Connects, and syncs until the fingerprints match. A confirmed version that is sent again was lost.
    async fn connect(&mut self) -> Result<Connection> {
        let visit = Visit::new(
            self.transfers,
            &self.replica,
            self.url,
            PassAge::Established,
        );
        let mut connection = visit.into_connection().await?;
        let node = connection.node();
        let confirmed = self.replica.read(|replica| {
            replica
                .store()
                .confirmations()
                .versions_where(|peers| peers.contains(&node))
        })?;
        let sent = Arc::new(Mutex::new(BTreeSet::new()));
        let observed = Arc::clone(&sent);
        connection.observe_uploads(move |id| {
            observed.lock().insert(id);
        });
        let synced = connection
            .sync_until_level(&mut self.replica, self.transfers.timeout())
            .await;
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
        match synced {
            Ok(()) => Ok(connection),
            Err(error) => close_with(connection, &mut self.replica, Err(error)).await,
        }
    }

    async fn upload_and_close(
        &mut self,
        mut connection: Connection,
        files: &[FileRef],
    ) -> Result<()> {
        let replica = &mut self.replica;
        let uploaded = self
            .transfers
            .upload_files(&mut connection, replica, files)
            .await;
        close_with(connection, replica, uploaded).await
    }

    async fn read(
        &mut self,
        connection: &mut Connection,
        sample: &Sample,
        progress: Progress<'_>,
    ) -> Result<(), Unchecked> {
        let node = connection.node();
        let mut audit = Audit::new(connection, self.transfers.timeout());
        for batch in sample.versions.chunks(MAX_IDS) {
            let ids = batch.iter().map(|(id, _)| *id).collect();
            self.read_versions(&mut audit, ids).await?;
            progress(batch.iter().map(|(_, size)| size).sum());
        }
        let mut unsampled = Vec::new();
        for (file, chunks) in &sample.chunks {
            if chunks.is_empty() {
                unsampled.push(*file);
            } else {
                self.read_file(&mut audit, node, *file, chunks.clone(), progress)
                    .await?;
            }
        }
        for files in unsampled.chunks(LISTS_IN_FLIGHT) {
            for file in audit.missing_lists(&mut self.replica, files).await? {
                let is_confirmed = self.is_confirmed(file, node)?;
                self.report.add_absent_file(file, is_confirmed);
            }
            progress(files.iter().copied().map(list_bytes).sum());
        }
        Ok(())
    }

    /// A response may be partial, so only one without any requested version shows that the rest are missing.
    async fn read_versions(
        &mut self,
        audit: &mut Audit<'_>,
        mut ids: Vec<ContentId>,
    ) -> Result<(), Unchecked> {
        while !ids.is_empty() {
            let mut copies = audit.versions(&mut self.replica, &ids).await?;
            copies.retain(|copy| ids.contains(&copy.id()));
            if copies.is_empty() {
                self.report.lost.extend(ids.drain(..).map(Loss::Version));
            }
            ids.retain(|id| copies.iter().all(|copy| copy.id() != *id));
            self.replica.read(|replica| {
                for copy in copies {
                    if !is_valid_copy(&copy, replica.store()) {
                        self.report.lost.insert(Loss::Version(copy.id()));
                    } else if copy.is_stub() && replica.needs_body(&copy.id()) {
                        self.report.lost.insert(Loss::Body(copy.id()));
                    }
                }
            })?;
        }
        Ok(())
    }

    async fn read_file(
        &mut self,
        audit: &mut Audit<'_>,
        node: Did,
        file: FileRef,
        mut chunks: BTreeSet<u32>,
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
