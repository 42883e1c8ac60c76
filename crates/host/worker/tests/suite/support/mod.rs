//! Shared fixtures: a worker on SQLite and a folder bucket, and a scripted front-end.

pub mod file_source;
pub mod socket;
pub mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use testkit::signer;

use ::store::{AcquireOutcome, Holder, Lease, NewSpace, Shard, Store};
use backup::HostBucket;
use bucket::{FolderStore, ObjectBackend};
use bytes::Bytes;
use instrumentation::Registry;
use link::{ConnectionId, FrontEnd, ReadPolicy, SocketId, ToFront, ToWorker};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{ChunkList, FileRef};
use minca_record::json::Object;
use minca_sync::close::Close;
use minca_sync::envelope::{Envelope, write_sync};
use minca_sync::frame::Frame;
use minca_sync::message::{Hello, Message, write_push_update, write_versions};
use tokio::time::{Instant, timeout, timeout_at};
use worker::{Stores, Worker, WorkerConfig, WorkerMetrics};

use store::{Faults, FaultyStore};
use testkit::poll::TIMEOUT;
use testkit::signer::key;
use testkit::{eventually, eventually_eq};

/// A running worker and its dependencies.
pub struct TestWorker {
    pub worker: Worker,
    pub control: ::store::Control,
    pub front: Front,
    pub store: Arc<FaultyStore>,
    pub folder: tempfile::TempDir,
    pub metrics: WorkerMetrics,
}

impl TestWorker {
    /// Starts on a new SQLite database.
    pub async fn start(config: WorkerConfig) -> TestWorker {
        let folder = tempfile::tempdir().unwrap();
        TestWorker::restart(folder, config, "db").await
    }

    /// Starts on a store that other workers may share.
    pub async fn start_on(config: WorkerConfig, store: Arc<Store>, holder: Holder) -> TestWorker {
        let folder = tempfile::tempdir().unwrap();
        let objects = objects(&folder).await;
        TestWorker::start_in(folder, config, store, holder, objects).await
    }

    /// Starts on the bucket and the named database in `folder`.
    pub async fn restart(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        database: &str,
    ) -> TestWorker {
        let objects = objects(&folder).await;
        TestWorker::start_with_bucket(folder, config, database, objects).await
    }

    /// Like [`TestWorker::restart`], with the given object store.
    pub async fn start_with_bucket(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        database: &str,
        objects: Arc<dyn ObjectBackend>,
    ) -> TestWorker {
        let store = Arc::new(open(&folder, database).await);
        TestWorker::start_in(folder, config, store, Holder([7; 16]), objects).await
    }

    pub async fn start_in(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        store: Arc<Store>,
        holder: Holder,
        objects: Arc<dyn ObjectBackend>,
    ) -> TestWorker {
        let stores = Stores::from(store);
        TestWorker::start_with(folder, config, stores, holder, objects).await
    }

    /// Starts with optional subscription hosting.
    pub async fn start_with(
        folder: tempfile::TempDir,
        config: WorkerConfig,
        stores: Stores,
        holder: Holder,
        objects: Arc<dyn ObjectBackend>,
    ) -> TestWorker {
        let store = Arc::new(Faults::wrap(stores.spaces));
        let stores = Stores {
            spaces: Arc::clone(&store.handle),
            ..stores
        };
        let bucket = HostBucket::new(objects, "").unwrap();
        let (front, end) = link::pair();
        let metrics = WorkerMetrics::register(&Registry::new()).unwrap();
        let worker = Worker::start(
            config,
            key(900).did(),
            holder,
            stores,
            bucket,
            end,
            metrics.clone(),
        )
        .await
        .unwrap();
        TestWorker {
            worker,
            control: ::store::Control::new(store.handle.clone()).with_timeout(TIMEOUT),
            front: Front::new(front),
            store,
            folder,
            metrics,
        }
    }

    pub async fn host_space(&self, space: &Constitution) {
        self.host_space_with_key(space, None).await;
    }

    pub async fn host_space_with_key(&self, space: &Constitution, read_key: Option<Did>) {
        let space = NewSpace {
            space: space.id(),
            constitution: space.canonical(),
            read_key,
        };
        self.control.host_space(&space).await.unwrap();
    }

    /// Waits until `count` spaces are open.
    pub async fn wait_for_open_spaces(&self, count: i64) {
        let open = &self.metrics.open_spaces;
        eventually_eq!(open.get(), count);
    }

    /// How often a sync limit was enforced.
    pub fn limit_hits(&self, limit: &str) -> u64 {
        self.metrics.limit_hits.with_label_values(&[limit]).get()
    }

    pub fn segments(&self) -> usize {
        files(self.folder.path().join("bucket"))
            .iter()
            .filter(|path| path.extension().is_some_and(|extension| extension == "seg"))
            .count()
    }

    /// Drops the link and stops the worker.
    pub async fn stop(self) -> (bool, Arc<FaultyStore>, tempfile::TempDir) {
        drop(self.front);
        let flushed = timeout(TIMEOUT, self.worker.stop()).await.expect("stops");
        (flushed, self.store, self.folder)
    }
}

/// Moves tokio's clock forward. The test must use the single-threaded runtime.
pub async fn skip_time(duration: Duration) {
    tokio::time::pause();
    tokio::time::advance(duration).await;
    tokio::time::resume();
}

/// Acquires the lease of a database that no worker has open.
pub async fn acquire_lease(store: &Store) -> Lease {
    let ttl = Duration::from_secs(3_600);
    let outcome = store.acquire_lease(Shard(0), Holder([9; 16]), ttl).await;
    let AcquireOutcome::Acquired(lease) = outcome.unwrap() else {
        panic!("the lease is already held");
    };
    lease
}

/// The bucket in a folder.
pub async fn objects(folder: &tempfile::TempDir) -> Arc<dyn ObjectBackend> {
    let bucket = folder.path().join("bucket");
    std::fs::create_dir_all(&bucket).unwrap();
    Arc::new(FolderStore::open(bucket, "test").await.unwrap())
}

/// A database in a folder.
pub async fn open(folder: &tempfile::TempDir, database: &str) -> Store {
    let database = folder.path().join(database);
    std::fs::create_dir_all(&database).unwrap();
    Store::open_sqlite(&database).await.unwrap()
}

pub fn files(folder: PathBuf) -> Vec<PathBuf> {
    let mut found = Vec::new();
    // A background task may have removed the folder.
    for entry in std::fs::read_dir(folder).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(path));
        } else {
            found.push(path);
        }
    }
    found
}

/// Decodes a frame sent to a peer, if it is a sync message.
pub fn decode_sync(message: ToFront) -> Option<Message> {
    match message {
        ToFront::Send { bytes, .. } | ToFront::SendPriority { bytes, .. } => {
            let envelope = Envelope::parse(Frame::Binary(&bytes)).unwrap().unwrap();
            Message::from_json(envelope.payload).ok()
        }
        other => panic!("expected a message, got {other:?}"),
    }
}

fn is_ticket_or_offer(message: &ToFront) -> bool {
    matches!(message, ToFront::Ticket { .. } | ToFront::Park { .. })
}

/// A scripted front-end.
pub struct Front {
    end: FrontEnd,
    /// Messages received while waiting on a different connection.
    buffered: BTreeMap<ConnectionId, Vec<ToFront>>,
    /// The last connection id that [`Front::join_with_redial`] used. These ids start above those
    /// that tests choose.
    last_dialed: u64,
    /// The connections whose messages are not credited.
    stalled: BTreeSet<ConnectionId>,
}

impl Front {
    /// Discards all messages until the worker assigns `connection` a share of sockets.
    pub async fn next_share(&mut self, connection: u64) -> u64 {
        let wanted = ConnectionId(connection);
        loop {
            let message = tokio::time::timeout(testkit::poll::TIMEOUT, self.end.recv()).await;
            match message.unwrap().expect("the link is up") {
                ToFront::Payer { connection, payer } if connection == wanted => return payer,
                _ => {}
            }
        }
    }

    pub fn new(end: FrontEnd) -> Front {
        Front {
            end,
            buffered: BTreeMap::new(),
            last_dialed: socket::IDS.end,
            stalled: BTreeSet::new(),
        }
    }

    /// Returns no further credit for a connection, as if its socket had stopped reading.
    pub fn stop_reading(&mut self, connection: ConnectionId) {
        self.stalled.insert(connection);
    }

    pub async fn admit(&mut self, connection: u64, space: ContentId, peer: Did) {
        self.admit_from(connection, connection, space, peer).await;
    }

    pub async fn admit_from(&mut self, address: u64, connection: u64, space: ContentId, peer: Did) {
        self.send(ToWorker::Admit {
            connection: ConnectionId(connection),
            space,
            peer,
            read_key: None,
            address,
            socket: SocketId(socket::unique_id()),
            ticket: None,
        })
        .await;
    }

    pub async fn admit_with_key(
        &mut self,
        connection: u64,
        space: ContentId,
        peer: Did,
        read_key: Did,
    ) {
        self.send(ToWorker::Admit {
            connection: ConnectionId(connection),
            space,
            peer,
            read_key: Some(read_key),
            address: connection,
            socket: SocketId(socket::unique_id()),
            ticket: None,
        })
        .await;
    }

    /// Looks up a space's read policy.
    pub async fn read_policy(&mut self, request: u64, space: ContentId) -> ReadPolicy {
        self.send(ToWorker::Lookup {
            request,
            space,
            read_keys: Vec::new(),
        })
        .await;
        match self.next(request).await {
            ToFront::ReadPolicy { policy, .. } => policy,
            other => panic!("expected a read policy, got {other:?}"),
        }
    }

    /// Requests admission and waits for it.
    pub async fn join(&mut self, connection: u64, space: ContentId, peer: Did) {
        self.admit(connection, space, peer).await;
        let reply = self.next(connection).await;
        let connection = ConnectionId(connection);
        assert_eq!(reply, ToFront::Admitted { connection });
    }

    /// Like [`Front::join`], and sends a sync message without effect, so that the peer can be asked
    /// for files.
    pub async fn join_as_source(&mut self, connection: u64, space: ContentId, peer: Did) {
        self.join(connection, space, peer).await;
        let stored = |out: &mut Vec<u8>| minca_sync::message::write_stored(out, []);
        self.send_sync(connection, stored).await;
    }

    /// Like [`Front::join`], but retries on a new connection whenever the worker asks for that. A
    /// worker does so if it takes long to restore the space's access history.
    pub async fn join_with_redial(&mut self, space: ContentId, peer: Did) {
        eventually!(self.dial(space, peer).await);
    }

    /// Requests admission on a new connection. Returns false if the peer must try again.
    async fn dial(&mut self, space: ContentId, peer: Did) -> bool {
        self.last_dialed += 1;
        let connection = self.last_dialed;
        self.admit(connection, space, peer).await;
        match self.next(connection).await {
            ToFront::Admitted { .. } => return true,
            ToFront::NotOwner { .. } => {}
            ToFront::Refused { code, .. } if code == Close::TryAgainLater.code() => {}
            other => panic!("expected an admission or a request to retry, got {other:?}"),
        }
        self.disconnect(connection).await;
        false
    }

    pub async fn disconnect(&mut self, connection: u64) {
        let connection = ConnectionId(connection);
        self.send(ToWorker::Closed { connection }).await;
    }

    pub async fn send(&mut self, message: ToWorker) {
        self.end.send(message).await.unwrap();
    }

    pub async fn send_sync(&mut self, connection: u64, write: impl FnOnce(&mut Vec<u8>)) {
        let bytes = Bytes::from(write_sync(&key(1).did(), write));
        let connection = ConnectionId(connection);
        self.send(ToWorker::Message { connection, bytes }).await;
    }

    pub async fn push(&mut self, connection: u64, version: &Object) {
        let version = version.ordered();
        self.send_sync(connection, |out| write_push_update(out, &version))
            .await;
    }

    pub async fn send_versions(&mut self, connection: u64, versions: &[Object]) {
        let versions: Vec<Vec<u8>> = versions.iter().map(Object::ordered).collect();
        self.send_sync(connection, |out| {
            write_versions(out, None, versions.iter().map(Vec::as_slice));
        })
        .await;
    }

    /// The next message for a connection. Skips flow-control messages, tickets and offers to park,
    /// and returns credit at once.
    pub async fn next(&mut self, connection: u64) -> ToFront {
        let next = self.next_within(connection, TIMEOUT).await;
        next.expect("a message before the timeout")
    }

    /// Like [`Front::next`], but returns `None` after `wait` without a message.
    pub async fn next_within(&mut self, connection: u64, wait: Duration) -> Option<ToFront> {
        self.receive_within(connection, wait, |message| !is_ticket_or_offer(message))
            .await
    }

    /// Like [`Front::next_within`], but `is_wanted` selects among the connection's messages.
    async fn receive_within(
        &mut self,
        connection: u64,
        wait: Duration,
        is_wanted: fn(&ToFront) -> bool,
    ) -> Option<ToFront> {
        let wanted = ConnectionId(connection);
        if let Some(buffered) = self.buffered.get_mut(&wanted)
            && let Some(index) = buffered.iter().position(is_wanted)
        {
            return Some(buffered.remove(index));
        }

        let mut deadline = Instant::now() + wait;
        loop {
            let message = timeout_at(deadline, self.end.recv()).await.ok()?;
            let message = message.expect("the link is up");
            // The worker repeats its offers, so they must not restart the wait.
            if !is_ticket_or_offer(&message) {
                deadline = Instant::now() + wait;
            }

            let recipient = match &message {
                ToFront::ReadPolicy { request, .. } => ConnectionId(*request),
                ToFront::Credit { .. }
                | ToFront::Throttled { .. }
                | ToFront::Payer { .. }
                | ToFront::FileStored { .. } => {
                    continue;
                }
                ToFront::Admitted { connection }
                | ToFront::NotOwner { connection }
                | ToFront::Limited { connection }
                | ToFront::Refused { connection, .. }
                | ToFront::Close { connection, .. }
                | ToFront::Detach { connection }
                | ToFront::Ticket { connection, .. }
                | ToFront::Park { connection, .. }
                | ToFront::Wake { connection } => *connection,
                ToFront::Send { connection, bytes }
                | ToFront::SendPriority { connection, bytes } => {
                    let connection = *connection;
                    let bytes = bytes.len() as u32;
                    if !self.stalled.contains(&connection) {
                        self.send(ToWorker::Credit { connection, bytes }).await;
                    }
                    connection
                }
            };

            if recipient == wanted && is_wanted(&message) {
                return Some(message);
            }
            // Only a `Socket` reads these, so they would pile up in the tests that measure memory.
            if !is_ticket_or_offer(&message) || socket::IDS.contains(&recipient.0) {
                self.buffered.entry(recipient).or_default().push(message);
            }
        }
    }

    /// The next sync message to a connection.
    pub async fn next_sync(&mut self, connection: u64) -> Message {
        loop {
            let next = self.next(connection).await;
            if let Some(message) = decode_sync(next) {
                return message;
            }
        }
    }

    /// The next message, if it arrives within `wait` and is a sync message.
    pub async fn next_sync_within(&mut self, connection: u64, wait: Duration) -> Option<Message> {
        decode_sync(self.next_within(connection, wait).await?)
    }

    pub async fn next_hello(&mut self, connection: u64) -> Hello {
        loop {
            if let Message::Hello(hello) = self.next_sync(connection).await {
                return hello;
            }
        }
    }

    pub async fn next_stored(&mut self, connection: u64) -> Vec<ContentId> {
        loop {
            if let Message::Stored(stored) = self.next_sync(connection).await {
                return stored.ids;
            }
        }
    }

    pub async fn next_pushed(&mut self, connection: u64) -> ContentId {
        loop {
            if let Message::PushUpdate(push) = self.next_sync(connection).await {
                return signer::version_id(&push.version);
            }
        }
    }

    /// Skips messages until the connection ends, and returns the close code of a socket without a
    /// ticket.
    pub async fn next_code(&mut self, connection: u64) -> u16 {
        loop {
            match self.next(connection).await {
                ToFront::Close { code, .. } | ToFront::Refused { code, .. } => return code,
                ToFront::Limited { .. } => return 1013,
                ToFront::Detach { .. } => return 1001,
                _ => {}
            }
        }
    }
}

/// A version that references a file.
pub fn version_with_file(signer: &mut signer::VersionSigner, list: &ChunkList) -> Object {
    let file = FileRef {
        id: list.id(),
        size: list.size(),
    };
    file_source::version_with_files(signer, &signer::Draft::first("file", "text"), &[file])
}
