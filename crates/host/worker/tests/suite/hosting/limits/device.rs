//! A device that holds one collection, and counts a write as kept when the reference client does (05 §9).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use link::{ConnectionId, ToFront};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{CHUNK_SIZE, FileRef};
use minca_record::json::Object;
use minca_record::signing::SigningKey;
use minca_record::version::Version;
use minca_sync::item::Item;
use minca_sync::message::{
    Holds, Message, Part, PartSelection, ReconcileReply, RequestId, write_hello, write_reconcile,
    write_reconciled, write_versions, write_want, write_want_file,
};
use minca_sync::negentropy::{
    FrameLimit, Initiator, InitiatorStep, Responder, ResponderStep, SortedItems, initiate,
};
use minca_sync::shallow::Depth;
use testkit::signer::{Draft, VersionSigner, version_id};

use crate::hosting::fixture::{Fixture, TIMEOUT};
use crate::support::file_source::{FileSource, file_contents, named_file, version_with_files};
use crate::support::{Front, decode_sync};

const COLLECTION: &str = "app.note";

pub(super) struct Device {
    space: Constitution,
    did: Did,
    signer: VersionSigner,
    pub(super) connection: u64,
    versions: BTreeMap<ContentId, Object>,
    files: BTreeMap<ContentId, Vec<u8>>,
    /// The writes that the device has not counted as kept.
    pub(super) pending: BTreeSet<ContentId>,
    /// The versions that it has sent on this connection.
    sent: BTreeSet<ContentId>,
    /// Whether the host has yet to answer the last empty `want`.
    is_barrier_open: bool,
    /// The number of versions that the host has pushed.
    pub(super) pushes: usize,
}

impl Device {
    pub(super) fn new(key: &SigningKey, space: &Constitution) -> Device {
        Device {
            space: space.clone(),
            did: key.did(),
            signer: VersionSigner::new(key.clone(), space),
            connection: 0,
            versions: BTreeMap::new(),
            files: BTreeMap::new(),
            pending: BTreeSet::new(),
            sent: BTreeSet::new(),
            is_barrier_open: false,
            pushes: 0,
        }
    }

    /// Connects, and starts a reconciliation if it has any versions.
    pub(super) async fn connect(&mut self, fixture: &mut Fixture, connection: u64) {
        let front = &mut fixture.host.front;
        let space = self.space.id();
        match self.space.read_key() {
            Some(key) => {
                front
                    .admit_with_key(connection, space, self.did, *key)
                    .await
            }
            None => front.admit(connection, space, self.did).await,
        }
        self.connection = connection;
        self.sent.clear();
        let connection = ConnectionId(connection);
        assert_eq!(
            front.next(connection.0).await,
            ToFront::Admitted { connection }
        );
        if !self.versions.is_empty() {
            let items = self.items();
            let holds = Holds::Only([COLLECTION.into()].into());
            let sums = [(COLLECTION, items.total().fingerprint())];
            front
                .send_sync(connection.0, |out| write_hello(out, &holds, sums, false))
                .await;
            let message = initiate(&items).unwrap();
            let reconcile = |out: &mut Vec<u8>| {
                write_reconcile(out, RequestId::from(1), COLLECTION, Depth::Full, &message)
            };
            front.send_sync(connection.0, reconcile).await;
        }
    }

    /// Writes a record of about `bytes` bytes, with a file if `file_bytes` is not 0.
    pub(super) fn write_offline(&mut self, bytes: usize, file_bytes: usize) -> ContentId {
        let name = format!("r{}", self.versions.len());
        let text = "x".repeat(bytes);
        let file = (file_bytes > 0).then(|| file_contents(file_bytes, self.versions.len() as u8));
        let files: Vec<_> = file.iter().map(|file| named_file(file)).collect();
        let version = version_with_files(&mut self.signer, &Draft::first(&name, &text), &files);
        let id = version_id(&version);
        self.files.extend(file.map(|file| (id, file)));
        self.versions.insert(id, version);
        self.pending.insert(id);
        id
    }

    pub(super) async fn push(
        &mut self,
        fixture: &mut Fixture,
        bytes: usize,
        file_bytes: usize,
    ) -> ContentId {
        let id = self.write_offline(bytes, file_bytes);
        self.sent.insert(id);
        fixture
            .host
            .front
            .push(self.connection, &self.versions[&id])
            .await;
        id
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
            !device.pending.contains(&id) || fixture.host.limit_hits("ceiling") > discarded
        };
        self.run_until(fixture, is_decided).await;
        self.run_until(fixture, Device::has_uploaded).await;
        !self.pending.contains(&id)
    }

    /// The file of a write.
    pub(super) fn file(&self, id: &ContentId) -> FileRef {
        named_file(&self.files[id])
    }

    /// The writes that the device has counted as kept, and their files.
    pub(super) fn kept(&self) -> Vec<(ContentId, Option<FileRef>)> {
        let kept = self.versions.keys().filter(|id| !self.pending.contains(id));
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
        self.run_until(fixture, async |device, _| {
            device.pending.is_subset(&device.sent)
        })
        .await;
        // The host answers a `want` only after it has handled the versions before it.
        self.is_barrier_open = true;
        self.want(fixture, &[]).await;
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

    /// Requests versions, without waiting for them.
    pub(super) async fn want(&self, fixture: &mut Fixture, ids: &[ContentId]) {
        let want = |out: &mut Vec<u8>| write_want(out, RequestId::from(2), ids);
        fixture.host.front.send_sync(self.connection, want).await;
    }

    /// Waits for a message of versions, and returns their ids.
    pub(super) async fn next_versions(&mut self, fixture: &mut Fixture) -> Vec<ContentId> {
        loop {
            if let Message::Versions(message) = fixture.host.front.next_sync(self.connection).await
            {
                return message
                    .versions
                    .iter()
                    .map(|version| version_id(version.as_object().unwrap()))
                    .collect();
            }
        }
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
                _ => {}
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
        let connection = self.connection;
        let received = front.next_within(connection, wait).await?;
        assert!(
            !matches!(received, ToFront::Close { .. }),
            "the socket stays open"
        );
        match decode_sync(received) {
            Some(Message::Stored(stored)) => self.pending.retain(|id| !stored.ids.contains(id)),
            Some(Message::Versions(_)) => self.is_barrier_open = false,
            Some(Message::PushUpdate(_)) => self.pushes += 1,
            Some(Message::Hello(hello)) => {
                let ours = Some(self.items().total().fingerprint());
                if hello.sums.get(COLLECTION) == Some(&ours) {
                    self.pending.clear();
                }
            }
            Some(Message::Reconciled(reply)) => {
                if let ReconcileReply::Message(message) = reply.reply {
                    let mut round = Initiator::new(message, FrameLimit::SYNC).unwrap();
                    let InitiatorStep::Done { diff, .. } = round.step(&self.items()) else {
                        panic!("all items are loaded");
                    };
                    let ids: Vec<_> = diff.have.into_iter().map(ContentId::from_digest).collect();
                    self.send_versions(front, None, &ids).await;
                    // The reference client does not wait for `stored`.
                    self.pending.clear();
                }
            }
            Some(Message::Reconcile(round)) => {
                let is_held = round.collection.as_deref() == Some(COLLECTION);
                let items = if is_held {
                    self.items()
                } else {
                    SortedItems::new()
                };
                let mut responder =
                    Responder::new(round.message.unwrap(), FrameLimit::SYNC).unwrap();
                let ResponderStep::Done(message) = responder.step(&items) else {
                    panic!("all items are loaded");
                };
                front
                    .send_sync(connection, |out| write_reconciled(out, round.id, &message))
                    .await;
            }
            Some(Message::Want(want)) => self.send_versions(front, Some(want.id), &want.ids).await,
            Some(Message::WantFile(want)) => {
                let files = self
                    .files
                    .values()
                    .filter(|file| named_file(file).id == want.file);
                let mut source = FileSource::new(&files.cloned().collect::<Vec<_>>());
                source.respond(front, connection, &want).await;
            }
            _ => {}
        }
        Some(())
    }

    async fn send_versions(
        &mut self,
        front: &mut Front,
        request: Option<RequestId>,
        ids: &[ContentId],
    ) {
        self.sent.extend(ids);
        let versions: Vec<_> = ids.iter().map(|id| self.versions[id].canonical()).collect();
        let write =
            |out: &mut Vec<u8>| write_versions(out, request, versions.iter().map(Vec::as_slice));
        front.send_sync(self.connection, write).await;
    }

    fn items(&self) -> SortedItems {
        let item = |version: &Object| {
            let (timestamp, id) = Version::from_json(version.clone().into()).unwrap().item();
            Item { timestamp, id }
        };
        self.versions.values().map(item).collect()
    }
}
