//! Uploads or downloads one file, reconnecting as needed.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Error, Result, anyhow};

use super::progress::FileProgress;
use minca_client::Client;
use minca_client::advanced::connection::DisconnectReason;
use minca_client::advanced::connection::{Connection, ConnectionError, FetchError};
use minca_client::advanced::replica::Replica;
use minca_client::advanced::sync::{SyncStatus, TransferError};
use minca_client::advanced::{Disconnection, Session, SessionEvent};
use minca_client::files::SealedFile;

/// Effectively infinite. The sync state machine ends a stalled fetch itself.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// A file transfer.
pub(super) enum Transfer {
    /// Serves the file until the host has stored it.
    Upload,
    /// Fetches this range of chunks.
    Download(Range<u32>),
}

/// The hosts of a transfer, of which one must complete it.
pub(super) struct TransferTarget<'a> {
    pub(super) client: &'a Client,
    pub(super) nodes: &'a [String],
}

/// How a transfer ended.
pub(super) enum TransferOutcome {
    Complete,
    /// Every host failed. The field has each host's URL and last error.
    Failed(Vec<(String, Error)>),
}

impl Transfer {
    /// Runs the transfer. After a lost connection it reconnects, to the next host if there is one, until it has
    /// made no progress for `timeout`.
    pub(super) async fn run(
        &self,
        target: TransferTarget<'_>,
        replica: &mut Replica,
        file: &SealedFile,
        timeout: Duration,
        progress: &mut FileProgress<'_>,
    ) -> Result<TransferOutcome> {
        let mut remaining = target.nodes.to_vec();
        let mut session = Session::new(remaining.clone());
        let mut failures = Vec::new();
        while let Some(url) = session.url().map(str::to_owned) {
            let event = session.next(target.client, replica).await?;
            let failure = if let SessionEvent::Disconnected(lost) = event {
                give_up_or_wait(lost, timeout, progress)?
            } else {
                session.reset_backoff();
                let Some(connection) = session.connection() else {
                    continue;
                };
                progress.start_connection();
                let attempt =
                    self.run_once(target.client, connection, replica, file, timeout, progress);
                match Box::pin(attempt).await {
                    Err(FetchError::Connection(error))
                        if !matches!(error, ConnectionError::TimedOut { .. }) =>
                    {
                        give_up_or_wait(session.fail(replica, error)?, timeout, progress)?
                    }
                    result => {
                        session.close(replica).await;
                        match result {
                            Ok(()) => return Ok(TransferOutcome::Complete),
                            Err(error) => Some(explain_timeout(error)),
                        }
                    }
                }
            };
            if let Some(error) = failure {
                remaining.retain(|other| *other != url);
                session.set_hosts(replica, remaining.clone());
                failures.push((url, error));
            }
        }
        Ok(TransferOutcome::Failed(failures))
    }

    async fn run_once(
        &self,
        client: &Client,
        connection: &mut Connection,
        replica: &mut Replica,
        file: &SealedFile,
        timeout: Duration,
        progress: &mut FileProgress<'_>,
    ) -> Result<(), FetchError> {
        let node = connection.node();
        let reference = file.reference;
        match self {
            Transfer::Upload => {
                // An access change may have withdrawn the record, and the host then never fetches its file.
                let has_versions = |replica: &Replica| {
                    !matches!(
                        replica.sync().status(&node),
                        SyncStatus::NoHello | SyncStatus::InProgress
                    )
                };
                match connection.drive(replica, timeout, has_versions).await {
                    Ok(()) => {
                        for restored in client.manual().maintain(replica).unwrap_or_default() {
                            connection.push(replica, &restored).await?;
                        }
                    }
                    Err(ConnectionError::TimedOut { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
                if !replica.files().complete_files().contains(&reference) {
                    return Err(TransferError::Unreferenced.into());
                }
                let on_progress = |replica: &Replica| {
                    progress.update(replica.sync().chunks_served(&node, &reference.id));
                };
                let upload = connection.serve_until_stored(
                    replica,
                    std::slice::from_ref(&reference),
                    timeout,
                    on_progress,
                );
                Ok(upload.await?)
            }
            Transfer::Download(chunks) => {
                let chunks = Some(chunks.clone());
                let on_progress = |replica: &Replica| {
                    progress.update(replica.sync().chunks_fetched(&node, &reference.id));
                };
                let download =
                    connection.fetch_file(replica, reference, chunks, NO_TIMEOUT, on_progress);
                download.await
            }
        }
    }
}

/// Returns the error if its host should not be tried again. Otherwise announces the next attempt.
fn give_up_or_wait(
    lost: Disconnection,
    timeout: Duration,
    progress: &mut FileProgress<'_>,
) -> Result<Option<Error>> {
    let is_lasting = matches!(
        lost.error.disconnect_reason(),
        None | Some(DisconnectReason::UntrustedNode)
    );
    if is_lasting || progress.idle_time() + lost.retry_in > timeout {
        return Ok(Some(lost.error.into()));
    }
    let seconds = lost.retry_in.as_secs_f64();
    progress.println(&format!("{}; reconnecting in {seconds:.0} s", lost.error))?;
    Ok(None)
}

/// Replaces a timeout with a message that gives its likely cause.
fn explain_timeout(error: FetchError) -> Error {
    if matches!(error, FetchError::Transfer(TransferError::Unreferenced)) {
        return anyhow!(
            "the file's record was deleted or withdrawn: see `holdfast member lost list`"
        );
    }
    let FetchError::Connection(ConnectionError::TimedOut { elapsed, status }) = error else {
        return error.into();
    };
    let seconds = elapsed.as_secs();
    match status {
        SyncStatus::Unacknowledged(_) => {
            anyhow!("the host did not store the record within {seconds} s")
        }
        _ => anyhow!(
            "the host fetched no data for {seconds} s; the subscription may be over its quota, \
             or the host may be slowing its uploads; see `holdfast member host status`"
        ),
    }
}
