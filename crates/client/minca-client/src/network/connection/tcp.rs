//! Opens a TCP connection to whichever address of a host answers.

use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::http::Uri;
use tower::{ServiceExt, service_fn};

use super::working_addresses::{in_preferred_order, note_working};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for each address of one family. It allows for two lost SYNs and a round trip of 2 s.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for all addresses of one family, unless there are more than two.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to `host`, which is a name or an IP address without brackets.
pub(super) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let too_slow = |_| io::Error::new(io::ErrorKind::TimedOut, "the name server does not answer");
    let lookup = timeout(LOOKUP_TIMEOUT, lookup_host((host, port))).await;
    let stream = connect_to_any(in_preferred_order(host, lookup.map_err(too_slow)??)).await?;
    if let Ok(address) = stream.peer_addr() {
        note_working(host, address);
    }
    Ok(stream)
}

/// Tries the IPv6 and the IPv4 addresses at the same time, and each family's addresses in turn.
async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let limit = connect_timeout(&addresses);
    let resolver = service_fn(move |_: Name| ready(io::Result::Ok(addresses.clone().into_iter())));
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.set_connect_timeout(Some(limit));
    connector.set_nodelay(true);

    // The resolver ignores the name, and its addresses have the port.
    let connected = connector.oneshot(Uri::from_static("http://resolved"));
    match connected.boxed().await {
        Ok(stream) => Ok(stream.into_inner()),
        Err(error) => {
            let cause = outbound::causes(&error).find_map(|cause| cause.downcast_ref());
            let kind = cause.map_or(io::ErrorKind::Other, io::Error::kind);
            Err(io::Error::new(kind, error))
        }
    }
}

/// The connector divides its timeout among a family's addresses. A fixed timeout would leave each
/// of many addresses too little time for a slow link.
fn connect_timeout(addresses: &[SocketAddr]) -> Duration {
    let ipv4 = addresses.iter().filter(|address| address.is_ipv4()).count();
    let largest_family = u32::try_from(ipv4.max(addresses.len() - ipv4)).unwrap_or(u32::MAX);
    MIN_CONNECT_TIMEOUT.max(ADDRESS_TIMEOUT * largest_family)
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// Returns a listener whose queue is full, so that the kernel drops further SYNs.
    async fn silent_listener() -> (TcpListener, Vec<TcpStream>) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(1).unwrap();
        let address = listener.local_addr().unwrap();
        let mut queued = Vec::new();
        while let Ok(stream) =
            timeout(Duration::from_millis(200), TcpStream::connect(address)).await
        {
            queued.push(stream.unwrap());
        }
        (listener, queued)
    }

    #[tokio::test]
    #[ignore = "slow: ./test core"]
    async fn an_address_that_does_not_answer_is_passed_over() {
        let (silent, _queued) = silent_listener().await;
        let working = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [&silent, &working].map(|listener| listener.local_addr().unwrap());

        let stream = connect_to_any(addresses.into()).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
        assert!(stream.nodelay().unwrap());
    }

    #[test]
    fn each_of_many_addresses_gets_its_full_time() {
        let mut addresses: Vec<SocketAddr> = vec!["192.0.2.1:443".parse().unwrap()];
        assert_eq!(connect_timeout(&addresses), MIN_CONNECT_TIMEOUT);
        addresses.extend(["[2001:db8::1]:443".parse::<SocketAddr>().unwrap(); 8]);
        assert_eq!(connect_timeout(&addresses) / 8, ADDRESS_TIMEOUT);
    }
}
