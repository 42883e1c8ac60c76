//! Simulated devices that stay connected to a test cluster as the reference client does: they send
//! `who` once per socket, wait for a welcome without a timeout, and redial with its backoff.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use minca_record::content_id::ContentId;
use minca_record::version::Version;
use parking_lot::Mutex;
use testkit::raw_client::{RawSocket, SocketEvent};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, sleep};

use crate::client::TIMEOUT;
use crate::sockets::redial_delay;
use crate::tenant::{CONCURRENCY, Tenant};
use crate::timed_client::TimedClient;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How the devices of a [`Fleet`] make their first dial. Redials never wait for each other.
#[derive(Clone, Copy)]
pub(crate) enum Arrival {
    /// [`CONCURRENCY`] devices at a time.
    Paced,
    AtOnce,
}

/// A set of running devices. Dropping it disconnects them.
pub(crate) struct Fleet {
    devices: Vec<Arc<Device>>,
    tasks: JoinSet<()>,
    shared: Arc<Shared>,
}

struct Shared {
    first_dials: Semaphore,
    dials: AtomicUsize,
    disconnects: AtomicUsize,
}

impl Fleet {
    pub(crate) fn new(arrival: Arrival) -> Fleet {
        let permits = match arrival {
            Arrival::Paced => CONCURRENCY,
            Arrival::AtOnce => Semaphore::MAX_PERMITS,
        };
        Fleet {
            devices: Vec::new(),
            tasks: JoinSet::new(),
            shared: Arc::new(Shared {
                first_dials: Semaphore::new(permits),
                dials: AtomicUsize::new(0),
                disconnects: AtomicUsize::new(0),
            }),
        }
    }

    /// Starts a tenant's device, which has no versions yet.
    pub(crate) fn add(&mut self, tenant: Tenant, front: SocketAddr) -> Arc<Device> {
        let device = Arc::new(Device {
            client: Mutex::new(TimedClient::new(tenant.device.did())),
            has_written: Notify::new(),
        });
        let shared = Arc::clone(&self.shared);
        let task = Arc::clone(&device).stay_connected(tenant, front, shared);
        self.tasks.spawn(task);
        self.devices.push(Arc::clone(&device));
        device
    }

    /// Starts two devices of a tenant: a writer on the first front-end and a reader on the second.
    pub(crate) fn add_pair(&mut self, tenant: Tenant, fronts: [SocketAddr; 2]) -> Pair {
        Pair {
            writer: self.add(tenant.clone(), fronts[0]),
            reader: self.add(tenant.other_device(), fronts[1]),
            tenant,
        }
    }

    pub(crate) fn size(&self) -> usize {
        self.devices.len()
    }

    /// The number of dials so far, successful or not.
    pub(crate) fn dials(&self) -> usize {
        self.shared.dials.load(Ordering::Relaxed)
    }

    /// The number of sockets so far that ended after their welcome.
    pub(crate) fn disconnects(&self) -> usize {
        self.shared.disconnects.load(Ordering::Relaxed)
    }

    /// The number of devices that have received a matching hello on their current socket.
    pub(crate) fn connected(&self) -> usize {
        self.level_times().count()
    }

    /// Like [`Fleet::connected`], but counts only hellos that arrived after `time`.
    pub(crate) fn connected_since(&self, time: Instant) -> usize {
        let times = self.level_times();
        times.filter(|level_at| *level_at >= time).count()
    }

    fn level_times(&self) -> impl Iterator<Item = Instant> {
        let devices = self.devices.iter();
        devices.filter_map(|device| device.client.lock().level_at())
    }

    /// Waits until all devices are connected, and returns whether that happened within `timeout`.
    pub(crate) async fn until_connected(&self, timeout: Duration) -> bool {
        until(timeout, || self.connected() == self.size()).await
    }

    /// Panics if a device has panicked, which it does if the host sends an invalid message.
    pub(crate) fn assert_healthy(&mut self) {
        if let Some(result) = self.tasks.try_join_next() {
            panic!("a device stopped: {result:?}");
        }
    }
}

/// One device of a [`Fleet`].
pub(crate) struct Device {
    client: Mutex<TimedClient>,
    has_written: Notify,
}

impl Device {
    /// Stores a version. The device pushes it if it has a socket, and reconciles later otherwise.
    pub(crate) fn write(&self, version: &Version) {
        self.client.lock().write(version);
        self.has_written.notify_one();
    }

    /// When the device received a version.
    pub(crate) fn received_at(&self, id: ContentId) -> Option<Instant> {
        self.client.lock().received_at(id)
    }

    async fn stay_connected(
        self: Arc<Self>,
        tenant: Tenant,
        front: SocketAddr,
        fleet: Arc<Shared>,
    ) {
        let mut turn = fleet.first_dials.acquire().await.ok();
        let mut failures = 0;
        loop {
            fleet.dials.fetch_add(1, Ordering::Relaxed);
            // Boxed, so that a connected device does not keep the memory of its handshake.
            let dialled = Box::pin(tenant.dial_without_timeout(front)).await;
            drop(turn.take());
            if let Ok(socket) = dialled {
                failures = 0;
                self.client.lock().on_connected();
                self.sync(socket).await;
                self.client.lock().on_disconnected();
                fleet.disconnects.fetch_add(1, Ordering::Relaxed);
            }
            sleep(redial_delay(failures)).await;
            failures += 1;
        }
    }

    /// Returns when the socket has ended.
    async fn sync(&self, mut socket: RawSocket) {
        loop {
            let next_tick = self.client.lock().tick();
            let output = self.client.lock().take_output();
            for message in output {
                if socket.send_binary(&message).await.is_err() {
                    return;
                }
            }
            let pause = next_tick.saturating_duration_since(Instant::now());
            let received = tokio::select! {
                received = socket.recv(pause) => received,
                () = self.has_written.notified() => None,
            };
            match received.map(|received| received.event) {
                Some(SocketEvent::Binary(message)) => self.client.lock().on_message(&message),
                Some(SocketEvent::Close(..) | SocketEvent::Eof | SocketEvent::Reset) => return,
                Some(SocketEvent::InvalidFrame(frame)) => panic!("invalid frame: {frame:?}"),
                Some(SocketEvent::Text(_) | SocketEvent::Ping(_) | SocketEvent::Pong(_)) | None => {
                }
            }
        }
    }
}

/// The two devices of one space.
pub(crate) struct Pair {
    tenant: Tenant,
    writer: Arc<Device>,
    reader: Arc<Device>,
}

impl Pair {
    /// Writes a new record on the writer.
    pub(crate) fn write(&mut self) -> Delivery {
        let version = self.tenant.write_new_record();
        let written_at = Instant::now();
        self.writer.write(&version);
        Delivery {
            id: version.id(),
            written_at,
            writer: Arc::clone(&self.writer),
            reader: Arc::clone(&self.reader),
        }
    }
}

/// The progress of one write from the writer of a [`Pair`] to its reader.
pub(crate) struct Delivery {
    id: ContentId,
    written_at: Instant,
    writer: Arc<Device>,
    reader: Arc<Device>,
}

impl Delivery {
    /// The time until the writer received `stored`, if it has.
    pub(crate) fn time_to_acknowledge(&self) -> Option<Duration> {
        let acknowledged_at = self.writer.client.lock().acknowledged_at(self.id)?;
        Some(acknowledged_at - self.written_at)
    }

    /// The time until the reader received the version, if it has.
    pub(crate) fn time_to_arrive(&self) -> Option<Duration> {
        Some(self.arrived_at()? - self.written_at)
    }

    pub(crate) fn arrived_at(&self) -> Option<Instant> {
        self.reader.received_at(self.id)
    }
}

/// Waits up to [`TIMEOUT`] for writes to reach their readers, and returns how many have not.
pub(crate) async fn until_delivered(deliveries: &[Delivery]) -> usize {
    let missing = || {
        let arrivals = deliveries.iter().map(Delivery::arrived_at);
        arrivals.filter(Option::is_none).count()
    };
    until(TIMEOUT, || missing() == 0).await;
    missing()
}

/// Waits until the devices of `fleet` are connected, and gives each of `pairs` a first record.
pub(crate) async fn warm_up(fleet: &Fleet, pairs: &mut [Pair]) {
    let is_connected = fleet.until_connected(TIMEOUT).await;
    assert!(is_connected, "only {} devices connected", fleet.connected());
    let deliveries: Vec<_> = pairs.iter_mut().map(Pair::write).collect();
    let missing = until_delivered(&deliveries).await;
    assert_eq!(missing, 0, "writes did not arrive during the warm-up");
}

/// Waits until `condition` holds, and returns whether that happened within `timeout`.
pub(crate) async fn until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}
