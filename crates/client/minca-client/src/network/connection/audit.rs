//! Requests versions and chunks from a host without storing them (05 §6.4, §16.6).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, FileRef};
use minca_record::version::Version;
use minca_sync::files::{FetchProgress, FileFetch};
use minca_sync::message::{
    Message, Part, PartSelection, RequestId, WantFile, write_want, write_want_file,
};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::time::Instant;

use super::push_only::parse_sync_message;
use super::{Connection, ConnectionError, ConnectionEvent, ReplicaAccess};
use crate::replica::Replica;
use crate::replica::protocol::{CONCLUSIVE_ANSWER_MS, MIN_PROGRESS_BYTES};

/// Why a request proves nothing.
#[derive(Debug, Error)]
pub(crate) enum Inconclusive {
    #[error("the host is slow, or limits downloads")]
    Slowed,
    #[error("the host did not answer a request")]
    Unanswered,
    #[error(transparent)]
    Connection(#[from] ConnectionError),
}

/// Sends requests on a connection, which keeps syncing meanwhile.
pub(crate) struct Audit<'a> {
    connection: &'a mut Connection,
    timeout: Duration,
    /// Counts down, because the sync's own request ids count up.
    last_id: u32,
    received: Arc<Mutex<Option<Message>>>,
}

impl Connection {
    /// Pushes a version even if the fingerprints match, and waits until the connection is level
    /// again.
    pub(crate) async fn resend(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        version: &Version,
        timeout: Duration,
    ) -> Result<(), ConnectionError> {
        let effects = replica.replica().push(version);
        self.apply_effects(effects);
        self.sync_until_level(replica, timeout).await
    }

    /// Replaces the observer with one that reports each version that the host turns out to lack.
    pub(crate) fn observe_uploads(
        &mut self,
        mut on_upload: impl FnMut(ContentId) + Send + 'static,
    ) {
        self.observer = Some(Box::new(move |_, event| {
            if let ConnectionEvent::Sent(bytes) = event
                && let Some(Message::Versions(batch)) = parse_sync_message(bytes)
            {
                for version in batch.versions.into_iter().flat_map(Version::from_json) {
                    on_upload(version.id());
                }
            }
        }));
    }
}

impl<'a> Audit<'a> {
    /// Replaces the connection's observer. `timeout` limits the time without progress.
    pub(crate) fn new(connection: &'a mut Connection, timeout: Duration) -> Audit<'a> {
        let received = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&received);
        connection.observer = Some(Box::new(move |_, event| {
            if let ConnectionEvent::Received(bytes) = event {
                *slot.lock() = parse_sync_message(bytes);
            }
        }));
        Audit {
            connection,
            timeout,
            last_id: u32::MAX,
            received,
        }
    }

    /// Returns the well-formed versions in one response, which may be partial. They are not
    /// verified.
    pub(crate) async fn versions(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        ids: &[ContentId],
    ) -> Result<Vec<Version>, Inconclusive> {
        let id = self.request(|out, id| write_want(out, id, ids));
        let response = self.receive(replica, |message| match message {
            Message::Versions(response) if response.id == Some(id) => Some(response.versions),
            _ => None,
        });
        Ok(response
            .await?
            .into_iter()
            .flat_map(Version::from_json)
            .collect())
    }

    /// Returns the verified parts in one response, which may be partial. An empty result means that
    /// the host has none of the parts intact.
    pub(crate) async fn parts(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        file: FileRef,
        list: Option<&ChunkList>,
        selection: PartSelection,
    ) -> Result<Vec<(Part, Vec<u8>)>, Inconclusive> {
        let id = self.request(|out, id| write_want_file(out, id, &file.id, &selection));
        let mut fetch = FileFetch::new(
            WantFile {
                id,
                file: file.id,
                selection,
            },
            file.size,
        );

        let sent_at = Instant::now();
        let mut parts = Vec::new();
        let done = loop {
            // Each new piece ends one wait, which restarts the timeout.
            let response = self.receive(replica, |message| match message {
                Message::File(bytes) => {
                    let is_progress = bytes.bytes.len() >= MIN_PROGRESS_BYTES;
                    match fetch.receive(bytes, list) {
                        FetchProgress::Dropped => return None,
                        FetchProgress::Complete { part, pieces, .. } => {
                            parts.push((part, pieces.concat()));
                        }
                        FetchProgress::Partial | FetchProgress::Corrupt(_) => {}
                    }
                    is_progress.then_some(None)
                }
                Message::FileDone(done) if done.id == id => Some(Some(done)),
                _ => None,
            });
            if let Some(done) = response.await? {
                break done;
            }
        };

        if parts.is_empty() && (done.is_slowed || is_late(sent_at)) {
            return Err(Inconclusive::Slowed);
        }
        Ok(parts)
    }

    /// Asks for the chunk lists of all `files` at once, and returns those that the host does not
    /// deliver. Unlike a probe, such a request makes the host read its storage.
    pub(crate) async fn missing_lists(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        files: &[FileRef],
    ) -> Result<Vec<FileRef>, Inconclusive> {
        let mut awaited = HashMap::new();
        for file in files {
            self.request(|out, id| write_want_file(out, id, &file.id, &PartSelection::List));
            awaited.insert(file.id, *file);
        }

        let sent_at = Instant::now();
        let mut missing = Vec::new();
        while !awaited.is_empty() {
            let response = self.receive(replica, |message| match message {
                Message::FileDone(done) => Some((awaited.remove(&done.file)?, done)),
                _ => None,
            });
            let (file, done) = response.await?;
            if done.missing.is_empty() {
                continue;
            }
            if done.is_slowed || is_late(sent_at) {
                return Err(Inconclusive::Slowed);
            }
            missing.push(file);
        }

        Ok(missing)
    }

    fn request(&mut self, write: impl FnOnce(&mut Vec<u8>, RequestId)) -> RequestId {
        self.last_id -= 1;
        let id = self.last_id.into();
        let mut payload = Vec::new();
        write(&mut payload, id);
        self.connection.enqueue_sync(&payload);
        id
    }

    /// Passes each message to `handle` until it returns a result.
    async fn receive<T>(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        mut handle: impl FnMut(Message) -> Option<T>,
    ) -> Result<T, Inconclusive> {
        let mut result = None;
        let mut handle_message = |_: &Replica| {
            result = self.received.lock().take().and_then(&mut handle);
            result.is_some()
        };
        let connection = &mut *self.connection;
        let driven = connection.drive_until_stalled(replica, self.timeout, &mut handle_message);
        match driven.await {
            Ok(()) => {
                // The state machine ignores these responses, so it does not count them.
                connection.flow.note_progress(Instant::now());
                result.ok_or(Inconclusive::Unanswered)
            }
            Err(ConnectionError::TimedOut { .. }) => Err(Inconclusive::Unanswered),
            Err(error) => Err(error.into()),
        }
    }
}

/// A host also answers "missing" to a request that it could not handle in time.
fn is_late(sent_at: Instant) -> bool {
    sent_at.elapsed() >= Duration::from_millis(CONCLUSIVE_ANSWER_MS)
}
