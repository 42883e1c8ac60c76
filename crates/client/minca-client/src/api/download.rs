//! Downloads attached files from their space's hosts (05 §16.6).

use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;

use super::open_spaces::Claim;
use super::shared::Shared;
use super::transfers::{PassAge, Transfers, close_after_error};
use super::{ClientError, Notice, Result, nodes_to_dial};
use crate::connection::reconnect::ReconnectBackoff;
use crate::connection::{Connection, ConnectionError, FetchError};
use crate::folder::FolderError;
use crate::folder::entry::SpaceEntry;
use crate::replica::Replica;
use crate::sync::TransferError;

/// Effectively infinite. The sync state machine ends a stalled fetch itself.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// The number of files that are requested at once when a whole space is downloaded.
pub(super) const BATCH_SIZE: usize = 8;

/// Downloads a file over a connection of its own.
#[derive(Clone, Copy, Debug)]
pub(super) struct Downloader<'a> {
    shared: &'a Shared,
}

impl<'a> Downloader<'a> {
    pub(super) fn new(shared: &'a Shared) -> Downloader<'a> {
        Downloader { shared }
    }

    /// Tries each of the space's hosts, and reconnects after a connection that has delivered data.
    pub(super) async fn download_file(self, space: ContentId, file: FileRef) -> Result<()> {
        let mut entry = self.shared.folder().space(space)?;
        let mut replica = self.shared.claim(&entry).await?;
        if !needs_download(&mut replica.lock(), file)? {
            return Ok(());
        }
        let hosts = nodes_to_dial(&entry, &replica.lock());
        if hosts.is_empty() {
            return Err(ClientError::NoHost);
        }
        let mut failures = Vec::new();
        for url in hosts {
            match Box::pin(self.download_from(&mut entry, &url, &mut replica, file)).await? {
                Attempt::Complete => {
                    replica.lock().sync_mirrors().map_err(FolderError::from)?;
                    return Ok(());
                }
                Attempt::Failed(error) => failures.push((url, error)),
            }
        }
        Err(ClientError::FileUnavailable(failures))
    }

    /// Asks each of `hosts` for the files that this device still lacks. A failure is a notice.
    pub(super) async fn download_absent(
        self,
        entry: &mut SpaceEntry,
        hosts: &[String],
        replica: &mut Claim,
    ) {
        let mut absent = replica.lock().files().absent_files();
        for url in hosts {
            while !absent.is_empty() {
                // The largest files are the likeliest not to fit.
                absent.sort_by_key(|file| file.size);
                let result = Box::pin(self.download_batches(entry, url, replica, &absent)).await;
                let count = absent.len();
                absent = replica.lock().files().absent_files();
                match result {
                    Ok(()) => break,
                    Err(ClientError::Sync { .. }) if absent.len() < count => {}
                    Err(error @ ClientError::Transfer(_)) => {
                        return self.shared.notify(Notice::Failed(error));
                    }
                    Err(error) => {
                        self.shared.notify(Notice::Failed(error));
                        break;
                    }
                }
            }
        }
    }

    /// Skips the files that the host does not provide.
    async fn download_batches(
        self,
        entry: &mut SpaceEntry,
        url: &str,
        replica: &mut Claim,
        files: &[FileRef],
    ) -> Result<()> {
        let mut connection = Transfers::new(self.shared)
            .pull(entry, url, replica, PassAge::Established)
            .await?;
        let node = connection.node();
        for batch in files.chunks(BATCH_SIZE) {
            for file in batch {
                connection.queue_fetch(&mut replica.lock(), *file, None);
            }
            let has_ended = |replica: &Replica| {
                !batch
                    .iter()
                    .any(|file| replica.sync().is_fetching(&node, &file.id))
            };
            if let Err(error) = connection.drive(replica, NO_TIMEOUT, has_ended).await {
                return Err(close_after_error(connection, replica, error).await);
            }
            let stored = finish_batch(&mut connection, &mut replica.lock(), batch);
            if let Err(error) = stored {
                connection.close(replica).await;
                return Err(error.into());
            }
            // This empties the cache, whose disk may be small. The sync's last exchange reports a failure.
            let _ = replica.lock().sync_mirrors();
        }
        connection.close(replica).await;
        Ok(())
    }

    /// Returns an error only for a local failure, with which another host would not help.
    async fn download_from(
        self,
        entry: &mut SpaceEntry,
        url: &str,
        replica: &mut Claim,
        file: FileRef,
    ) -> Result<Attempt> {
        loop {
            let mut connection = match Transfers::new(self.shared)
                .connect(entry, url, replica)
                .await
            {
                Ok(connection) => connection,
                Err(error) => return Ok(Attempt::Failed(error)),
            };
            let node = connection.node();
            let mut has_progressed = false;
            let on_progress = |replica: &Replica| {
                has_progressed |= replica.sync().chunks_fetched(&node, &file.id) > 0;
            };
            let fetch = connection.fetch_file(replica, file, None, NO_TIMEOUT, on_progress);
            let result = match Box::pin(fetch).await {
                Ok(()) => Ok(Attempt::Complete),
                Err(FetchError::Transfer(error)) if error.is_local() => Err(error.into()),
                Err(FetchError::Transfer(error)) => Ok(Attempt::Failed(error.into())),
                Err(FetchError::Connection(ConnectionError::Database(error))) => Err(error.into()),
                Err(FetchError::Connection(source)) => {
                    connection.abort(&mut replica.lock());
                    let delay = ReconnectBackoff::default().next_delay(source.disconnect_reason());
                    let may_resume =
                        has_progressed || matches!(source, ConnectionError::KeyReplaced);
                    if may_resume && delay <= self.shared.timeout() {
                        tokio::time::sleep(delay).await;
                        continue;
                    }
                    return Ok(Attempt::Failed(ClientError::Sync {
                        unacknowledged: 0,
                        source,
                    }));
                }
            };
            connection.close(replica).await;
            return result;
        }
    }
}

/// Takes the results of fetches that have ended. Fails if a file could not be stored, and deletes that file's
/// partial download, so that a full disk has room for the database again.
pub(super) fn finish_batch(
    connection: &mut Connection,
    replica: &mut Replica,
    batch: &[FileRef],
) -> Result<(), TransferError> {
    let mut result = Ok(());
    for file in batch {
        if let Some(Err(error @ TransferError::Storage(_))) = connection.take_fetch_result(&file.id)
        {
            let files = replica.sync_mut().files_mut();
            // The cached chunks of a damaged file may be their only intact copies.
            if !files.is_complete(&file.id) && !files.is_damaged(&file.id) {
                let _ = files.remove(&file.id);
            }
            result = Err(error);
        }
    }
    result
}

/// How the download from one host ended.
enum Attempt {
    Complete,
    Failed(ClientError),
}

/// Returns whether this device lacks an intact copy of a file that one of its records references.
pub(super) fn needs_download(replica: &mut Replica, file: FileRef) -> Result<bool, TransferError> {
    if !replica.store().references_file(&file.id) {
        return Err(TransferError::Unreferenced);
    }
    Ok(!replica.sync_mut().files_mut().ensure_local(&file.id)?)
}

/// Reports a file as lost if this device added it, because the user would wait in vain for its upload.
pub(super) fn explain_failure(replica: &Replica, file: FileRef, error: ClientError) -> ClientError {
    let is_at_no_host = match &error {
        ClientError::NoHost => true,
        ClientError::FileUnavailable(failures) if !failures.is_empty() => failures
            .iter()
            .all(|(_, failure)| matches!(failure, ClientError::Transfer(TransferError::Missing))),
        _ => false,
    };
    let store = replica.store();
    let origin = store.file_references().origin(&file.id);
    if is_at_no_host && origin.is_some_and(|version| store.is_own(&version)) {
        ClientError::FileLost
    } else {
        error
    }
}
