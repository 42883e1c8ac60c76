//! Asks Linux how much of a connection's output is unacknowledged (`sock_diag(7)`). The `ioctl` for
//! that has no safe wrapper.

#[cfg(target_os = "linux")]
pub(super) use linux::SendQueues;

/// Other systems give no answer.
#[cfg(not(target_os = "linux"))]
pub(super) struct SendQueues;

#[cfg(not(target_os = "linux"))]
impl SendQueues {
    pub(super) fn open() -> SendQueues {
        SendQueues
    }

    pub(super) fn length(&self, _: &tokio::net::TcpStream) -> Option<usize> {
        None
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use std::net::{IpAddr, SocketAddr};
    use std::os::fd::OwnedFd;

    use parking_lot::Mutex;
    use rustix::net::{
        AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send,
        socket_with, sockopt,
    };
    use tokio::net::TcpStream;

    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    /// An `nlmsghdr` and an `inet_diag_req_v2`.
    const REQUEST_BYTES: u32 = 72;
    /// The offset of `idiag_wqueue` in the answer.
    const WQUEUE: usize = 76;

    /// `None` inside a sandbox that forbids netlink.
    pub(in super::super) struct SendQueues(Option<Mutex<OwnedFd>>);

    impl SendQueues {
        pub(in super::super) fn open() -> SendQueues {
            let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
            let protocol = Some(netlink::SOCK_DIAG);
            let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, protocol);
            let socket = socket.inspect_err(|error| {
                tracing::warn!(%error, "cannot measure unacknowledged output; allow AF_NETLINK sockets");
            });
            SendQueues(socket.ok().map(Mutex::new))
        }

        /// The bytes that were written to `tcp` and are not acknowledged, whether sent or not.
        pub(in super::super) fn length(&self, tcp: &TcpStream) -> Option<usize> {
            let socket = self.0.as_ref()?;
            let cookie = sockopt::socket_cookie(tcp).ok()?;
            let request = request(tcp.local_addr().ok()?, tcp.peer_addr().ok()?, cookie);

            // The kernel answers before `send` returns.
            let socket = socket.lock();
            send(&*socket, &request, SendFlags::empty()).ok()?;
            let mut answer = [0; WQUEUE + 4];
            let (length, _) = recv(&*socket, &mut answer, RecvFlags::empty()).ok()?;
            if length < answer.len() || answer[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
                return None;
            }
            Some(u32::from_ne_bytes(*answer.last_chunk()?) as usize)
        }
    }

    fn request(local: SocketAddr, peer: SocketAddr, cookie: u64) -> Vec<u8> {
        let address = |address: SocketAddr| match address.ip() {
            IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
            IpAddr::V6(ip) => ip.octets(),
        };
        let family = match local {
            SocketAddr::V4(_) => AddressFamily::INET,
            SocketAddr::V6(_) => AddressFamily::INET6,
        };
        let sequence_and_port = [0; 8];
        let all_states = [0xff; 4];
        let any_interface = [0; 4];
        [
            &REQUEST_BYTES.to_ne_bytes()[..],
            &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
            &NLM_F_REQUEST.to_ne_bytes(),
            &sequence_and_port,
            &[family.as_raw() as u8, IPPROTO_TCP, 0, 0],
            &all_states,
            &local.port().to_be_bytes(),
            &peer.port().to_be_bytes(),
            &address(local),
            &address(peer),
            &any_interface,
            &(cookie as u32).to_ne_bytes(),
            &((cookie >> 32) as u32).to_ne_bytes(),
        ]
        .concat()
    }
}
