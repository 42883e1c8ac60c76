//! A host, and the costs that one kind of device has caused it.

use std::cell::RefCell;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::pin::pin;
use std::time::Duration;

use minca_record::base64url;
use minca_record::constitution::Visibility;
use testkit::cluster::HOST_SEED;
use tokio::time::{sleep, timeout};

use super::device::{Device, Initiator, Kind};
use crate::client::TIMEOUT;
use crate::host::{Backend, Host, Storage};
use crate::tenant::Tenant;
use crate::usage::CpuClock;

/// Long enough for the hellos that follow a transfer.
const AFTERMATH: Duration = Duration::from_millis(250);

/// One measurement, of which less is better.
pub(crate) struct Cost {
    pub(crate) name: String,
    pub(crate) value: f64,
}

pub(super) struct Site {
    pub(super) host: Host,
    pub(super) kind: Kind,
    spaces: usize,
    costs: RefCell<Vec<Cost>>,
    _storage: Storage,
}

impl Site {
    pub(super) fn start(binary: &str, kind: Kind) -> Site {
        let storage = Storage::with_binary(binary.to_owned(), Backend::Sqlite);
        // A random DID could sort so early or so late that few devices get the role they ask for.
        let mut options = File::options();
        options.write(true).create_new(true).mode(0o600);
        let mut key = options.open(storage.folder().join("host.key")).unwrap();
        writeln!(key, "{}", base64url::encode(&HOST_SEED)).unwrap();
        Site {
            host: storage.serve(&[]),
            kind,
            spaces: 0,
            costs: RefCell::default(),
            _storage: storage,
        }
    }

    pub(super) async fn add_space(&mut self) -> Tenant {
        let visibility = match self.kind {
            Kind::Client => Visibility::Private,
            // The model proves no read key.
            Kind::App => Visibility::Public,
        };
        self.spaces += 1;
        let tenant = Tenant::with_visibility(self.spaces, visibility);
        self.host.add(&tenant.space).await;
        tenant
    }

    /// A new device of the tenant, which has not connected yet.
    pub(super) fn device(&self, tenant: &Tenant, initiator: Initiator) -> Device {
        Device::new(self.kind, initiator, tenant, &self.host)
    }

    /// A new device that is level with an empty space.
    pub(super) async fn connect(&self, tenant: &Tenant, initiator: Initiator) -> Device {
        let mut device = self.device(tenant, initiator);
        device.sync(0).await;
        device
    }

    /// Adds the host's CPU time during `work` to the cost `name`.
    pub(super) async fn measure<T>(&self, name: &str, work: impl Future<Output = T>) -> T {
        // The backup of earlier writes must not fall into the measurement.
        self.host.flush().await;
        let metrics = self.host.metrics().await;
        let mut clock = CpuClock::start(self.host.pid());
        let mut work = pin!(async {
            let output = timeout(TIMEOUT, Box::pin(work)).await.expect(name);
            sleep(AFTERMATH).await;
            output
        });
        let output = loop {
            match timeout(CpuClock::READING_INTERVAL, &mut work).await {
                Ok(output) => break output,
                Err(_) => clock.seconds(),
            };
        };
        let millis = clock.seconds() * 1e3;

        let after = self.host.metrics().await;
        let operations = after.since(&metrics, "database_operations_total");
        let messages = after.since(&metrics, "socket_messages_total");
        eprintln!(
            "  {}: {name}: {millis:.1} ms, {operations} store operations, {messages} messages",
            self.kind.name()
        );
        self.add(&format!("{name}, ms"), millis);
        output
    }

    pub(super) fn add(&self, name: &str, value: f64) {
        let name = format!("{}: {name}", self.kind.name());
        let mut costs = self.costs.borrow_mut();
        match costs.iter_mut().find(|cost| cost.name == name) {
            Some(cost) => cost.value += value,
            None => costs.push(Cost { name, value }),
        }
    }

    /// In the order of their first measurements.
    pub(super) fn into_costs(self) -> Vec<Cost> {
        self.costs.into_inner()
    }
}
