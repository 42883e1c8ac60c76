//! The limit on HTTP connections. In a full process, the address that has the most gives way.

use std::collections::HashMap;
use std::sync::Arc;

use limits::{AddressKey, SocketRanking};
use parking_lot::Mutex;
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};

use crate::config::Limits;
use crate::limits::sockets::Rejection;

/// The connections that are not sync sockets. Addresses are counted by [site](AddressKey::site).
#[derive(Debug)]
pub(crate) struct HttpConnections {
    capacity: usize,
    max_per_address: usize,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    last_id: u64,
    open: HashMap<u64, CancellationToken>,
    /// The connections that have a client. A proxy's has one only during a request.
    ranking: SocketRanking<AddressKey>,
}

/// One connection's slot, released on drop.
#[derive(Debug)]
pub(crate) struct HttpPermit {
    connections: Arc<HttpConnections>,
    id: u64,
    evicted: CancellationToken,
}

impl HttpConnections {
    pub(crate) fn new(limits: &Limits) -> HttpConnections {
        HttpConnections {
            capacity: limits.http_connections,
            max_per_address: limits.http_connections_per_address,
            inner: Mutex::default(),
        }
    }

    /// Registers a connection of `client`, or of a proxy. Also returns whether that evicted
    /// another.
    pub(crate) fn try_acquire(
        self: &Arc<Self>,
        client: Option<AddressKey>,
    ) -> Result<(HttpPermit, bool), Rejection> {
        let mut inner = self.inner.lock();
        let client = client.map(AddressKey::site);
        let own = client.map_or(0, |client| inner.ranking.count_of(&client));
        let is_full = inner.open.len() >= self.capacity;
        if is_full && inner.ranking.largest() <= own + 1 {
            return Err(Rejection::Full);
        }
        if client.is_some() && own >= self.max_per_address {
            return Err(Rejection::Address);
        }
        if is_full && let Some(victim) = inner.ranking.evict().and_then(|id| inner.open.remove(&id))
        {
            victim.cancel();
        }
        inner.last_id += 1;
        let id = inner.last_id;
        let evicted = CancellationToken::new();
        inner.open.insert(id, evicted.clone());
        if let Some(client) = client {
            inner.ranking.insert(client, id);
        }
        Ok((
            HttpPermit {
                connections: Arc::clone(self),
                id,
                evicted,
            },
            is_full,
        ))
    }
}

impl HttpPermit {
    /// Counts a proxy's connection against `client`, unless that has too many requests.
    pub(crate) fn try_assign(&self, client: AddressKey) -> bool {
        let mut inner = self.connections.inner.lock();
        let is_allowed = inner.ranking.count_of(&client.site()) < self.connections.max_per_address;
        if is_allowed && inner.open.contains_key(&self.id) {
            inner.ranking.insert(client.site(), self.id);
        }
        is_allowed
    }

    /// Keeps the slot, but no longer counts it against a client or evicts it.
    pub(crate) fn unassign(&self) {
        self.connections.inner.lock().ranking.remove(self.id);
    }

    /// Resolves when the connection must close.
    pub(crate) fn evicted(&self) -> WaitForCancellationFuture<'_> {
        self.evicted.cancelled()
    }
}

impl Drop for HttpPermit {
    fn drop(&mut self) {
        self.unassign();
        self.connections.inner.lock().open.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn the_site_with_the_most_connections_gives_way() {
        let limits = Limits {
            http_connections: 4,
            ..Limits::default()
        };
        let connections = Arc::new(HttpConnections::new(&limits));
        let connect =
            |address: &str| connections.try_acquire(Some(AddressKey::of(address.parse().unwrap())));
        let heavy =
            [1, 2, 3, 4].map(|subnet| connect(&format!("2001:db8:0:{subnet}::1")).unwrap().0);
        assert_eq!(connect("2001:db8:0:5::1").err(), Some(Rejection::Full));
        let light = [(); 2].map(|()| connect("192.0.2.1").unwrap());
        assert_eq!(connect("192.0.2.1").err(), Some(Rejection::Full));
        let is_evicted = |permit: &HttpPermit| permit.evicted().now_or_never().is_some();
        assert_eq!(heavy.each_ref().map(is_evicted), [true, true, false, false]);
        assert!(!is_evicted(&light[0].0));
    }
}
