//! Downloads the packs of waiting batches from a host.

use std::collections::BTreeSet;
use std::time::Duration;

use minca_client::client::{Connection, ConnectionError, FetchError};
use minca_client::replica::Replica;
use minca_client::sync::TransferError;
use minca_record::files::{CHUNK_SIZE, FileRef};

use super::pack::PackFile;
use super::{Changes, SpaceError, Store};

impl Store {
    /// Refreshes the store, downloads the [missing packs](Store::missing_packs) and applies their
    /// batches. `on_progress` receives the completed and the total number of bytes.
    ///
    /// A pack that the host lacks is skipped, and its batch keeps [waiting](Store::waiting).
    ///
    /// # Errors
    /// [`SpaceError::Fetch`] if the connection fails or no data arrives for `timeout`, or the errors
    /// of [`refresh`](Store::refresh). The next call resumes the download.
    pub async fn fetch_packs(
        &mut self,
        connection: &mut Connection,
        replica: &mut Replica,
        timeout: Duration,
        mut on_progress: impl FnMut(u64, u64),
    ) -> Result<Changes, SpaceError> {
        let before = self.refresh(replica)?;
        let packs = self.missing_packs(replica);
        if packs.is_empty() {
            return Ok(before);
        }
        let (mut done, total) = (0, packs.iter().map(|pack| pack.size).sum());
        for pack in packs {
            let report = |bytes| on_progress(done + bytes, total);
            match fetch_pack(connection, replica, pack, timeout, report).await {
                Ok(()) => {}
                // An author can cause either, the latter by stating a wrong size.
                Err(FetchError::Transfer(TransferError::Missing | TransferError::Corrupt)) => {}
                Err(error) => return Err(error.into()),
            }
            done += pack.size;
            on_progress(done, total);
        }
        let after = self.refresh(replica)?;
        Ok(Changes {
            head_changed: before.head_changed || after.head_changed,
            head_shrank: before.head_shrank || after.head_shrank,
        })
    }

    /// Returns the packs that waiting batches need, and those that were removed as damaged.
    pub fn missing_packs(&self, replica: &mut Replica) -> Vec<FileRef> {
        let applied = self.state.batches.values().flat_map(|batch| &batch.packs);
        let mut missing: BTreeSet<_> = applied.map(PackFile::reference).collect();
        // Reading the pack reports an I/O error.
        let files = replica.sync_mut().files_mut();
        missing.retain(|pack| matches!(files.ensure_local(&pack.id), Ok(false)));
        let pending = self
            .pending
            .values()
            .flat_map(|batch| &batch.manifest.packs);
        let absent = pending.filter(|pack| matches!(pack.is_local(replica), Ok(false)));
        missing.extend(absent.map(PackFile::reference));
        missing.into_iter().collect()
    }
}

/// Fetches one pack, for as long as each period of `timeout` brings a new chunk.
async fn fetch_pack(
    connection: &mut Connection,
    replica: &mut Replica,
    pack: FileRef,
    timeout: Duration,
    mut on_progress: impl FnMut(u64),
) -> Result<(), FetchError> {
    let node = connection.node();
    let fetched = |replica: &Replica| replica.sync().chunks_fetched(&node, &pack.id) as u64;
    loop {
        let before = fetched(replica);
        let report = |replica: &Replica| {
            if replica.sync().is_fetching(&node, &pack.id) {
                on_progress(pack.size.min(fetched(replica) * CHUNK_SIZE));
            }
        };
        let fetch = connection.fetch_file(replica, pack, None, timeout, report);
        match fetch.await {
            Err(FetchError::Connection(ConnectionError::TimedOut { .. }))
                if fetched(replica) > before => {}
            result => return result,
        }
    }
}
