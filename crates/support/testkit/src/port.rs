//! Reserves TCP ports for the servers that tests start.

use std::net::Ipv4Addr;

use tokio::net::TcpSocket;

/// Binds a port without listening. The kernel then assigns it to no other socket, but a server that
/// asks for it by number can listen on it.
pub fn reserve_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    socket
}
