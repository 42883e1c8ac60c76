//! A TCP proxy that simulates a network between clients and one server. It adds latency, limits
//! bandwidth, cuts connections, simulates partitions and counts traffic.

use std::io;
use std::net::SocketAddr;
use std::ops::Sub;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use minca_record::url::NodeUrl;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixStream};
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
pub struct TcpProxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    acceptor: JoinHandle<()>,
}

/// Traffic counters of a [`TcpProxy`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes to the server.
    pub up: u64,
    /// Bytes to the clients.
    pub down: u64,
    /// Length of the longest causal chain of one-way trips; a round trip counts as two. It can
    /// overcount if a side takes longer to respond than the link's latency.
    pub trips: u32,
}

impl Traffic {
    /// Total bytes in both directions.
    pub fn bytes(&self) -> u64 {
        self.up + self.down
    }
}

impl Sub for Traffic {
    type Output = Traffic;

    fn sub(self, before: Traffic) -> Traffic {
        Traffic {
            up: self.up - before.up,
            down: self.down - before.down,
            trips: self.trips - before.trips,
        }
    }
}

/// The server behind a proxy.
pub(crate) enum Upstream {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

/// The kind of network that a proxy simulates.
#[derive(Clone, Copy)]
enum Network {
    /// Has no latency and no queue, so a sender notices at once that the receiver has stopped
    /// reading.
    Local,
    /// Queues each packet until its own delivery time, so latency does not reduce throughput.
    WideArea,
}

/// A failure of the network, which lasts until [`TcpProxy::heal`].
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Blackhole,
    OneWay,
    Reset,
    /// Like `Reset`, for the connections of one process.
    ResetFrom(u32),
    /// Closes a connection when an HTTP request to write outside `host/` arrives on it.
    OnlyHostWrites,
}

struct Shared {
    upstream: Upstream,
    network: Network,
    /// Bytes per second in each direction, or `None` if unlimited.
    bandwidth: Option<u32>,
    control: watch::Sender<Control>,
    counters: Mutex<Counters>,
}

/// The current network conditions. Connections are numbered in the order they are accepted.
#[derive(Clone, Copy, Debug, Default)]
struct Control {
    latency: Duration,
    /// Added to the latency of an HTTP request that writes.
    write_delay: Duration,
    fault: Option<Fault>,
    /// Connections with lower ids are cut.
    cut_below: u64,
    /// The connection that may not reach the server until it is released.
    stalled: Option<u64>,
    next_id: u64,
}

#[derive(Default)]
struct Counters {
    traffic: Traffic,
    /// The longest causal chain delivered to each [`Side`].
    delivered_trips: [u32; 2],
    /// Bytes left to forward before the connection that carries the last one is cut.
    bytes_until_cut: Option<u64>,
    cuts: u32,
}

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Side {
    Client,
    Server,
}

/// Bytes in flight.
struct Packet {
    bytes: Vec<u8>,
    deliver_at: Instant,
    trip: u32,
}

impl TcpProxy {
    /// Starts a proxy for a wide-area network, with no latency or bandwidth limit yet.
    pub fn start(server: SocketAddr) -> TcpProxy {
        TcpProxy::start_with(Upstream::Tcp(server), Network::WideArea, None)
    }

    /// Like [`TcpProxy::start`], but limited to `bandwidth` bytes per second in each direction.
    pub fn start_with_bandwidth(server: SocketAddr, bandwidth: u32) -> TcpProxy {
        TcpProxy::start_with(Upstream::Tcp(server), Network::WideArea, Some(bandwidth))
    }

    /// Starts a proxy for the network within a cluster.
    pub(crate) fn start_local(upstream: Upstream) -> TcpProxy {
        TcpProxy::start_with(upstream, Network::Local, None)
    }

    fn start_with(upstream: Upstream, network: Network, bandwidth: Option<u32>) -> TcpProxy {
        let socket = socket(bandwidth).unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(1_024).unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::new(Shared {
            upstream,
            network,
            bandwidth,
            control: watch::Sender::default(),
            counters: Mutex::default(),
        });
        let acceptor = tokio::spawn(accept(listener, Arc::clone(&shared)));
        TcpProxy {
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

    /// In front of a bucket: delays each request that writes by `delay`, in addition to the
    /// latency.
    pub fn delay_writes(&self, delay: Duration) {
        self.shared
            .control
            .send_modify(|control| control.write_delay = delay);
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

    /// Number of connections cut by [`cut_after`](TcpProxy::cut_after).
    pub fn cuts(&self) -> u32 {
        self.shared.counters().cuts
    }

    /// Accepts the next connection but stalls it, so that later connections reach the server first.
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

    /// Forwards nothing, not even a close. Delayed bytes arrive after [`TcpProxy::heal`].
    pub fn blackhole(&self) {
        self.set_fault(Some(Fault::Blackhole));
    }

    /// Forwards requests, but no replies until [`TcpProxy::heal`].
    pub fn hold_replies(&self) {
        self.set_fault(Some(Fault::OneWay));
    }

    /// Closes current and new connections until [`TcpProxy::heal`].
    pub fn reset(&self) {
        self.set_fault(Some(Fault::Reset));
    }

    /// Like [`TcpProxy::reset`], but only for the connections of the process `pid`.
    pub fn reset_from(&self, pid: u32) {
        self.set_fault(Some(Fault::ResetFrom(pid)));
    }

    /// In front of a bucket: fails the writes of segments and files until [`TcpProxy::heal`].
    pub fn reject_space_writes(&self) {
        self.set_fault(Some(Fault::OnlyHostWrites));
    }

    /// Ends the partition.
    pub fn heal(&self) {
        self.set_fault(None);
    }

    fn set_fault(&self, fault: Option<Fault>) {
        self.shared
            .control
            .send_modify(|control| control.fault = fault);
    }

    /// The number of connections accepted so far.
    pub fn connections(&self) -> u64 {
        self.shared.control.borrow().next_id
    }

    /// The traffic forwarded so far.
    pub fn traffic(&self) -> Traffic {
        self.shared.counters().traffic
    }
}

impl Drop for TcpProxy {
    fn drop(&mut self) {
        self.acceptor.abort();
        self.cut();
    }
}

impl Shared {
    fn counters(&self) -> MutexGuard<'_, Counters> {
        self.counters.lock().unwrap()
    }

    /// Waits while replies are held, if `from` is the side that sends replies.
    async fn until_deliverable(&self, from: Side) {
        if from == Side::Server {
            let mut control = self.control.subscribe();
            let _ = control
                .wait_for(|control| control.fault != Some(Fault::OneWay))
                .await;
        }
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
            Side::Client => (&mut counters.traffic.up, Side::Server),
            Side::Server => (&mut counters.traffic.down, Side::Client),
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
    while let Ok((client, _)) = listener.accept().await {
        let mut id = 0;
        shared.control.send_modify(|control| {
            id = control.next_id;
            control.next_id += 1;
        });
        tokio::spawn(serve(client, Arc::clone(&shared), id));
    }
}

/// Forwards one connection until it ends or is cut. Returning drops both sockets, so both sides see
/// the connection close.
async fn serve(client: TcpStream, shared: Arc<Shared>, id: u64) {
    let Ok(peer) = client.peer_addr() else { return };
    let mut control = shared.control.subscribe();
    let mut forwarding = pin!(connect(client, &shared, id));
    let mut checked_fault = None;
    loop {
        let Control {
            cut_below, fault, ..
        } = *control.borrow_and_update();
        let is_reset = match fault {
            Some(Fault::Reset) => true,
            // Looking up a port's owner is slow, and every new connection changes `control`.
            Some(Fault::ResetFrom(pid)) => fault != checked_fault && owns_port(pid, peer.port()),
            _ => false,
        };
        if id < cut_below || is_reset {
            return;
        }
        checked_fault = fault;
        tokio::select! {
            biased;
            _ = control.changed() => {}
            _ = &mut forwarding, if fault != Some(Fault::Blackhole) => return,
        }
    }
}

/// Whether the process has a TCP socket with this local port.
fn owns_port(pid: u32, port: u16) -> bool {
    let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = sockets
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>());
    let rows = rows.filter(|row| row[1].ends_with(&format!(":{port:04X}")));
    let names: Vec<_> = rows
        .map(|row| PathBuf::from(format!("socket:[{}]", row[9])))
        .collect();
    let mut files = std::fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    files.any(|file| std::fs::read_link(file.path()).is_ok_and(|name| names.contains(&name)))
}

async fn connect(client: TcpStream, shared: &Shared, id: u64) -> io::Result<()> {
    shared.until_released(id).await;
    client.set_nodelay(true)?;
    match &shared.upstream {
        Upstream::Tcp(address) => {
            let server = socket(shared.bandwidth)?.connect(*address).await?;
            server.set_nodelay(true)?;
            relay(client, server, shared).await
        }
        Upstream::Unix(path) => relay(client, UnixStream::connect(path).await?, shared).await,
    }
}

async fn relay(
    client: TcpStream,
    server: impl AsyncRead + AsyncWrite,
    shared: &Shared,
) -> io::Result<()> {
    let (from_client, to_client) = split(client);
    let (from_server, to_server) = split(server);
    tokio::try_join!(
        forward(from_client, to_server, shared, Side::Client),
        forward(from_server, to_client, shared, Side::Server),
    )?;
    Ok(())
}

/// Forwards what `side` sends, until that side closes the connection.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    shared: &Shared,
    side: Side,
) -> io::Result<()> {
    let mut free_at = Instant::now();
    match shared.network {
        Network::Local => {
            while let Some(packet) = receive(&mut from, shared, side, &mut free_at).await? {
                deliver(&mut to, shared, side, packet).await?;
            }
        }
        Network::WideArea => {
            let (queue, mut in_flight) = mpsc::channel(MAX_PACKETS_IN_FLIGHT);
            let reader = async move {
                while let Some(packet) = receive(&mut from, shared, side, &mut free_at).await? {
                    if queue.send(packet).await.is_err() {
                        break;
                    }
                }
                io::Result::Ok(())
            };
            let writer = async {
                while let Some(packet) = in_flight.recv().await {
                    tokio::time::sleep_until(packet.deliver_at).await;
                    deliver(&mut to, shared, side, packet).await?;
                }
                Ok(())
            };
            tokio::try_join!(reader, writer)?;
        }
    }
    shared.until_deliverable(side).await;
    to.shutdown().await
}

/// Reads a packet within the bandwidth limit, or returns `None` at the end of the stream. `free_at`
/// is the time at which the link finishes transmitting the previous packet.
async fn receive(
    from: &mut (impl AsyncRead + Unpin),
    shared: &Shared,
    side: Side,
    free_at: &mut Instant,
) -> io::Result<Option<Packet>> {
    let mut bytes = Vec::with_capacity(PACKET_BYTES);
    if from.read_buf(&mut bytes).await? == 0 {
        return Ok(None);
    }
    if let Some(bandwidth) = shared.bandwidth {
        let transmit_time = Duration::from_secs_f64(bytes.len() as f64 / f64::from(bandwidth));
        *free_at = (*free_at).max(Instant::now() - TIMER_SLACK) + transmit_time;
        tokio::time::sleep_until(*free_at).await;
    }
    let control = *shared.control.borrow();
    if side == Side::Client
        && control.fault == Some(Fault::OnlyHostWrites)
        && is_space_write(&bytes)
    {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut deliver_at = Instant::now() + control.latency;
    if side == Side::Client && is_write(&bytes) {
        deliver_at += control.write_delay;
    }
    Ok(Some(Packet {
        bytes,
        deliver_at,
        trip: shared.next_trip(side),
    }))
}

/// Writes a packet that `side` sent. Fails if the connection is to be cut after this packet.
async fn deliver(
    to: &mut (impl AsyncWrite + Unpin),
    shared: &Shared,
    side: Side,
    packet: Packet,
) -> io::Result<()> {
    shared.until_deliverable(side).await;
    let (bytes, is_last) = shared.record_delivery(side, &packet);
    to.write_all(&packet.bytes[..bytes]).await?;
    if is_last {
        return Err(io::ErrorKind::ConnectionAborted.into());
    }
    Ok(())
}

/// Whether `bytes` begin an HTTP request that writes.
fn is_write(bytes: &[u8]) -> bool {
    let mut starts = ["PUT /", "POST /", "DELETE /"].into_iter();
    starts.any(|start| bytes.starts_with(start.as_bytes()))
}

/// Whether `bytes` begin an HTTP request that writes an object outside `host/`.
fn is_space_write(bytes: &[u8]) -> bool {
    let head = String::from_utf8_lossy(bytes);
    let request_line = head.lines().next().unwrap_or_default();
    request_line.starts_with("PUT /") && !request_line.contains("/host/")
}
