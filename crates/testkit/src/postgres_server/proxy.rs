//! What stands between a store and its Postgres, and fails as it is told to.
//!
//! It passes on what both say, and understands enough of it to know the client's **steps**:
//! what it sends and waits for an answer to.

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

/// The name Postgres' clients look for in a folder.
const SOCKET: &str = ".s.PGSQL.5432";

/// Where a connection is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// The server never hears the step.
    Before,
    /// The server has done it, and the client isn't told.
    After,
}

/// See the module's documentation. Gone when it is dropped, with its connections.
pub struct Proxy {
    folder: TempDir,
    shared: Arc<Shared>,
    accepting: JoinHandle<()>,
}

struct Shared {
    server: PathBuf,
    way: watch::Sender<Way>,
    counted: Mutex<Counted>,
}

/// What becomes of connections, by their numbers.
#[derive(Clone, Copy, Debug, Default)]
struct Way {
    is_frozen: bool,
    refuses: bool,
    /// Since it does.
    refused: u32,
    delay: Duration,
    /// Those below it are closed.
    ended: u64,
    /// Those below it pass nothing on any more.
    stranded: u64,
    /// The next one's.
    next: u64,
}

#[derive(Default)]
struct Counted {
    steps: u32,
    cut: Option<(u32, Cut)>,
    /// The next commit's answer is lost.
    loses_a_commit: bool,
    has_cut: bool,
}

impl Proxy {
    /// One that passes everything on.
    pub fn start(server: &Server) -> Proxy {
        let folder = tempfile::tempdir().unwrap();
        let shared = Arc::new(Shared {
            server: server.folder.path().join(SOCKET),
            way: watch::Sender::default(),
            counted: Mutex::default(),
        });
        let listener = UnixListener::bind(folder.path().join(SOCKET)).unwrap();
        let accepting = tokio::spawn(accept(listener, Arc::clone(&shared)));
        Proxy {
            folder,
            shared,
            accepting,
        }
    }

    /// The address of the server's one database, through here.
    pub fn url(&self) -> String {
        let folder: &Path = self.folder.path();
        let folder = folder.to_str().unwrap();
        format!("postgres://{LOGIN}@localhost/postgres?host={folder}&sslmode=disable")
    }

    /// Cuts the connection that takes the `step`th step from now on, counted from 1; once.
    pub fn cut_at(&self, step: u32, cut: Cut) {
        *self.shared.counted() = Counted {
            cut: Some((step, cut)),
            ..Counted::default()
        };
    }

    /// Cuts nothing any more. Whether what was to be cut was.
    pub fn has_cut(&self) -> bool {
        std::mem::take(&mut *self.shared.counted()).has_cut
    }

    /// Cuts the connection of the next transaction that is committed, after it is: the client
    /// isn't told.
    pub fn lose_a_commit(&self) {
        *self.shared.counted() = Counted {
            loses_a_commit: true,
            ..Counted::default()
        };
    }

    /// Takes every connection and everything said, and passes nothing on.
    pub fn freeze(&self) {
        self.shared.way.send_modify(|way| way.is_frozen = true);
    }

    /// Passes on what was said meanwhile, and all that comes.
    pub fn thaw(&self) {
        self.shared.way.send_modify(|way| way.is_frozen = false);
    }

    /// Passes nothing on any more of the connections there are, nor closes them: as when a
    /// server's machine is gone and another has its address.
    pub fn strand(&self) {
        self.shared.way.send_modify(|way| way.stranded = way.next);
    }

    /// Closes all connections, and each that comes.
    pub fn refuse(&self) {
        self.shared.way.send_modify(|way| {
            way.refuses = true;
            way.ended = way.next;
        });
    }

    /// Waits until a connection was closed because all are.
    pub async fn until_refused(&self) {
        let mut way = self.shared.way.subscribe();
        let _ = way.wait_for(|way| way.refused > 0).await;
    }

    /// Takes connections again.
    pub fn admit(&self) {
        self.shared.way.send_modify(|way| {
            way.refuses = false;
            way.refused = 0;
        });
    }

    /// Has the server hear each step so much later.
    pub fn delay(&self, delay: Duration) {
        self.shared.way.send_modify(|way| way.delay = delay);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
        self.shared.way.send_modify(|way| way.ended = way.next);
    }
}

impl Shared {
    fn counted(&self) -> MutexGuard<'_, Counted> {
        self.counted.lock().unwrap()
    }

    /// Counts a step, and says whether the connection is to be cut at it.
    fn count(&self, message: &[u8]) -> Option<Cut> {
        let mut counted = self.counted();
        counted.steps += 1;
        if counted.loses_a_commit && message.ends_with(b"COMMIT\0") {
            counted.loses_a_commit = false;
            counted.has_cut = true;
            return Some(Cut::After);
        }
        let steps = counted.steps;
        let (_, cut) = counted.cut.take_if(|(step, _)| *step == steps)?;
        counted.has_cut = true;
        Some(cut)
    }

    /// Waits until a connection passes things on.
    async fn open(&self, number: u64) {
        let mut way = self.way.subscribe();
        let is_open = |way: &Way| !way.is_frozen && number >= way.stranded;
        if way.wait_for(is_open).await.is_err() {
            pending().await
        }
    }

    async fn ended(&self, number: u64) {
        let mut way = self.way.subscribe();
        let _ = way.wait_for(|way| number < way.ended).await;
    }
}

async fn accept(listener: UnixListener, shared: Arc<Shared>) {
    while let Ok((client, _)) = listener.accept().await {
        let mut number = 0;
        shared.way.send_modify(|way| {
            number = way.next;
            way.next += 1;
            way.refused += u32::from(way.refuses);
        });
        if !shared.way.borrow().refuses {
            tokio::spawn(connect(client, Arc::clone(&shared), number));
        }
    }
}

async fn connect(client: UnixStream, shared: Arc<Shared>, number: u64) {
    // Where nobody takes it, the client finds its connection closed.
    let Ok(server) = UnixStream::connect(&shared.server).await else {
        return;
    };
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    // The last step's answer is not for the client.
    let is_cut = AtomicBool::new(false);
    tokio::select! {
        _ = up(from_client, to_server, &shared, number, &is_cut) => {}
        _ = down(from_server, to_client, &shared, number, &is_cut) => {}
        () = shared.ended(number) => {}
    }
}

/// Passes on what the client says.
async fn up(
    client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
    shared: &Shared,
    number: u64,
    is_cut: &AtomicBool,
) -> io::Result<()> {
    let mut client = BufReader::new(client);
    // The first message has no tag.
    let first = rest(&mut client, Vec::new()).await?;
    shared.open(number).await;
    server.write_all(&first).await?;
    let mut asks = false;
    loop {
        let (tag, message) = message(&mut client).await?;
        // Query, CopyDone, and a Sync after anything else. One alone only tries the connection.
        let is_step = matches!(tag, b'Q' | b'c') || (tag == b'S' && asks);
        asks = !matches!(tag, b'Q' | b'c' | b'S');
        let cut = if is_step {
            shared.count(&message)
        } else {
            None
        };
        if cut == Some(Cut::Before) {
            return Ok(());
        }
        if is_step {
            let delay = shared.way.borrow().delay;
            tokio::time::sleep(delay).await;
        }
        shared.open(number).await;
        is_cut.store(cut == Some(Cut::After), Ordering::SeqCst);
        server.write_all(&message).await?;
    }
}

/// Passes on what the server says, until the answer that nobody is to hear is complete.
async fn down(
    server: impl AsyncRead + Unpin,
    mut client: impl AsyncWrite + Unpin,
    shared: &Shared,
    number: u64,
    is_cut: &AtomicBool,
) -> io::Result<()> {
    let mut server = BufReader::new(server);
    loop {
        let (tag, message) = message(&mut server).await?;
        if !is_cut.load(Ordering::SeqCst) {
            shared.open(number).await;
            client.write_all(&message).await?;
        } else if matches!(tag, b'Z' | b'G') {
            // Ready for what comes next: a query, or what is to be copied in.
            return Ok(());
        }
    }
}

/// A message with its tag.
async fn message(from: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Vec<u8>)> {
    let tag = from.read_u8().await?;
    Ok((tag, rest(from, vec![tag]).await?))
}

/// Reads a length, which counts itself, and what it is the length of.
async fn rest(from: &mut (impl AsyncRead + Unpin), mut message: Vec<u8>) -> io::Result<Vec<u8>> {
    let length = from.read_u32().await?;
    message.extend(length.to_be_bytes());
    let start = message.len();
    message.resize(start + length as usize - 4, 0);
    from.read_exact(&mut message[start..]).await?;
    Ok(message)
}
