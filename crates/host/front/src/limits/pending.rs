//! The pending handshakes, ordered for eviction.

use limits::AddressKey;
use link::ConnectionId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

#[derive(Debug, Default)]
pub(super) struct PendingHandshakes {
    by_address: HashMap<AddressKey, BTreeSet<ConnectionId>>,
    /// The addresses, by their number of handshakes and the age of their oldest.
    ranking: BTreeMap<(usize, Reverse<ConnectionId>), AddressKey>,
    len: usize,
}

impl PendingHandshakes {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn insert(&mut self, address: AddressKey, connection: ConnectionId) {
        self.update(address, |connections| connections.insert(connection));
    }

    /// Does nothing if the handshake is not pending.
    pub(super) fn remove(&mut self, address: AddressKey, connection: ConnectionId) {
        self.update(address, |connections| connections.remove(&connection));
    }

    /// Removes the oldest handshake of the address that has the most.
    pub(super) fn evict(&mut self) -> Option<ConnectionId> {
        let (&(_, Reverse(connection)), &address) = self.ranking.last_key_value()?;
        self.remove(address, connection);
        Some(connection)
    }

    fn update(
        &mut self,
        address: AddressKey,
        change: impl FnOnce(&mut BTreeSet<ConnectionId>) -> bool,
    ) {
        let rank = |set: &BTreeSet<ConnectionId>| Some((set.len(), Reverse(*set.first()?)));
        let mut connections = self.by_address.remove(&address).unwrap_or_default();
        if let Some(rank) = rank(&connections) {
            self.ranking.remove(&rank);
        }
        self.len -= connections.len();
        change(&mut connections);
        self.len += connections.len();
        if let Some(rank) = rank(&connections) {
            self.ranking.insert(rank, address);
            self.by_address.insert(address, connections);
        }
    }
}
