//! Reserves TCP ports for the servers that tests start.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

/// A loopback port that refuses connections until a server listens on it.
#[derive(Debug)]
pub struct ReservedPort {
    address: SocketAddr,
    _socket: Option<TcpSocket>,
}

impl ReservedPort {
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Binds a port without listening. Linux then assigns it to no other socket, but a server that
/// asks for it by number can listen on it.
///
/// macOS would refuse that server, so there the port is released at once. macOS assigns ports in
/// sequence, which makes an early reuse unlikely.
pub fn reserve_port() -> ReservedPort {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    ReservedPort {
        address: socket.local_addr().unwrap(),
        _socket: cfg!(target_os = "linux").then_some(socket),
    }
}
