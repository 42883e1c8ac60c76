//! Runs the model of upstream's client in real time, and records when versions and their
//! acknowledgements arrive.

use std::collections::HashMap;
use std::sync::LazyLock;

use minca_record::content_id::ContentId;
use minca_record::derive::identity_key;
use minca_record::did::Did;
use minca_record::version::Version;
use minca_sync::envelope::{Envelope, Kind};
use minca_sync::frame::Frame;
use minca_sync::message::Message;
use testkit::cluster::HOST_SEED;
use testkit::sync_client::{
    ClientConfig, HEARTBEAT, HelloPolicy, Millis, SyncClient, carried_versions,
};
use tokio::time::{Duration, Instant};

/// The DID of a host whose key has the tests' seed.
pub(crate) static HOST: LazyLock<Did> = LazyLock::new(|| identity_key(&HOST_SEED).did());

/// A full copy.
pub(crate) struct TimedClient {
    model: SyncClient,
    started_at: Instant,
    received: HashMap<ContentId, Instant>,
    acknowledged: HashMap<ContentId, Instant>,
}

impl TimedClient {
    pub(crate) fn new(did: Did) -> TimedClient {
        // Real devices start at different times, so their heartbeats are not in step.
        let phase = rand::random_range(0..HEARTBEAT);
        let config = ClientConfig {
            hellos: HelloPolicy::Upstream { phase },
            ..ClientConfig::default()
        };
        TimedClient {
            model: SyncClient::new(did, *HOST, config),
            started_at: Instant::now(),
            received: HashMap::new(),
            acknowledged: HashMap::new(),
        }
    }

    /// When the host last showed that it has the same versions, on the current socket.
    pub(crate) fn level_at(&self) -> Option<Instant> {
        self.model.matched_at().map(|time| self.instant(time))
    }

    /// When this device first received a version.
    pub(crate) fn received_at(&self, id: ContentId) -> Option<Instant> {
        self.received.get(&id).copied()
    }

    /// When this device first received `stored` for a version.
    pub(crate) fn acknowledged_at(&self, id: ContentId) -> Option<Instant> {
        self.acknowledged.get(&id).copied()
    }

    pub(crate) fn take_output(&mut self) -> Vec<Vec<u8>> {
        self.model.take_encoded()
    }

    pub(crate) fn on_connected(&mut self) {
        self.model.connect(self.now());
    }

    pub(crate) fn on_disconnected(&mut self) {
        self.model.disconnect();
    }

    pub(crate) fn write(&mut self, version: &Version) {
        self.model.write(version.object());
    }

    /// Runs the timers of a connected device, and returns the time of the next call.
    pub(crate) fn tick(&mut self) -> Instant {
        self.model.tick(self.now());
        self.instant(self.model.next_tick().unwrap())
    }

    /// Handles a binary message from the host.
    pub(crate) fn on_message(&mut self, bytes: &[u8]) {
        let envelope = Envelope::parse(Frame::Binary(bytes)).unwrap().unwrap();
        if envelope.kind != Kind::Sync {
            return;
        }
        let message = Message::from_json(envelope.payload).unwrap();
        record(&mut self.received, &carried_versions(&message));
        if let Message::Stored(stored) = &message {
            record(&mut self.acknowledged, &stored.ids);
        }
        self.model.receive(message, self.now());
    }

    fn now(&self) -> Millis {
        self.started_at.elapsed().as_millis() as Millis
    }

    fn instant(&self, time: Millis) -> Instant {
        self.started_at + Duration::from_millis(time)
    }
}

fn record(times: &mut HashMap<ContentId, Instant>, ids: &[ContentId]) {
    for id in ids {
        times.entry(*id).or_insert_with(Instant::now);
    }
}
