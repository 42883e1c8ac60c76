//! A fault-injecting proxy between a client and Postgres.
//!
//! It parses enough of the wire protocol to count the client's round trips, so that a test can cut
//! the connection at a chosen one.

use std::future::pending;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::{LOGIN, Server};

/// The socket file name that Postgres clients expect.
const SOCKET: &str = ".s.PGSQL.5432";

/// When a connection is cut, relative to a round trip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// The server never receives the request.
    Before,
    /// The server executes the request, but the client gets no response.
    After,
}

/// A running proxy. Dropping it closes its connections.
pub struct Proxy {
    folder: TempDir,
    shared: Arc<Shared>,
    acceptor: JoinHandle<()>,
}

struct Shared {
    server: PathBuf,
    control: watch::Sender<Control>,
    cut_plan: Mutex<CutPlan>,
}

/// The current network conditions. Connections are numbered in the order they are accepted.
#[derive(Clone, Copy, Debug, Default)]
struct Control {
    is_frozen: bool,
    is_refusing: bool,
    /// Number of connections refused since refusing began.
    refused: u32,
    delay: Duration,
    /// Connections with lower ids are closed.
    closed_below: u64,
    /// Connections with lower ids stay open but forward nothing.
    blackholed_below: u64,
    next_id: u64,
}

#[derive(Default)]
struct CutPlan {
    round_trips: u32,
    cut: Option<(u32, Cut)>,
    /// Whether to drop the response to the next `COMMIT`.
    drops_commit_response: bool,
    has_cut: bool,
}

impl Proxy {
    /// Starts a proxy with no faults.
    pub fn start(server: &Server) -> Proxy {
        let folder = tempfile::tempdir().unwrap();
        let shared = Arc::new(Shared {
            server: server.folder.path().join(SOCKET),
            control: watch::Sender::default(),
            cut_plan: Mutex::default(),
        });
        let listener = UnixListener::bind(folder.path().join(SOCKET)).unwrap();
        let acceptor = tokio::spawn(accept(listener, Arc::clone(&shared)));
        Proxy {
            folder,
            shared,
            acceptor,
        }
    }

    /// The connection URL of the server's database through the proxy.
    pub fn url(&self) -> String {
        let folder: &Path = self.folder.path();
        let folder = folder.to_str().unwrap();
        format!("postgres://{LOGIN}@localhost/postgres?host={folder}&sslmode=disable")
    }

    /// Cuts one connection at the `round_trip`th round trip from now, counting from 1.
    pub fn cut_at(&self, round_trip: u32, cut: Cut) {
        *self.shared.cut_plan() = CutPlan {
            cut: Some((round_trip, cut)),
            ..CutPlan::default()
        };
    }

    /// Returns whether the planned cut happened, and clears the plan.
    pub fn take_has_cut(&self) -> bool {
        std::mem::take(&mut *self.shared.cut_plan()).has_cut
    }

    /// Cuts the connection after the server executes the next `COMMIT`, before the client gets the
    /// response.
    pub fn drop_next_commit_response(&self) {
        *self.shared.cut_plan() = CutPlan {
            drops_commit_response: true,
            ..CutPlan::default()
        };
    }

    /// Keeps accepting connections, but forwards nothing until [`Proxy::thaw`].
    pub fn freeze(&self) {
        self.shared
            .control
            .send_modify(|control| control.is_frozen = true);
    }

    /// Resumes forwarding, starting with the delayed data.
    pub fn thaw(&self) {
        self.shared
            .control
            .send_modify(|control| control.is_frozen = false);
    }

    /// Stops forwarding on current connections without closing them, as if the server's machine had
    /// vanished and another had taken over its address.
    pub fn blackhole_existing(&self) {
        self.shared
            .control
            .send_modify(|control| control.blackholed_below = control.next_id);
    }

    /// Closes current and new connections until [`Proxy::stop_refusing`].
    pub fn refuse(&self) {
        self.shared.control.send_modify(|control| {
            control.is_refusing = true;
            control.closed_below = control.next_id;
        });
    }

    /// Waits until a new connection has been refused.
    pub async fn until_refused(&self) {
        let mut control = self.shared.control.subscribe();
        let _ = control.wait_for(|control| control.refused > 0).await;
    }

    /// Accepts connections again.
    pub fn stop_refusing(&self) {
        self.shared.control.send_modify(|control| {
            control.is_refusing = false;
            control.refused = 0;
        });
    }

    /// Delays each round trip by `delay`.
    pub fn set_delay(&self, delay: Duration) {
        self.shared
            .control
            .send_modify(|control| control.delay = delay);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.acceptor.abort();
        self.shared
            .control
            .send_modify(|control| control.closed_below = control.next_id);
    }
}

impl Shared {
    fn cut_plan(&self) -> MutexGuard<'_, CutPlan> {
        self.cut_plan.lock().unwrap()
    }

    /// Counts a round trip, and returns the cut planned for it, if any.
    fn count_round_trip(&self, message: &[u8]) -> Option<Cut> {
        let mut plan = self.cut_plan();
        plan.round_trips += 1;
        if plan.drops_commit_response && message.ends_with(b"COMMIT\0") {
            plan.drops_commit_response = false;
            plan.has_cut = true;
            return Some(Cut::After);
        }
        let round_trips = plan.round_trips;
        let (_, cut) = plan
            .cut
            .take_if(|(round_trip, _)| *round_trip == round_trips)?;
        plan.has_cut = true;
        Some(cut)
    }

    /// Waits until the connection may forward data.
    async fn until_forwarding(&self, id: u64) {
        let mut control = self.control.subscribe();
        let is_open = |control: &Control| !control.is_frozen && id >= control.blackholed_below;
        if control.wait_for(is_open).await.is_err() {
            pending().await
        }
    }

    async fn until_closed(&self, id: u64) {
        let mut control = self.control.subscribe();
        let _ = control.wait_for(|control| id < control.closed_below).await;
    }
}

async fn accept(listener: UnixListener, shared: Arc<Shared>) {
    while let Ok((client, _)) = listener.accept().await {
        let mut id = 0;
        shared.control.send_modify(|control| {
            id = control.next_id;
            control.next_id += 1;
            control.refused += u32::from(control.is_refusing);
        });
        if !shared.control.borrow().is_refusing {
            tokio::spawn(connect(client, Arc::clone(&shared), id));
        }
    }
}

async fn connect(client: UnixStream, shared: Arc<Shared>, id: u64) {
    // If the server is down, dropping `client` closes its connection.
    let Ok(server) = UnixStream::connect(&shared.server).await else {
        return;
    };
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    // Set when the response to the current round trip must be dropped.
    let is_cut = AtomicBool::new(false);
    tokio::select! {
        _ = forward_requests(from_client, to_server, &shared, id, &is_cut) => {}
        _ = forward_responses(from_server, to_client, &shared, id, &is_cut) => {}
        () = shared.until_closed(id) => {}
    }
}

/// Forwards the client's messages to the server.
async fn forward_requests(
    client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
    shared: &Shared,
    id: u64,
    is_cut: &AtomicBool,
) -> io::Result<()> {
    let mut client = BufReader::new(client);
    // The startup message has no tag.
    let startup = read_body(&mut client, Vec::new()).await?;
    shared.until_forwarding(id).await;
    server.write_all(&startup).await?;
    let mut has_pending_request = false;
    loop {
        let (tag, message) = read_message(&mut client).await?;
        // A round trip ends with Query, CopyDone, or a Sync that follows other messages. A lone
        // Sync is only a ping.
        let is_round_trip = matches!(tag, b'Q' | b'c') || (tag == b'S' && has_pending_request);
        has_pending_request = !matches!(tag, b'Q' | b'c' | b'S');
        let cut = if is_round_trip {
            shared.count_round_trip(&message)
        } else {
            None
        };
        if cut == Some(Cut::Before) {
            return Ok(());
        }
        if is_round_trip {
            let delay = shared.control.borrow().delay;
            tokio::time::sleep(delay).await;
        }
        shared.until_forwarding(id).await;
        is_cut.store(cut == Some(Cut::After), Ordering::SeqCst);
        server.write_all(&message).await?;
    }
}

/// Forwards the server's messages to the client. After a cut, discards the response and returns
/// once it is complete.
async fn forward_responses(
    server: impl AsyncRead + Unpin,
    mut client: impl AsyncWrite + Unpin,
    shared: &Shared,
    id: u64,
    is_cut: &AtomicBool,
) -> io::Result<()> {
    let mut server = BufReader::new(server);
    loop {
        let (tag, message) = read_message(&mut server).await?;
        if !is_cut.load(Ordering::SeqCst) {
            shared.until_forwarding(id).await;
            client.write_all(&message).await?;
        } else if matches!(tag, b'Z' | b'G') {
            // ReadyForQuery and CopyInResponse both end a response.
            return Ok(());
        }
    }
}

/// Reads a tagged message. Returns the tag and the complete message.
async fn read_message(from: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Vec<u8>)> {
    let tag = from.read_u8().await?;
    Ok((tag, read_body(from, vec![tag]).await?))
}

/// Appends a length prefix, which includes its own size, and the body to `message`.
async fn read_body(
    from: &mut (impl AsyncRead + Unpin),
    mut message: Vec<u8>,
) -> io::Result<Vec<u8>> {
    let length = from.read_u32().await?;
    message.extend(length.to_be_bytes());
    let start = message.len();
    message.resize(start + length as usize - 4, 0);
    from.read_exact(&mut message[start..]).await?;
    Ok(message)
}
