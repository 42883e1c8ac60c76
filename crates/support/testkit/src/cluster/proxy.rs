//! A TCP proxy that simulates network partitions.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;

use tokio::io::copy_bidirectional;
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
    let mut forwarding = pin!(forward(client, upstream));
    loop {
        let current = *state.borrow_and_update();
        if current == State::Reset {
            return;
        }
        tokio::select! {
            biased;
            changed = state.changed() => if changed.is_err() { return },
            _ = &mut forwarding, if current == State::Open => return,
        }
    }
}

async fn forward(mut client: TcpStream, upstream: Upstream) -> io::Result<(u64, u64)> {
    client.set_nodelay(true)?;
    match upstream {
        Upstream::Tcp(address) => {
            let mut server = TcpStream::connect(address).await?;
            server.set_nodelay(true)?;
            copy_bidirectional(&mut client, &mut server).await
        }
        Upstream::Unix(path) => {
            copy_bidirectional(&mut client, &mut UnixStream::connect(path).await?).await
        }
    }
}
