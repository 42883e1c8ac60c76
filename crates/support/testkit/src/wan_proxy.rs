//! A TCP proxy that simulates a wide-area network between devices and a host. It adds latency,
//! limits bandwidth, cuts connections and counts traffic.
//!
//! Latency does not reduce throughput: each packet waits in a queue until its own delivery time.

use std::io;
use std::net::SocketAddr;
use std::ops::Sub;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use minca_record::url::NodeUrl;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The size of one socket read, and the maximum number of reads in flight. Together they act like a
/// TCP window and apply backpressure to the sender.
const PACKET_BYTES: usize = 16 * 1024;
const MAX_PACKETS_IN_FLIGHT: usize = 1024;

/// Buffer size per direction of a bandwidth-limited link, modelled on a router with a short queue.
const QUEUE_BYTES: u32 = 64 * 1024;

/// The rate limiter may catch up by this much after a late timer. Otherwise fast links would fall
/// short of their bandwidth.
const TIMER_SLACK: Duration = Duration::from_millis(2);

/// A running proxy. Dropping it closes its connections.
pub struct WanProxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    acceptor: JoinHandle<()>,
}

/// Traffic counters of a [`WanProxy`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WanTraffic {
    /// Bytes to the host.
    pub up: u64,
    /// Bytes to the devices.
    pub down: u64,
    /// Length of the longest causal chain of one-way trips; a round trip counts as two. It can
    /// overcount if a side takes longer to respond than the link's latency.
    pub trips: u32,
}

impl WanTraffic {
    /// Total bytes in both directions.
    pub fn bytes(&self) -> u64 {
        self.up + self.down
    }
}

impl Sub for WanTraffic {
    type Output = WanTraffic;

    fn sub(self, before: WanTraffic) -> WanTraffic {
        WanTraffic {
            up: self.up - before.up,
            down: self.down - before.down,
            trips: self.trips - before.trips,
        }
    }
}

struct Shared {
    host: SocketAddr,
    /// Bytes per second in each direction, or `None` if unlimited.
    bandwidth: Option<u32>,
    control: watch::Sender<Control>,
    counters: Mutex<Counters>,
}

/// The current network conditions. Connections are numbered in the order they are accepted.
#[derive(Clone, Copy, Debug, Default)]
struct Control {
    latency: Duration,
    /// Connections with lower ids are cut.
    cut_below: u64,
    /// The connection that may not reach the host until it is released.
    stalled: Option<u64>,
    next_id: u64,
}

#[derive(Default)]
struct Counters {
    traffic: WanTraffic,
    /// The longest causal chain delivered to each [`Side`].
    delivered_trips: [u32; 2],
    /// Bytes left to forward before the connection that carries the last one is cut.
    bytes_until_cut: Option<u64>,
    cuts: u32,
}

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
enum Side {
    Device,
    Host,
}

/// Bytes in flight.
struct Packet {
    bytes: Vec<u8>,
    deliver_at: Instant,
    trip: u32,
}

impl WanProxy {
    /// Starts a proxy with no latency or bandwidth limit.
    pub async fn start(host: SocketAddr) -> WanProxy {
        WanProxy::start_with(host, None)
    }

    /// Starts a proxy limited to `bandwidth` bytes per second in each direction.
    pub async fn start_with_bandwidth(host: SocketAddr, bandwidth: u32) -> WanProxy {
        WanProxy::start_with(host, Some(bandwidth))
    }

    fn start_with(host: SocketAddr, bandwidth: Option<u32>) -> WanProxy {
        let socket = socket(bandwidth).unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(1_024).unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::new(Shared {
            host,
            bandwidth,
            control: watch::Sender::default(),
            counters: Mutex::default(),
        });
        let acceptor = tokio::spawn(accept(listener, Arc::clone(&shared)));
        WanProxy {
            address,
            shared,
            acceptor,
        }
    }

    /// The address that clients dial.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Rewrites the host's URL to go through the proxy.
    pub fn url(&self, host: &NodeUrl) -> NodeUrl {
        let pin = host.pin().unwrap();
        NodeUrl::parse(&format!("ws://{}/peer#{pin}", self.address)).unwrap()
    }

    /// Sets the one-way latency for data sent from now on.
    pub fn set_latency(&self, latency: Duration) {
        self.shared
            .control
            .send_modify(|control| control.latency = latency);
    }

    /// Cuts all current connections. In-flight data is lost.
    pub fn cut(&self) {
        self.shared
            .control
            .send_modify(|control| control.cut_below = control.next_id);
    }

    /// Forwards `bytes` more bytes, counting both directions, then cuts the connection that carried
    /// the last one.
    pub fn cut_after(&self, bytes: u64) {
        self.shared.counters().bytes_until_cut = Some(bytes);
    }

    /// Number of connections cut by [`cut_after`](WanProxy::cut_after).
    pub fn cuts(&self) -> u32 {
        self.shared.counters().cuts
    }

    /// Accepts the next connection but stalls it, so that later connections reach the host first.
    pub fn stall_next(&self) {
        self.shared
            .control
            .send_modify(|control| control.stalled = Some(control.next_id));
    }

    /// Waits until the connection to be stalled has been accepted.
    pub async fn until_stalled(&self) {
        let mut control = self.shared.control.subscribe();
        let is_accepted = |control: &Control| {
            control
                .stalled
                .is_some_and(|stalled| stalled < control.next_id)
        };
        control.wait_for(is_accepted).await.unwrap();
    }

    /// Lets the stalled connection proceed.
    pub fn release(&self) {
        self.shared
            .control
            .send_modify(|control| control.stalled = None);
    }

    /// The traffic forwarded so far.
    pub fn traffic(&self) -> WanTraffic {
        self.shared.counters().traffic
    }
}

impl Drop for WanProxy {
    fn drop(&mut self) {
        self.acceptor.abort();
        self.cut();
    }
}

impl Shared {
    fn counters(&self) -> MutexGuard<'_, Counters> {
        self.counters.lock().unwrap()
    }

    async fn until_cut(&self, id: u64) {
        let mut control = self.control.subscribe();
        let _ = control.wait_for(|control| id < control.cut_below).await;
    }

    async fn until_released(&self, id: u64) {
        let mut control = self.control.subscribe();
        let _ = control
            .wait_for(|control| control.stalled != Some(id))
            .await;
    }

    /// The causal chain length of a packet that `from` sends now.
    fn next_trip(&self, from: Side) -> u32 {
        self.counters().delivered_trips[from as usize] + 1
    }

    /// Records the delivery of a packet. Returns the number of bytes to deliver, and whether to cut
    /// the connection afterwards.
    fn record_delivery(&self, from: Side, packet: &Packet) -> (usize, bool) {
        let mut counters = self.counters();
        let mut bytes = packet.bytes.len();
        let remaining = counters.bytes_until_cut.take();
        let is_last = remaining.is_some_and(|remaining| remaining <= bytes as u64);
        match remaining {
            Some(remaining) if is_last => {
                bytes = remaining as usize;
                counters.cuts += 1;
            }
            remaining => {
                counters.bytes_until_cut = remaining.map(|remaining| remaining - bytes as u64)
            }
        }
        let (total, to) = match from {
            Side::Device => (&mut counters.traffic.up, Side::Host),
            Side::Host => (&mut counters.traffic.down, Side::Device),
        };
        *total += bytes as u64;
        counters.traffic.trips = counters.traffic.trips.max(packet.trip);
        let delivered = &mut counters.delivered_trips[to as usize];
        *delivered = packet.trip.max(*delivered);
        (bytes, is_last)
    }
}

/// Creates a socket. With a bandwidth limit, it gets a small receive buffer to match the link's
/// queue.
fn socket(bandwidth: Option<u32>) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    if bandwidth.is_some() {
        socket.set_recv_buffer_size(QUEUE_BYTES / 2)?;
    }
    Ok(socket)
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    while let Ok((device, _)) = listener.accept().await {
        let mut id = 0;
        shared.control.send_modify(|control| {
            id = control.next_id;
            control.next_id += 1;
        });
        tokio::spawn(connect(device, Arc::clone(&shared), id));
    }
}

async fn connect(device: TcpStream, shared: Arc<Shared>, id: u64) {
    tokio::select! {
        // Either way, both sockets are dropped and both sides see the connection close.
        _ = proxy_connection(device, &shared, id) => {}
        () = shared.until_cut(id) => {}
    }
}

async fn proxy_connection(device: TcpStream, shared: &Shared, id: u64) -> io::Result<()> {
    shared.until_released(id).await;
    let host = socket(shared.bandwidth)?.connect(shared.host).await?;
    device.set_nodelay(true)?;
    host.set_nodelay(true)?;
    let (from_device, to_device) = device.into_split();
    let (from_host, to_host) = host.into_split();
    tokio::try_join!(
        forward(from_device, to_host, shared, Side::Device),
        forward(from_host, to_device, shared, Side::Host),
    )?;
    Ok(())
}

/// Forwards one direction of a connection, applying the bandwidth limit and latency.
async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    shared: &Shared,
    side: Side,
) -> io::Result<()> {
    let (queue, mut in_flight) = mpsc::channel::<Packet>(MAX_PACKETS_IN_FLIGHT);
    let reader = async move {
        let mut free_at = Instant::now();
        loop {
            let mut bytes = Vec::with_capacity(PACKET_BYTES);
            if from.read_buf(&mut bytes).await? == 0 {
                return Ok(());
            }
            if let Some(bandwidth) = shared.bandwidth {
                let transmit_time =
                    Duration::from_secs_f64(bytes.len() as f64 / f64::from(bandwidth));
                free_at = free_at.max(Instant::now() - TIMER_SLACK) + transmit_time;
                tokio::time::sleep_until(free_at).await;
            }
            let deliver_at = Instant::now() + shared.control.borrow().latency;
            let trip = shared.next_trip(side);
            if queue
                .send(Packet {
                    bytes,
                    deliver_at,
                    trip,
                })
                .await
                .is_err()
            {
                return Ok(());
            }
        }
    };
    let writer = async move {
        while let Some(packet) = in_flight.recv().await {
            tokio::time::sleep_until(packet.deliver_at).await;
            let (bytes, is_last) = shared.record_delivery(side, &packet);
            to.write_all(&packet.bytes[..bytes]).await?;
            if is_last {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        }
        to.shutdown().await
    };
    tokio::try_join!(reader, writer)?;
    Ok(())
}
