//! File transfers over a [`Connection`]: downloading from the host and uploading to it.

use std::ops::Range;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use minca_record::files::{FileId, FileRef};
use thiserror::Error;
use tokio::time::Instant;

use super::{Connection, ConnectionError, ReplicaAccess};
use crate::replica::Replica;
use crate::replica::protocol::{MIN_PROGRESS_BYTES, TransferError};

/// Intervals at which the host is asked whether it has stored a file.
const POLL_INTERVALS: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(100))
    .with_max_delay(Duration::from_secs(2))
    .without_max_times();

/// The number of files asked about at once, which keeps polling below a host's rate limit.
const PROBE_WINDOW: usize = 32;

/// An error fetching a file from the host.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum FetchError {
    /// The connection failed or timed out.
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    /// The transfer failed. The connection remains usable.
    #[error("cannot fetch the file from the host: {0}")]
    Transfer(#[from] TransferError),
}

impl Connection {
    /// The number of [queued](Connection::queue_fetch) fetches that keeps a connection busy with
    /// small files. The connection itself limits the bytes in flight.
    pub const MAX_FETCHES: usize = 32;

    /// Fetches the missing chunks of a file from the host, limited to `chunks` if given.
    /// `on_progress` is called after every message. `timeout` limits the time without progress.
    /// It does not apply while the host answers that it limits the rate.
    ///
    /// # Errors
    /// [`FetchError`]. After [`ConnectionError::TimedOut`], the fetch continues whenever the
    /// connection is driven.
    pub async fn fetch_file(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        reference: FileRef,
        chunks: Option<Range<u32>>,
        timeout: Duration,
        on_progress: impl FnMut(&Replica),
    ) -> Result<(), FetchError> {
        self.queue_fetch(&mut replica.replica(), reference, chunks);
        self.wait_for_fetch(replica, &[reference.id], timeout, on_progress)
            .await?;
        let result = self.take_fetch_result(&reference.id).unwrap_or(Ok(()));
        Ok(result?)
    }

    /// Drives the connection until one of `files` is no longer being fetched. `timeout` and
    /// `on_progress` are those of [`fetch_file`](Connection::fetch_file).
    ///
    /// # Errors
    /// The errors of [`drive`](Connection::drive).
    pub async fn wait_for_fetch(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        files: &[FileId],
        timeout: Duration,
        mut on_progress: impl FnMut(&Replica),
    ) -> Result<(), ConnectionError> {
        let node = self.node;
        let mut is_finished = |replica: &Replica| {
            on_progress(replica);
            !files
                .iter()
                .all(|file| replica.sync().is_fetching(&node, file))
        };
        let is_slowed = |replica: &Replica| {
            files
                .iter()
                .any(|file| replica.sync().is_fetch_slowed(&node, file))
        };
        let fetched = |replica: &Replica| replica.sync().counts(&node).fetched_bytes;

        loop {
            let enough = fetched(&replica.replica()) + MIN_PROGRESS_BYTES as u64;
            let is_alive = |replica: &Replica| fetched(replica) >= enough || is_slowed(replica);
            match self
                .drive_until_stalled(replica, timeout, &mut is_finished)
                .await
            {
                Err(ConnectionError::TimedOut { .. }) if is_alive(&replica.replica()) => {}
                result => return result,
            }
        }
    }

    /// Starts to fetch the missing chunks of a file, limited to `chunks` if given. The fetch
    /// proceeds while the connection is driven. If the file is already being fetched, `chunks`
    /// replaces the earlier range, so an empty range stops the fetch.
    pub fn queue_fetch(
        &mut self,
        replica: &mut Replica,
        reference: FileRef,
        chunks: Option<Range<u32>>,
    ) {
        self.fetch_results.remove(&reference.id);
        let effects = replica.files_mut().fetch_file(self.node, reference, chunks);
        self.apply_effects(effects);
    }

    /// Takes the result of a fetch that has ended.
    pub fn take_fetch_result(&mut self, file: &FileId) -> Option<Result<(), TransferError>> {
        self.fetch_results.remove(file)
    }

    /// Serves files until the host has stored them, polling the host periodically, and records its
    /// confirmations. `on_progress` is called after every message.
    ///
    /// # Errors
    /// The errors of [`drive`](Connection::drive). Returns [`ConnectionError::TimedOut`] if no
    /// [transfer](Connection::transfer_at) advances for `timeout`.
    pub async fn serve_until_stored(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        files: &[FileRef],
        timeout: Duration,
        mut on_progress: impl FnMut(&Replica),
    ) -> Result<(), ConnectionError> {
        let node = self.node;
        let is_stored =
            |replica: &Replica, file: &FileRef| replica.sync().peer_has_file(&node, &file.id);
        // The host never fetches the file of a record that was deleted meanwhile.
        let is_settled = |replica: &Replica, file: &FileRef| {
            is_stored(replica, file) || !replica.store().references_file(&file.id)
        };

        let mut intervals = POLL_INTERVALS.build();
        // The largest files are the likeliest not to fit.
        let mut by_size = files.to_vec();
        by_size.sort_by_key(|file| file.size);

        for window in by_size.chunks(PROBE_WINDOW) {
            let started_at = Instant::now();
            loop {
                for file in window {
                    if !is_stored(&replica.replica(), file) {
                        let effects = replica.replica().sync_mut().probe_file(node, *file);
                        self.apply_effects(effects);
                    }
                }

                let interval = intervals.next().unwrap_or(timeout);
                let is_done = |replica: &Replica| {
                    on_progress(replica);
                    window.iter().all(|file| is_settled(replica, file))
                };
                let result = self.drive(replica, interval, is_done).await;

                // One file that the host refuses must not leave the others unconfirmed.
                let stored: Vec<_> = window
                    .iter()
                    .copied()
                    .filter(|file| is_stored(&replica.replica(), file))
                    .collect();
                replica.replica().files_mut().confirm_files(&stored, node)?;

                match result {
                    Err(ConnectionError::TimedOut { status, .. }) => {
                        let idle = self.transfer_at().max(started_at).elapsed();
                        if idle >= timeout {
                            return Err(ConnectionError::TimedOut {
                                elapsed: idle,
                                status,
                            });
                        }
                    }
                    result => break result?,
                }
            }
        }

        Ok(())
    }

    /// Returns those of `files` that the host reports as missing. A file that the host has already
    /// confirmed on this connection is not asked about again.
    ///
    /// # Errors
    /// [`ConnectionError`] if the connection fails, or the host gives no conclusive answer about a
    /// file. `timeout` limits the time without progress.
    pub async fn missing_files(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        files: &[FileRef],
        timeout: Duration,
    ) -> Result<Vec<FileRef>, ConnectionError> {
        let node = self.node;
        let mut unknown = files.to_vec();
        unknown.retain(|file| !replica.replica().sync().peer_has_file(&node, &file.id));
        let mut missing = Vec::new();
        for window in unknown.chunks(PROBE_WINDOW) {
            let mut asked = window.to_vec();
            while !asked.is_empty() {
                let started = Instant::now();
                for file in &asked {
                    self.queue_probe(&mut replica.replica(), *file);
                }
                let is_answered = |replica: &Replica| !replica.sync().is_probing(&node);
                self.drive_until_stalled(replica, timeout, is_answered)
                    .await?;

                let replica = replica.replica();
                let sync = replica.sync();
                missing.extend(asked.extract_if(.., |file| sync.peer_lacks_file(&node, &file.id)));
                asked.retain(|file| !sync.peer_has_file(&node, &file.id));
                // An answer that has waited behind a transfer is too late to be conclusive.
                if !asked.is_empty() && self.transfer_at() <= started {
                    return Err(ConnectionError::TimedOut {
                        elapsed: started.elapsed(),
                        status: sync.status(&node),
                    });
                }
            }
        }
        let mut stored = files.to_vec();
        let mut replica = replica.replica();
        let sync = replica.sync();
        stored.retain(|file| {
            sync.peer_has_file(&node, &file.id) && sync.files().is_complete(&file.id)
        });
        replica.files_mut().confirm_files(&stored, node)?;
        Ok(missing)
    }
}
