//! A TCP proxy that simulates network partitions.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::node::reserve_port;

#[derive(Clone)]
pub(super) enum Upstream {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Open,
    Blackhole,
    OneWay,
    Reset,
    /// Like `Reset`, for the connections of one process.
    ResetFrom(u32),
    /// Closes a connection when an HTTP request to write outside `host/` arrives on it.
    OnlyHostWrites,
}

/// Forwards connections to one server. Dropping it closes them.
pub struct Proxy {
    address: SocketAddr,
    state: watch::Sender<State>,
    acceptor: JoinHandle<()>,
}

impl Proxy {
    pub(super) fn start(upstream: Upstream) -> Proxy {
        let listener = reserve_port().listen(1024).unwrap();
        let address = listener.local_addr().unwrap();
        let (state, receiver) = watch::channel(State::Open);
        let acceptor = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, upstream.clone(), receiver.clone()));
            }
        });
        Proxy {
            address,
            state,
            acceptor,
        }
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Forwards nothing, not even a close. Delayed bytes arrive after [`Proxy::heal`].
    pub fn blackhole(&self) {
        self.state.send_replace(State::Blackhole);
    }

    /// Forwards requests, but no replies until [`Proxy::heal`].
    pub fn hold_replies(&self) {
        self.state.send_replace(State::OneWay);
    }

    /// Closes current and new connections until [`Proxy::heal`].
    pub fn reset(&self) {
        self.state.send_replace(State::Reset);
    }

    /// Like [`Proxy::reset`], but only for the connections of the process `pid`.
    pub fn reset_from(&self, pid: u32) {
        self.state.send_replace(State::ResetFrom(pid));
    }

    /// In front of a bucket: fails the writes of segments and files until [`Proxy::heal`].
    pub fn reject_space_writes(&self) {
        self.state.send_replace(State::OnlyHostWrites);
    }

    /// Ends the partition.
    pub fn heal(&self) {
        self.state.send_replace(State::Open);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.acceptor.abort();
    }
}

async fn serve(client: TcpStream, upstream: Upstream, mut state: watch::Receiver<State>) {
    let Ok(peer) = client.peer_addr() else { return };
    let mut forwarding = pin!(forward(client, upstream, state.clone()));
    loop {
        let current = *state.borrow_and_update();
        if current == State::Reset
            || matches!(current, State::ResetFrom(pid) if owns_port(pid, peer.port()))
        {
            return;
        }
        tokio::select! {
            biased;
            changed = state.changed() => if changed.is_err() { return },
            _ = &mut forwarding, if current != State::Blackhole => return,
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

async fn forward(
    client: TcpStream,
    upstream: Upstream,
    state: watch::Receiver<State>,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    match upstream {
        Upstream::Tcp(address) => {
            let server = TcpStream::connect(address).await?;
            server.set_nodelay(true)?;
            relay(client, server, state).await
        }
        Upstream::Unix(path) => relay(client, UnixStream::connect(path).await?, state).await,
    }
}

async fn relay(
    client: TcpStream,
    server: impl AsyncRead + AsyncWrite,
    mut state: watch::Receiver<State>,
) -> io::Result<()> {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_server, mut to_server) = split(server);
    let filter = state.clone();
    let requests = async {
        let mut buffer = vec![0; 16 << 10];
        while let count @ 1.. = from_client.read(&mut buffer).await? {
            if *filter.borrow() == State::OnlyHostWrites && buffer.starts_with(b"PUT /") {
                let head = String::from_utf8_lossy(&buffer[..count]);
                if !head
                    .lines()
                    .next()
                    .is_some_and(|line| line.contains("/host/"))
                {
                    return Err(io::ErrorKind::PermissionDenied.into());
                }
            }
            to_server.write_all(&buffer[..count]).await?;
        }
        to_server.shutdown().await
    };
    let replies = async {
        let mut buffer = vec![0; 16 << 10];
        loop {
            let count = from_server.read(&mut buffer).await?;
            let _ = state.wait_for(|state| *state != State::OneWay).await;
            if count == 0 {
                return to_client.shutdown().await;
            }
            to_client.write_all(&buffer[..count]).await?;
        }
    };
    tokio::try_join!(requests, replies).map(drop)
}
