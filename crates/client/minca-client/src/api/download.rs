//! Downloads an attached file from one of its space's hosts (05 §16.6).

use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;

use super::{Member, MemberError, Result, Session, SessionEvent, nodes_to_dial};
use crate::client::FetchError;
use crate::folder::FolderError;
use crate::replica::Replica;
use crate::sync::TransferError;

/// Effectively infinite. The sync state machine ends a stalled fetch itself.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

impl Member {
    /// Downloads and verifies an attached file, unless this device has it. [`Replica::read_file`] can then read
    /// the file. The [`files`](crate::files) module has an example.
    ///
    /// The call tries each of the space's hosts, and reconnects after a connection that has delivered data. It
    /// waits while a host limits the rate. After a failure, the next call resumes the download.
    ///
    /// # Errors
    /// [`MemberError::FileUnavailable`] if every host has failed, [`MemberError::NoHost`],
    /// [`MemberError::Transfer`] if no record references the file or it cannot be stored, or another local failure.
    pub async fn download_file(&mut self, space: ContentId, file: FileRef) -> Result<()> {
        let entry = self.folder.space(space)?;
        let mut replica = self.open(&entry)?;
        if !needs_download(&mut replica, file)? {
            return Ok(());
        }
        let hosts = nodes_to_dial(&entry, &replica);
        if hosts.is_empty() {
            return Err(MemberError::NoHost);
        }
        let mut failures = Vec::new();
        for url in hosts {
            match Box::pin(self.download_from(&url, &mut replica, file)).await? {
                Attempt::Complete => {
                    replica.sync_mirrors().map_err(FolderError::from)?;
                    return Ok(());
                }
                Attempt::Failed(error) => failures.push((url, error)),
            }
        }
        Err(MemberError::FileUnavailable(failures))
    }

    /// Returns an error only for a local failure, with which another host would not help.
    async fn download_from(
        &mut self,
        url: &str,
        replica: &mut Replica,
        file: FileRef,
    ) -> Result<Attempt> {
        let mut session = Session::new(vec![url.to_owned()]);
        loop {
            if let SessionEvent::Disconnected(lost) = session.next(self, replica).await? {
                return Ok(Attempt::Failed(lost.error));
            }
            let Some(connection) = session.connection() else {
                continue;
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
                Err(FetchError::Connection(error)) => {
                    session.reset_backoff();
                    let lost = session.fail(replica, error)?;
                    if has_progressed && lost.retry_in <= self.timeout {
                        continue;
                    }
                    Ok(Attempt::Failed(lost.error))
                }
            };
            session.close(replica).await;
            return result;
        }
    }
}

/// How the download from one host ended.
enum Attempt {
    Complete,
    Failed(MemberError),
}

/// Returns whether this device lacks an intact copy of a file that one of its records references.
pub(super) fn needs_download(replica: &mut Replica, file: FileRef) -> Result<bool, TransferError> {
    if !replica.store().references_file(&file.id) {
        return Err(TransferError::Unreferenced);
    }
    Ok(!replica.sync_mut().files_mut().ensure_local(&file.id)?)
}
