//! A device that runs either Holdfast's client or the model of upstream's app.

use std::net::SocketAddr;
use std::sync::MutexGuard;
use std::time::Duration;

use clock::UnixTime;
use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::{SystemRandomness, Write};
use minca_record::json::Object;
use minca_record::url::NodeUrl;
use minca_record::version::Version;
use testkit::app::{self, App, Session};
use testkit::sync_client::CopyKind;
use tokio::time::sleep;

use crate::client::TIMEOUT;
use crate::host::Host;
use crate::tenant::{COLLECTION, Tenant, random_text};
use crate::timed_client::HOST;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Client,
    App,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Client => "client",
            Kind::App => "app",
        }
    }
}

/// The side that starts the reconciliations. The order of the DIDs decides that, so half of all
/// real devices have each role.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Initiator {
    Device,
    Host,
}

impl Initiator {
    pub(super) fn alternating(count: usize) -> impl Iterator<Item = Initiator> {
        let both = [Initiator::Device, Initiator::Host];
        both.into_iter().cycle().take(count)
    }
}

pub(super) struct Device {
    kind: Kind,
    /// The app's model cannot sign, so it uses a replica too.
    replica: Replica,
    url: NodeUrl,
    address: SocketAddr,
    /// The writes that the app's model starts with.
    offline: Vec<Version>,
    connection: Option<Connection>,
    app: Option<App>,
}

impl Device {
    pub(super) fn new(kind: Kind, initiator: Initiator, tenant: &Tenant, host: &Host) -> Device {
        let account = tenant.device.account();
        let device = std::iter::repeat_with(|| account.new_device(&mut SystemRandomness).unwrap())
            .find(|device| (device.did() < *HOST) == (initiator == Initiator::Device))
            .unwrap();
        let store = LocalStore::in_memory();
        let randomness = Box::new(SystemRandomness);
        Device {
            kind,
            replica: Replica::new(tenant.space.clone(), device, store, randomness),
            url: host.url.clone(),
            address: host.address,
            offline: Vec::new(),
            connection: None,
            app: None,
        }
    }

    /// Writes a record before the first [`Device::sync`].
    pub(super) fn write_offline(&mut self, collection: &str) {
        let version = self.sign(collection);
        self.offline.push(version);
    }

    /// Writes a record, and waits until the host has stored it.
    pub(super) async fn write(&mut self) {
        let version = self.sign(COLLECTION);
        if let Some(connection) = &mut self.connection {
            connection.push(&mut self.replica, &version).await.unwrap();
            self.sync(0).await;
        } else {
            self.app().records.write(version.object());
            self.until_app(|app| app.records.pending().is_empty()).await;
        }
    }

    /// Connects if necessary, and waits until the device is level and has `count` versions.
    pub(super) async fn sync(&mut self, count: usize) {
        if self.kind == Kind::App {
            if self.app.is_none() {
                self.start_app();
            }
            let is_level = |app: &app::Device| {
                let records = &app.records;
                records.matched_at().is_some()
                    && records.pending().is_empty()
                    && records.version_count() >= count
            };
            return self.until_app(is_level).await;
        }

        let replica = &mut self.replica;
        if self.connection.is_none() {
            let opened = Connection::open(&self.url, replica, Options::default()).await;
            self.connection = Some(opened.unwrap());
        }
        let connection = self.connection.as_mut().unwrap();
        let has_all = |replica: &Replica| replica.store().len() >= count;
        connection.drive(replica, TIMEOUT, has_all).await.unwrap();
        connection.sync_until_level(replica, TIMEOUT).await.unwrap();
        // Sends what the last message caused, such as its acknowledgement.
        let _ = connection
            .drive(replica, Duration::from_millis(1), |_| false)
            .await;
    }

    /// Sends a hello, and leaves time for the answer.
    pub(super) async fn heartbeat(&mut self) {
        let pause = Duration::from_millis(600);
        if let Some(connection) = &mut self.connection {
            connection.send_hello(&mut self.replica);
            let _ = connection.drive(&mut self.replica, pause, |_| false).await;
        } else {
            // The model announces its kind of copy with a hello.
            self.app().records.set_copy(CopyKind::Full, &[]);
            sleep(pause).await;
        }
    }

    /// The state of a connected app.
    pub(super) fn app(&self) -> MutexGuard<'_, app::Device> {
        self.app.as_ref().unwrap().device()
    }

    pub(super) async fn until_app(&self, condition: impl Fn(&app::Device) -> bool) {
        while !condition(&self.app()) {
            sleep(Duration::from_millis(5)).await;
        }
    }

    fn start_app(&mut self) {
        let device = self.replica.device();
        let app = App::start(Session {
            address: self.address,
            host: *HOST,
            space: self.replica.space().id(),
            account: device.account().root_key().clone(),
            key: device.key().clone(),
            protocol: minca_record::protocol::Protocol::LATEST,
        });
        for version in self.offline.drain(..) {
            app.device().records.write_offline(version.object());
        }
        self.app = Some(app);
    }

    fn sign(&mut self, collection: &str) -> Version {
        let body = Object::from([("text", random_text())]).into();
        let write = Write::new(collection, None, Some(body));
        self.replica.write(write, UnixTime::now()).unwrap()
    }
}
