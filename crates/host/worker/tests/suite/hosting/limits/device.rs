//! Connects the model of upstream's client to a worker, and transfers the files of its writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use link::{ConnectionId, ToFront, ToWorker};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::files::{CHUNK_SIZE, FileRef};
use minca_record::json::Object;
use minca_record::signing::SigningKey;
use minca_sync::message::{Message, Part, PartSelection, RequestId, write_want, write_want_file};
use testkit::signer::{self, Draft, VersionSigner, version_id};
use testkit::sync_client::{
    ClientConfig, CopyKind, Counters, Millis, SyncClient, carried_versions, encode,
};
use tokio::time::Instant;

use crate::hosting::fixture::{Fixture, TIMEOUT};
use crate::support::file_source::{FileSource, file_contents, named_file, version_with_files};
use crate::support::{Front, decode_sync};

const COLLECTION: &str = "app.note";

/// The request id of an empty `want`. The model never uses this id.
const BARRIER: u32 = 0;

pub(super) struct Device {
    space: Constitution,
    client: SyncClient,
    started_at: Instant,
    signer: VersionSigner,
    connection: u64,
    writes: Vec<ContentId>,
    files: BTreeMap<ContentId, Vec<u8>>,
    /// The versions that it has sent on this connection.
    sent: BTreeSet<ContentId>,
    /// Whether the host has yet to answer the last empty `want`.
    is_barrier_open: bool,
}

impl Device {
    /// A partial copy, as upstream's apps are by default.
    pub(super) fn new(key: &SigningKey, space: &Constitution) -> Device {
        Device::with_copy(CopyKind::Partial, key, space)
    }

    pub(super) fn with_copy(kind: CopyKind, key: &SigningKey, space: &Constitution) -> Device {
        let host = signer::key(900).did();
        let mut client = SyncClient::new(key.did(), host, ClientConfig::default());
        client.set_copy(kind, &[COLLECTION]);
        Device {
            space: space.clone(),
            client,
            started_at: Instant::now(),
            signer: VersionSigner::new(key.clone(), space),
            connection: 0,
            writes: Vec::new(),
            files: BTreeMap::new(),
            sent: BTreeSet::new(),
            is_barrier_open: false,
        }
    }

    /// The writes that the device has not counted as kept.
    pub(super) fn pending(&self) -> &BTreeSet<ContentId> {
        self.client.pending()
    }

    pub(super) fn counters(&self) -> Counters {
        self.client.counters()
    }

    pub(super) fn has(&self, id: &ContentId) -> bool {
        self.client.has_id(id)
    }

    /// Connects, and sends the first hello.
    pub(super) async fn connect(&mut self, fixture: &mut Fixture, connection: u64) {
        let front = &mut fixture.host.front;
        let space = self.space.id();
        match self.space.read_key() {
            Some(key) => {
                front
                    .admit_with_key(connection, space, self.client.did(), *key)
                    .await
            }
            None => front.admit(connection, space, self.client.did()).await,
        }
        self.connection = connection;
        self.sent.clear();
        let connection = ConnectionId(connection);
        assert_eq!(
            front.next(connection.0).await,
            ToFront::Admitted { connection }
        );
        self.client.connect(self.now());
        self.flush(front).await;
    }

    /// Closes the socket without reading what the host has sent.
    pub(super) async fn leave(&mut self, fixture: &mut Fixture) {
        self.client.disconnect();
        fixture.host.front.disconnect(self.connection).await;
    }

    /// Signs a record of about `bytes` bytes, with a file if `file_bytes` is not 0.
    fn sign(&mut self, bytes: usize, file_bytes: usize) -> Object {
        let name = format!("r{}", self.writes.len());
        let text = "x".repeat(bytes);
        let file = (file_bytes > 0).then(|| file_contents(file_bytes, self.writes.len() as u8));
        let files: Vec<_> = file.iter().map(|file| named_file(file)).collect();
        let version = version_with_files(&mut self.signer, &Draft::first(&name, &text), &files);
        let id = version_id(&version);
        self.files.extend(file.map(|file| (id, file)));
        self.writes.push(id);
        version
    }

    pub(super) fn write_offline(&mut self, bytes: usize, file_bytes: usize) -> ContentId {
        let version = self.sign(bytes, file_bytes);
        self.client.write_offline(&version);
        version_id(&version)
    }

    pub(super) async fn push(
        &mut self,
        fixture: &mut Fixture,
        bytes: usize,
        file_bytes: usize,
    ) -> ContentId {
        let version = self.sign(bytes, file_bytes);
        self.client.write(&version);
        self.flush(&mut fixture.host.front).await;
        version_id(&version)
    }

    /// Pushes a write, and returns whether the host keeps it with its file or discards it.
    pub(super) async fn write(
        &mut self,
        fixture: &mut Fixture,
        bytes: usize,
        file_bytes: usize,
    ) -> bool {
        let discarded = fixture.host.limit_hits("ceiling");
        let id = self.push(fixture, bytes, file_bytes).await;
        let is_decided = async |device: &Device, fixture: &Fixture| {
            !device.pending().contains(&id) || fixture.host.limit_hits("ceiling") > discarded
        };
        self.run_until(fixture, is_decided).await;
        self.run_until(fixture, Device::has_uploaded).await;
        !self.pending().contains(&id)
    }

    /// The file of a write.
    pub(super) fn file(&self, id: &ContentId) -> FileRef {
        named_file(&self.files[id])
    }

    /// The writes that the device has counted as kept, and their files.
    pub(super) fn kept(&self) -> Vec<(ContentId, Option<FileRef>)> {
        let kept = self.writes.iter().filter(|id| !self.pending().contains(id));
        kept.map(|id| (*id, self.files.get(id).map(|file| named_file(file))))
            .collect()
    }

    /// Whether the host has fetched the files of all the versions that it stores.
    pub(super) async fn has_uploaded(&self, fixture: &Fixture) -> bool {
        let space = self.space.id();
        fixture
            .store
            .files_to_fetch(&space, None, 1)
            .await
            .unwrap()
            .files
            .is_empty()
    }

    /// Whether each pending write has reached the host. A write that the host stored after the
    /// device left stays pending for as long as the sums differ, and is not sent again.
    async fn has_delivered(&self, fixture: &Fixture) -> bool {
        let space = self.space.id();
        let unsent: Vec<_> = self.pending().difference(&self.sent).copied().collect();
        let stored = fixture.store.versions(&space, &unsent, usize::MAX).await;
        stored.unwrap().len() == unsent.len()
    }

    /// Answers the host until `is_done`.
    pub(super) async fn run_until(
        &mut self,
        fixture: &mut Fixture,
        is_done: impl AsyncFn(&Device, &Fixture) -> bool,
    ) {
        let run = async {
            while !is_done(self, fixture).await {
                self.step(&mut fixture.host.front, Duration::from_millis(5))
                    .await;
            }
        };
        tokio::time::timeout(TIMEOUT, run)
            .await
            .expect("the condition holds in time");
    }

    /// Answers the host until it has stored or discarded every write, and has fetched the files.
    pub(super) async fn finish_upload(&mut self, fixture: &mut Fixture) {
        self.run_until(fixture, Device::has_delivered).await;
        // The host answers a `want` only after it has handled the versions before it.
        self.is_barrier_open = true;
        let barrier = |out: &mut Vec<u8>| write_want(out, BARRIER.into(), []);
        fixture.host.front.send_sync(self.connection, barrier).await;
        self.run_until(fixture, async |device, _| !device.is_barrier_open)
            .await;
        self.run_until(fixture, Device::has_uploaded).await;
    }

    /// Answers the host until it is silent. Work that it is still doing may follow.
    pub(super) async fn settle(&mut self, fixture: &mut Fixture) {
        while self
            .step(&mut fixture.host.front, Duration::from_millis(200))
            .await
            .is_some()
        {}
    }

    /// Answers the host until the device has a version.
    pub(super) async fn wait_for(&mut self, fixture: &mut Fixture, id: ContentId) {
        self.run_until(fixture, async |device, _| device.has(&id))
            .await;
    }

    /// Requests a file's chunks from `first` on. Returns how many arrive, and whether the host says
    /// that it is limiting the rate. No chunk may arrive in part.
    pub(super) async fn fetch(
        &mut self,
        fixture: &mut Fixture,
        file: FileRef,
        first: u32,
    ) -> (u32, bool) {
        let last = u32::try_from((file.size - 1) / CHUNK_SIZE).unwrap();
        let front = &mut fixture.host.front;
        let chunks = PartSelection::Chunks(first..=last);
        let want = |out: &mut Vec<u8>| write_want_file(out, RequestId::from(3), &file.id, &chunks);
        front.send_sync(self.connection, want).await;
        let mut bytes = 0;
        loop {
            match front.next_sync(self.connection).await {
                Message::File(frame) => bytes += frame.bytes.len() as u64,
                Message::FileDone(done) => {
                    let end = match done.missing.first() {
                        Some(Part::Chunk(index)) => *index,
                        _ => last + 1,
                    };
                    let position = |chunk| file.size.min(u64::from(chunk) * CHUNK_SIZE);
                    assert_eq!(bytes, position(end) - position(first));
                    return (end - first, done.is_slowed);
                }
                other => self.receive(front, other).await,
            }
        }
    }

    /// Downloads a whole file, which the host must not slow.
    pub(super) async fn download(&mut self, fixture: &mut Fixture, file: FileRef) {
        let mut next = 0;
        while u64::from(next) * CHUNK_SIZE < file.size {
            let (chunks, is_slowed) = self.fetch(fixture, file, next).await;
            assert!(
                chunks > 0 && !is_slowed,
                "chunk {next}: {chunks}, {is_slowed}"
            );
            next += chunks;
        }
    }

    /// Handles one message. `None` if there is none within `wait`.
    async fn step(&mut self, front: &mut Front, wait: Duration) -> Option<()> {
        self.flush(front).await;
        let received = front.next_within(self.connection, wait).await?;
        assert!(
            !matches!(received, ToFront::Close { .. }),
            "the socket stays open"
        );
        if let Some(message) = decode_sync(received) {
            self.receive(front, message).await;
        }
        Some(())
    }

    async fn receive(&mut self, front: &mut Front, message: Message) {
        match message {
            Message::Versions(answer) if answer.id == Some(BARRIER.into()) => {
                self.is_barrier_open = false;
            }
            Message::WantFile(want) => {
                let files = self
                    .files
                    .values()
                    .filter(|file| named_file(file).id == want.file);
                let mut source = FileSource::new(&files.cloned().collect::<Vec<_>>());
                source.respond(front, self.connection, &want).await;
            }
            other => self.client.receive(other, self.now()),
        }
        self.flush(front).await;
    }

    /// Runs the model's timers, and sends its messages.
    async fn flush(&mut self, front: &mut Front) {
        self.client.tick(self.now());
        while let Some(message) = self.client.next_message() {
            self.sent.extend(carried_versions(&message));
            let connection = ConnectionId(self.connection);
            let bytes = encode(&self.client.did(), &message).into();
            front.send(ToWorker::Message { connection, bytes }).await;
        }
    }

    fn now(&self) -> Millis {
        self.started_at.elapsed().as_millis() as Millis
    }
}
