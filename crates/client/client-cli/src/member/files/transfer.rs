//! Uploads or downloads one file, reconnecting to the host as needed.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, anyhow};

use super::progress::FileProgress;
use minca_client::Member;
use minca_client::client::reconnect::{
    DisconnectReason, ReconnectBackoff, requires_smaller_messages,
};
use minca_client::client::{Connection, ConnectionError, FetchError};
use minca_client::folder::entry::SpaceEntry;
use minca_client::replica::Replica;
use minca_client::storage::files::SealedFile;
use minca_client::sync::SyncStatus;

/// Effectively infinite. The sync state machine ends a stalled fetch itself.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// A file transfer with one host.
pub(super) enum Transfer {
    /// Serves the file until the host has stored it.
    Upload,
    /// Fetches this range of chunks.
    Download(Range<u32>),
}

/// The host and space of a transfer.
pub(super) struct TransferTarget<'a> {
    pub(super) member: &'a Member,
    pub(super) entry: &'a mut SpaceEntry,
    pub(super) node: &'a str,
}

impl Transfer {
    /// Runs the transfer, reconnecting until it makes no progress for `timeout`.
    pub(super) async fn run(
        &self,
        target: TransferTarget<'_>,
        replica: &mut Replica,
        file: &SealedFile,
        timeout: Duration,
        progress: &mut FileProgress<'_>,
    ) -> Result<()> {
        let mut backoff = ReconnectBackoff::default();
        loop {
            let connected = target.member.connect(target.entry, target.node, replica);
            let (reason, error) = match connected.await {
                Err(error) => match error.disconnect_reason() {
                    Some(reason) => (reason, anyhow::Error::from(error)),
                    None => return Err(error.into()),
                },
                Ok(mut connection) => {
                    backoff.reset();
                    progress.start_connection();
                    let attempt = self.run_once(&mut connection, replica, file, timeout, progress);
                    match attempt.await {
                        Err(FetchError::Connection(
                            error
                            @ (ConnectionError::Closed { .. } | ConnectionError::WebSocket(_)),
                        )) => (error.disconnect_reason(), error.into()),
                        result => {
                            connection.close(replica).await;
                            return result.map_err(explain_timeout);
                        }
                    }
                }
            };
            let delay = backoff.next_delay(reason);
            if reason == DisconnectReason::UntrustedNode || progress.idle_time() + delay > timeout {
                return Err(error);
            }
            if requires_smaller_messages(reason) {
                replica.sync_mut().reduce_message_size();
            }
            progress.println(&format!(
                "{error}; reconnecting in {:.0} s",
                delay.as_secs_f64()
            ))?;
            tokio::time::sleep(delay).await;
        }
    }

    async fn run_once(
        &self,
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

/// Replaces a timeout with a message that gives its likely cause.
fn explain_timeout(error: FetchError) -> anyhow::Error {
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
