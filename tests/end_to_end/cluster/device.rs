//! A full client that redials like the reference client, and counts its disconnects.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client_cli::load::dialer::redial_delay;
use futures::future::join_all;
use minca_client::advanced::connection::{
    ConnectError, Connection, ConnectionError, ConnectionEvent, FetchError, Options,
};
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::files::{SealedFile, content_length};
use minca_client::{Account, Space, SystemRandomness};
use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::url::NodeUrl;
use minca_record::version::Version;
use minca_sync::envelope::{Envelope, Kind, write_sync};
use minca_sync::frame::Frame;
use minca_sync::message::Message;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{POLL_INTERVAL, TIMEOUT};
use crate::support::{body, new_device, now};

/// Divides the reference client's redial delays, so that more dials coincide with a takeover.
const REDIAL_SPEEDUP: u32 = 4;

/// The time for the last messages of an exchange, which have no reply, to reach the worker.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// A device reads its socket only while one of its methods runs. To keep devices responsive during
/// a fault, use [`idle_during`].
pub struct Device {
    pub replica: Replica,
    urls: Vec<NodeUrl>,
    connection: Option<Connection>,
    /// The note for the next connection's `who`, if it is not the device's own.
    note: Option<Value>,
    /// Disconnects and failed dials since the last welcome.
    failures: u32,
    redial_at: Instant,
    disconnects: Vec<ConnectionError>,
    /// The sync messages received on all connections.
    received: Arc<Mutex<Vec<Message>>>,
}

impl Device {
    /// A device without versions. It dials `urls` in rotation, starting at index `first`.
    pub fn new(account: &Account, space: &Space, urls: &[NodeUrl], first: usize) -> Device {
        let mut urls = urls.to_vec();
        urls.rotate_left(first);
        let replica = new_device(account, space);
        Device {
            replica,
            urls,
            connection: None,
            note: None,
            failures: 0,
            redial_at: Instant::now(),
            disconnects: Vec::new(),
            received: Arc::default(),
        }
    }

    /// Disconnects. The next connection identifies itself with a note that expires after
    /// `lifetime`.
    pub fn use_short_note(&mut self, lifetime: Duration) {
        self.disconnect();
        let device = self.replica.device();
        let expiry = Value::from(now().seconds() + lifetime.as_secs());
        let account = device.account();
        self.note = Some(account.note(device.did(), [7; 12], now(), [("exp", expiry)]));
    }

    /// Why each connection ended, except those that the device ended itself.
    pub fn disconnects(&self) -> &[ConnectionError] {
        &self.disconnects
    }

    /// The number of sync messages received so far that match `predicate`.
    pub fn count_received(&self, predicate: impl Fn(&Message) -> bool) -> usize {
        let received = self.received.lock();
        received.iter().filter(|message| predicate(message)).count()
    }

    pub fn has(&self, id: &ContentId) -> bool {
        self.replica.store().contains(id)
    }

    /// Ends the connection with a close frame.
    pub async fn close(&mut self) {
        let connection = self.connection.take().unwrap();
        Box::pin(connection.close(&mut self.replica)).await;
    }

    /// Drops the connection. The next operation dials again.
    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Disconnects and adopts the keys of `space`, as if they came through the account's registry.
    pub fn adopt_keys(&mut self, space: &Space) {
        self.disconnect();
        let device = self.replica.device().clone();
        let old = self.replica.store();
        let mut store = LocalStore::in_memory();
        for version in old.versions() {
            store.stage((*version).clone(), old.is_own(&version.id()));
        }
        self.replica = Replica::new(space.clone(), device, store, Box::new(SystemRandomness));
    }

    pub fn versions(&self) -> BTreeSet<ContentId> {
        self.replica
            .store()
            .versions()
            .map(|version| version.id())
            .collect()
    }

    fn back_off(&mut self) {
        self.redial_at = Instant::now() + redial_delay(self.failures) / REDIAL_SPEEDUP;
        self.failures += 1;
    }

    /// Records the disconnect, unless `error` is a timeout, which leaves the connection open.
    fn on_error(&mut self, error: ConnectionError) {
        if !matches!(error, ConnectionError::TimedOut { .. }) {
            self.connection = None;
            self.disconnects.push(error);
            self.back_off();
        }
    }

    /// Makes one attempt to connect, once the redial delay has passed.
    async fn dial(&mut self) -> Result<(), ConnectError> {
        tokio::time::sleep_until(self.redial_at).await;
        let received = Arc::clone(&self.received);
        let observer = move |_: Duration, event: &ConnectionEvent| {
            if let ConnectionEvent::Received(bytes) = event {
                received.lock().extend(parse_sync_message(bytes));
            }
        };
        let options = Options {
            note: self.note.clone(),
            observer: Some(Box::new(observer)),
            ..Options::default()
        };
        let opened = Box::pin(Connection::open(&self.urls[0], &mut self.replica, options)).await;
        self.urls.rotate_left(1);
        match opened {
            Ok(connection) => {
                self.connection = Some(connection);
                self.note = None;
                self.failures = 0;
                Ok(())
            }
            Err(error) => {
                self.back_off();
                Err(error)
            }
        }
    }

    /// Redials until the host either admits the device or rejects it as a reader.
    async fn connect(&mut self) -> Result<(), ConnectError> {
        let started = Instant::now();
        loop {
            match self.dial().await {
                Err(error) if !error.is_admission_denied() => {
                    assert!(started.elapsed() < TIMEOUT, "{error}")
                }
                verdict => return verdict,
            }
        }
    }

    /// Pushes `versions`, and syncs until the host has them all and the device has all of `wanted`.
    pub async fn sync(&mut self, mut versions: &[Version], wanted: &BTreeSet<ContentId>) {
        loop {
            if self.connection.is_none() {
                // Reconciliation uploads them.
                versions = &[];
                self.connect().await.expect("a member is admitted");
            }
            let connection = self.connection.as_mut().unwrap();
            let replica = &mut self.replica;
            let syncing = async {
                for version in versions {
                    connection.push(replica, version).await?;
                }
                connection.sync_until_level(replica, TIMEOUT).await?;
                let has_all =
                    |replica: &Replica| wanted.iter().all(|id| replica.store().contains(id));
                connection.drive(replica, TIMEOUT, has_all).await
            };
            match syncing.await {
                Ok(()) => return,
                Err(error @ ConnectionError::TimedOut { .. }) => panic!("sync is stuck: {error}"),
                Err(error) => self.on_error(error),
            }
        }
    }

    /// Pushes a version on the open connection, without waiting for its acknowledgement.
    pub async fn push(&mut self, version: &Version) {
        let connection = self.connection.as_mut().expect("an open connection");
        connection.push(&mut self.replica, version).await.unwrap();
    }

    /// Sends a sync message on the open connection, bypassing the replica.
    pub async fn send(&mut self, payload: impl FnOnce(&mut Vec<u8>)) {
        let bytes = write_sync(&self.replica.device().did(), payload);
        let connection = self.connection.as_mut().expect("an open connection");
        connection.send(&mut self.replica, bytes).await.unwrap();
    }

    /// Queues a hello on the open connection, like the reference client's heartbeat.
    pub fn send_hello(&mut self) {
        let connection = self.connection.as_mut().expect("an open connection");
        connection.send_hello(&mut self.replica);
    }

    /// Answers the host for one poll interval or, without a connection, dials once.
    async fn idle_briefly(&mut self) {
        let Some(connection) = &mut self.connection else {
            // The reference client redials after any failure, including a rejection.
            let _ = self.dial().await;
            return;
        };
        let driving = connection.drive(&mut self.replica, POLL_INTERVAL, |_| false);
        if let Err(error) = driving.await {
            self.on_error(error);
        }
    }

    /// Answers the host and redials, but starts no exchange, until `condition` is true.
    pub async fn idle_until(&mut self, description: &str, condition: impl Fn(&Device) -> bool) {
        let started = Instant::now();
        while !condition(self) {
            assert!(
                started.elapsed() < TIMEOUT,
                "timed out waiting until {description}; disconnects: {:?}",
                self.disconnects
            );
            Box::pin(self.idle_briefly()).await;
        }
    }

    /// Serves a file for about two seconds at most. Returns whether the host has it.
    pub async fn offer(&mut self, file: &SealedFile) -> bool {
        self.sync(&[], &BTreeSet::new()).await;
        let connection = self.connection.as_mut().unwrap();
        let served = connection
            .serve_until_stored(
                &mut self.replica,
                &[file.reference],
                Duration::from_secs(2),
                |_| {},
            )
            .await;
        served.map_err(|error| self.on_error(error)).is_ok()
    }

    /// Downloads and decrypts a file. `None` if the host did not deliver it.
    pub async fn download(&mut self, file: &SealedFile) -> Option<Vec<u8>> {
        self.sync(&[], &BTreeSet::new()).await;
        let mut connection = self.connection.take()?;
        let fetched = connection
            .fetch_file(&mut self.replica, file.reference, None, TIMEOUT, |_| {})
            .await;
        if let Err(error) = fetched {
            connection.abort(&mut self.replica);
            if let FetchError::Connection(error) = error {
                self.on_error(error);
            }
            return None;
        }
        self.connection = Some(connection);
        let range = 0..content_length(file.reference.size);
        let mut content = Vec::new();
        self.replica
            .files_mut()
            .read_file(file, &range, &mut content)
            .unwrap();
        Some(content)
    }

    /// Asks for updates on the current connection, and asserts that the host ends it.
    pub async fn assert_disconnected(&mut self) {
        let before = self.disconnects.len();
        self.send_hello();
        self.idle_until("a removed member is disconnected", |device| {
            device.disconnects.len() > before
        })
        .await;
    }

    /// Asserts that the host serves nothing. An owner that has not seen the device before welcomes
    /// it, and closes the connection after its `who`.
    pub async fn assert_rejected(&mut self) {
        let versions = self.versions();
        if self.connect().await.is_ok() {
            self.assert_disconnected().await;
        }
        assert_eq!(self.versions(), versions, "a removed member was served");
    }
}

/// Lets `devices` answer the host and redial until `event` completes.
pub async fn idle_during<T>(devices: &mut [Device], event: impl Future<Output = T>) -> T {
    assert!(!devices.is_empty());
    let idling = devices
        .iter_mut()
        .map(|device| device.idle_until("the event completes", |_| false));
    tokio::select! {
        output = Box::pin(event) => output,
        _ = join_all(idling) => unreachable!("the devices idle indefinitely"),
    }
}

/// Syncs `devices`, and waits until their sockets are quiet: no exchange is in progress.
pub async fn settle(devices: &mut [Device]) {
    let is_reply = |message: &Message| matches!(message, Message::Hello(hello) if hello.reply);
    for device in devices.iter_mut() {
        Box::pin(device.sync(&[], &BTreeSet::new())).await;
        let replies = device.count_received(is_reply);
        let disconnects = device.disconnects.len();
        device.send_hello();
        device
            .idle_until("the host answers a hello", |device| {
                device.count_received(is_reply) > replies || device.disconnects.len() > disconnects
            })
            .await;
    }
    idle_during(devices, tokio::time::sleep(SETTLE_TIME)).await;
}

/// Pushes a new note on the device's open connection, and returns its id.
pub async fn push_note(device: &mut Device) -> ContentId {
    let note = device
        .replica
        .create("app.note", body("text"), now())
        .unwrap();
    device.push(&note).await;
    note.id()
}

/// Lets all `devices` idle until each has the version `id`.
pub async fn until_received(devices: &mut [Device], id: ContentId) {
    let waiting = devices
        .iter_mut()
        .map(|device| device.idle_until("a write arrives", move |device| device.has(&id)));
    join_all(waiting).await;
}

/// Asserts that the host has never closed a socket of `devices`.
#[track_caller]
pub fn assert_never_disconnected(devices: &[Device]) {
    let disconnects: Vec<_> = devices.iter().flat_map(Device::disconnects).collect();
    assert!(disconnects.is_empty(), "{disconnects:?}");
}

fn parse_sync_message(bytes: &[u8]) -> Option<Message> {
    let envelope = Envelope::parse(Frame::Binary(bytes)).ok()??;
    match envelope.kind {
        Kind::Sync => Message::from_json(envelope.payload).ok(),
        _ => None,
    }
}
