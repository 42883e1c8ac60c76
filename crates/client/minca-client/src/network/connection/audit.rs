//! Requests versions and chunks from a host without storing them (05 §6.4, §16.6).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, FileId, FileRef, chunk_count};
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

/// The number of files of which a part is requested at once.
const FILES_IN_FLIGHT: usize = 16;

/// Returns the index of a file's last chunk, which is its smallest.
pub(crate) fn last_chunk(file: FileRef) -> u32 {
    let last = chunk_count(file.size).unwrap_or(0).saturating_sub(1);
    u32::try_from(last).unwrap_or(u32::MAX)
}

/// A request for one part of a file.
struct Spot {
    file: FileRef,
    list: Option<ChunkList>,
    fetch: FileFetch,
    received: Option<(Part, Vec<u8>)>,
}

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

    /// Downloads one chunk of each of `files`, and returns the files for which that fails. Call this
    /// before giving up another copy, because a host confirms a file from its database alone. This
    /// replaces the connection's observer.
    ///
    /// # Errors
    /// [`ConnectionError`] if the connection fails. `timeout` limits the time without progress.
    pub async fn unserved_files(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        files: &[FileRef],
        timeout: Duration,
    ) -> Result<Vec<FileRef>, ConnectionError> {
        let unserved = Audit::new(self, timeout).unserved(replica, files).await;
        self.observer = None;
        unserved.map_err(|reason| match reason {
            Inconclusive::Connection(error) => error,
            Inconclusive::Slowed | Inconclusive::Unanswered => ConnectionError::TimedOut {
                elapsed: timeout,
                status: replica.replica().sync().status(&self.node),
            },
        })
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
        let (id, mut fetch) = self.request_parts(file, selection);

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

    /// Returns those of `files` of which the host has not served a verified last chunk. That may
    /// also be due to a limit. Unlike a probe or a chunk list, a chunk comes from the host's bucket.
    pub(crate) async fn unserved(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        files: &[FileRef],
    ) -> Result<Vec<FileRef>, Inconclusive> {
        let mut queue = files.iter().copied();
        let mut awaited: HashMap<FileId, Spot> = HashMap::new();
        let mut served = HashSet::new();
        loop {
            while awaited.len() < FILES_IN_FLIGHT
                && let Some(file) = queue.next()
            {
                awaited.insert(file.id, self.request_spot(file, None));
            }
            if awaited.is_empty() {
                break;
            }

            // Each new piece ends one wait, which restarts the timeout.
            let response = self.receive(replica, |message| match message {
                Message::File(bytes) => {
                    let is_progress = bytes.bytes.len() >= MIN_PROGRESS_BYTES;
                    let spot = awaited.get_mut(&bytes.file)?;
                    match spot.fetch.receive(bytes, spot.list.as_ref()) {
                        FetchProgress::Dropped => return None,
                        FetchProgress::Complete { part, pieces, .. } => {
                            spot.received = Some((part, pieces.concat()));
                        }
                        FetchProgress::Partial | FetchProgress::Corrupt(_) => {}
                    }
                    is_progress.then_some(None)
                }
                Message::FileDone(done) => {
                    awaited.get(&done.file)?.fetch.finish(&done)?;
                    Some(awaited.remove(&done.file))
                }
                _ => None,
            });
            let Some(Spot { file, received, .. }) = response.await? else {
                continue;
            };

            match received {
                Some((Part::Chunk(_), _)) => _ = served.insert(file.id),
                Some((_, bytes)) => {
                    if let Ok(list) = ChunkList::parse(&file.id, file.size, &bytes) {
                        awaited.insert(file.id, self.request_spot(file, Some(list)));
                    }
                }
                None => {}
            }
        }

        let unserved = files.iter().filter(|file| !served.contains(&file.id));
        Ok(unserved.copied().collect())
    }

    /// Requests a file's last chunk, or first the list that verifies it.
    fn request_spot(&mut self, file: FileRef, list: Option<ChunkList>) -> Spot {
        let last = last_chunk(file);
        let selection = if last == 0 || list.is_some() {
            PartSelection::Chunks(last..=last)
        } else {
            PartSelection::List
        };
        Spot {
            file,
            list,
            fetch: self.request_parts(file, selection).1,
            received: None,
        }
    }

    fn request_parts(&mut self, file: FileRef, selection: PartSelection) -> (RequestId, FileFetch) {
        let id = self.request(|out, id| write_want_file(out, id, &file.id, &selection));
        let want = WantFile {
            id,
            file: file.id,
            selection,
        };
        (id, FileFetch::new(want, file.size))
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
