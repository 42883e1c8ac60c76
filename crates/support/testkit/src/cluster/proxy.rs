//! A TCP proxy that simulates network partitions.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, split};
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
    let mut forwarding = pin!(forward(client, upstream, state.clone()));
    loop {
        let current = *state.borrow_and_update();
        if current == State::Reset {
            return;
        }
        tokio::select! {
            biased;
            changed = state.changed() => if changed.is_err() { return },
            _ = &mut forwarding, if current != State::Blackhole => return,
        }
    }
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
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (split(client), split(server));
    let requests = async {
        copy(&mut from_client, &mut to_server).await?;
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
