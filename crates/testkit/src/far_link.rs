//! A far link between devices and a host: as slow as it is told to be, breaking when it is
//! told to, and counting what goes over it.
//!
//! Latency holds up nothing else: what was said waits in a queue until it is due, however much
//! is said behind it.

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

/// Bytes taken from a socket at once, and how many such pieces are on their way at most. Like
/// a window of TCP, it has whoever says more than the other side takes wait.
const PIECE_BYTES: usize = 16 * 1024;
const PIECES: usize = 1024;

/// What a narrow link takes before it is its turn, either way: as much as a router does that keeps
/// its queue short.
const QUEUE: u32 = 64 * 1024;

/// A timer may ring so late: what it held up then goes at once, or a wide link would be narrower.
const LATE: Duration = Duration::from_millis(2);

/// See the module's documentation. Gone when it is dropped, with its connections.
pub struct FarLink {
    address: SocketAddr,
    shared: Arc<Shared>,
    accepting: JoinHandle<()>,
}

/// What went over a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Passed {
    /// Bytes to the host.
    pub up: u64,
    /// Bytes to the devices.
    pub down: u64,
    /// The longest chain of things said each after the one before it was heard. Two are a round
    /// trip. What a side takes longer for than the link's latency can count as more.
    pub trips: u32,
}

impl Passed {
    /// Bytes both ways.
    pub fn bytes(&self) -> u64 {
        self.up + self.down
    }
}

impl Sub for Passed {
    type Output = Passed;

    fn sub(self, before: Passed) -> Passed {
        Passed {
            up: self.up - before.up,
            down: self.down - before.down,
            trips: self.trips - before.trips,
        }
    }
}

struct Shared {
    host: SocketAddr,
    /// Bytes a second, either way.
    width: Option<u32>,
    way: watch::Sender<Way>,
    counted: Mutex<Counted>,
}

/// What becomes of connections, by their numbers.
#[derive(Clone, Copy, Debug, Default)]
struct Way {
    latency: Duration,
    /// Those below it are cut.
    cut: u64,
    /// It gets through to the host only once it is let.
    held: Option<u64>,
    /// The next one's.
    next: u64,
}

#[derive(Default)]
struct Counted {
    passed: Passed,
    /// The longest chain that either side heard the end of.
    heard: [u32; 2],
    /// Bytes that still pass before the connection is cut that they are of.
    left: Option<u64>,
    cuts: u32,
}

/// Who says something.
#[derive(Clone, Copy, Debug)]
enum Side {
    Device,
    Host,
}

/// Something on its way.
struct Piece {
    bytes: Vec<u8>,
    due: Instant,
    trip: u32,
}

impl FarLink {
    /// A link to a host that is as fast as this machine.
    pub async fn start(host: SocketAddr) -> FarLink {
        FarLink::start_with(host, None)
    }

    /// A link that so many bytes go over in a second, either way.
    pub async fn start_narrow(host: SocketAddr, width: u32) -> FarLink {
        FarLink::start_with(host, Some(width))
    }

    fn start_with(host: SocketAddr, width: Option<u32>) -> FarLink {
        let socket = socket(width).unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(1_024).unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::new(Shared {
            host,
            width,
            way: watch::Sender::default(),
            counted: Mutex::default(),
        });
        let accepting = tokio::spawn(accept(listener, Arc::clone(&shared)));
        FarLink {
            address,
            shared,
            accepting,
        }
    }

    /// The address that clients dial.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL of the host behind the link, given its own.
    pub fn url(&self, host: &NodeUrl) -> NodeUrl {
        let pin = host.pin().unwrap();
        NodeUrl::parse(&format!("ws://{}/peer#{pin}", self.address)).unwrap()
    }

    /// Has everything said from now on take so long, either way: half of a round trip.
    pub fn delay(&self, latency: Duration) {
        self.shared.way.send_modify(|way| way.latency = latency);
    }

    /// Cuts all connections there are. What was on its way is lost.
    pub fn cut(&self) {
        self.shared.way.send_modify(|way| way.cut = way.next);
    }

    /// Cuts the connection that the last of the next `bytes` goes over, either way; once.
    pub fn cut_after(&self, bytes: u64) {
        self.shared.counted().left = Some(bytes);
    }

    /// Connections cut by [`cut_after`](FarLink::cut_after).
    pub fn cuts(&self) -> u32 {
        self.shared.counted().cuts
    }

    /// Takes the next connection and has it wait, so that those after it get through before it.
    pub fn hold_next(&self) {
        self.shared.way.send_modify(|way| way.held = Some(way.next));
    }

    /// Waits until the connection that is to wait is there.
    pub async fn until_held(&self) {
        let mut way = self.shared.way.subscribe();
        let is_there = |way: &Way| way.held.is_some_and(|held| held < way.next);
        way.wait_for(is_there).await.unwrap();
    }

    /// Lets the connection that waits get through.
    pub fn let_through(&self) {
        self.shared.way.send_modify(|way| way.held = None);
    }

    /// What went over it so far.
    pub fn passed(&self) -> Passed {
        self.shared.counted().passed
    }
}

impl Drop for FarLink {
    fn drop(&mut self) {
        self.accepting.abort();
        self.cut();
    }
}

impl Shared {
    fn counted(&self) -> MutexGuard<'_, Counted> {
        self.counted.lock().unwrap()
    }

    async fn until_cut(&self, number: u64) {
        let mut way = self.way.subscribe();
        let _ = way.wait_for(|way| number < way.cut).await;
    }

    async fn until_let_through(&self, number: u64) {
        let mut way = self.way.subscribe();
        let _ = way.wait_for(|way| way.held != Some(number)).await;
    }

    /// How long the chain is that ends with what a side says now.
    fn trip_of(&self, from: Side) -> u32 {
        self.counted().heard[from as usize] + 1
    }

    /// Counts a piece the other side hears now: how many of its bytes it does, and whether
    /// that was the last of the connection.
    fn hear(&self, from: Side, piece: &Piece) -> (usize, bool) {
        let mut counted = self.counted();
        let mut bytes = piece.bytes.len();
        let left = counted.left.take();
        let is_last = left.is_some_and(|left| left <= bytes as u64);
        match left {
            Some(left) if is_last => {
                bytes = left as usize;
                counted.cuts += 1;
            }
            left => counted.left = left.map(|left| left - bytes as u64),
        }
        let (passed, to) = match from {
            Side::Device => (&mut counted.passed.up, Side::Host),
            Side::Host => (&mut counted.passed.down, Side::Device),
        };
        *passed += bytes as u64;
        counted.passed.trips = counted.passed.trips.max(piece.trip);
        let heard = &mut counted.heard[to as usize];
        *heard = piece.trip.max(*heard);
        (bytes, is_last)
    }
}

/// One that takes no more ahead than a link of that width does.
fn socket(width: Option<u32>) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    if width.is_some() {
        socket.set_recv_buffer_size(QUEUE / 2)?;
    }
    Ok(socket)
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    while let Ok((device, _)) = listener.accept().await {
        let mut number = 0;
        shared.way.send_modify(|way| {
            number = way.next;
            way.next += 1;
        });
        tokio::spawn(connect(device, Arc::clone(&shared), number));
    }
}

async fn connect(device: TcpStream, shared: Arc<Shared>, number: u64) {
    tokio::select! {
        // However it ends, both sides find their connection closed.
        _ = pass(device, &shared, number) => {}
        () = shared.until_cut(number) => {}
    }
}

async fn pass(device: TcpStream, shared: &Shared, number: u64) -> io::Result<()> {
    shared.until_let_through(number).await;
    let host = socket(shared.width)?.connect(shared.host).await?;
    device.set_nodelay(true)?;
    host.set_nodelay(true)?;
    let (from_device, to_device) = device.into_split();
    let (from_host, to_host) = host.into_split();
    tokio::try_join!(
        carry(from_device, to_host, shared, Side::Device),
        carry(from_host, to_device, shared, Side::Host),
    )?;
    Ok(())
}

/// Carries what one side says to the other, each piece once it is due.
async fn carry(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    shared: &Shared,
    side: Side,
) -> io::Result<()> {
    let (queue, mut on_its_way) = mpsc::channel::<Piece>(PIECES);
    let take = async move {
        let mut free_at = Instant::now();
        loop {
            let mut bytes = Vec::with_capacity(PIECE_BYTES);
            if from.read_buf(&mut bytes).await? == 0 {
                return Ok(());
            }
            if let Some(width) = shared.width {
                let takes = Duration::from_secs_f64(bytes.len() as f64 / f64::from(width));
                free_at = free_at.max(Instant::now() - LATE) + takes;
                tokio::time::sleep_until(free_at).await;
            }
            let due = Instant::now() + shared.way.borrow().latency;
            let trip = shared.trip_of(side);
            if queue.send(Piece { bytes, due, trip }).await.is_err() {
                return Ok(());
            }
        }
    };
    let give = async move {
        while let Some(piece) = on_its_way.recv().await {
            tokio::time::sleep_until(piece.due).await;
            let (bytes, is_last) = shared.hear(side, &piece);
            to.write_all(&piece.bytes[..bytes]).await?;
            if is_last {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        }
        to.shutdown().await
    };
    tokio::try_join!(take, give)?;
    Ok(())
}
