//! File transfers over a [`Connection`]: downloading from the host and uploading to it.

use std::ops::Range;
use std::time::Duration;

use minca_record::files::FileRef;
use thiserror::Error;

use super::{Connection, ConnectionError};
use crate::replica::Replica;
use crate::sync::TransferError;

/// Interval at which the host is asked whether it has stored a file.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// An error fetching a file from the host.
#[derive(Debug, Error)]
pub enum FetchError {
    /// The connection failed or timed out.
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    /// The transfer failed. The connection remains usable.
    #[error("cannot fetch the file from the host: {0}")]
    Transfer(#[from] TransferError),
}

impl Connection {
    /// Fetches the missing chunks of a file from the host, limited to `chunks` if given.
    /// `on_progress` is called after every message.
    ///
    /// # Errors
    /// [`FetchError`]. After [`ConnectionError::TimedOut`], the fetch continues whenever the
    /// connection is driven.
    pub async fn fetch_file(
        &mut self,
        replica: &mut Replica,
        reference: FileRef,
        chunks: Option<Range<u32>>,
        timeout: Duration,
        mut on_progress: impl FnMut(&Replica),
    ) -> Result<(), FetchError> {
        self.failed_fetch = None;
        let node = self.node;
        let effects = replica.fetch_file(node, reference, chunks);
        self.apply_effects(effects);
        let is_finished = |replica: &Replica| {
            on_progress(replica);
            !replica.sync().is_fetching(&node, &reference.id)
        };
        self.drive(replica, timeout, is_finished).await?;
        match self.failed_fetch.take() {
            Some((file, error)) if file == reference.id => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Serves a file until the host has stored it, polling the host periodically. `on_progress` is
    /// called after every message.
    ///
    /// # Errors
    /// The errors of [`drive`](Connection::drive). Returns [`ConnectionError::TimedOut`] if the
    /// host requests no new chunk for `timeout`.
    pub async fn serve_until_stored(
        &mut self,
        replica: &mut Replica,
        reference: FileRef,
        timeout: Duration,
        mut on_progress: impl FnMut(&Replica),
    ) -> Result<(), ConnectionError> {
        let node = self.node;
        let mut idle = Duration::ZERO;
        loop {
            let effects = replica.probe_file(node, reference);
            self.apply_effects(effects);
            let served = replica.sync().chunks_served(&node, &reference.id);
            let host_has_file = |replica: &Replica| {
                on_progress(replica);
                replica.sync().peer_has_file(&node, &reference.id)
            };
            match self.drive(replica, POLL_INTERVAL, host_has_file).await {
                Err(ConnectionError::TimedOut { status, .. }) => {
                    idle += POLL_INTERVAL;
                    if replica.sync().chunks_served(&node, &reference.id) > served {
                        idle = Duration::ZERO;
                    }
                    if idle >= timeout {
                        return Err(ConnectionError::TimedOut {
                            elapsed: idle,
                            status,
                        });
                    }
                }
                result => return result,
            }
        }
    }
}
