//! Decides which socket gives way in a full process.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;

/// An account with no more sockets than two devices open never loses one to a newcomer.
const PROTECTED_SOCKETS: usize = 32;

/// Sockets grouped by the account that they count against. A lower id means an older socket.
#[derive(Debug)]
pub struct SocketRanking<K> {
    accounts: HashMap<u64, K>,
    by_account: HashMap<K, BTreeSet<u64>>,
    /// The accounts, by their number of sockets and the age of their oldest.
    ranking: BTreeMap<(usize, Reverse<u64>), K>,
}

impl<K> Default for SocketRanking<K> {
    fn default() -> SocketRanking<K> {
        SocketRanking {
            accounts: HashMap::new(),
            by_account: HashMap::new(),
            ranking: BTreeMap::new(),
        }
    }
}

impl<K: Copy + Eq + Hash> SocketRanking<K> {
    /// The number of sockets.
    pub fn count(&self) -> usize {
        self.accounts.len()
    }

    /// Adds a socket, or moves it to another account.
    pub fn insert(&mut self, account: K, socket: u64) {
        self.remove(socket);
        self.accounts.insert(socket, account);
        self.update(account, |sockets| sockets.insert(socket));
    }

    /// Does nothing if the socket is absent.
    pub fn remove(&mut self, socket: u64) {
        if let Some(account) = self.accounts.remove(&socket) {
            self.update(account, |sockets| sockets.remove(&socket));
        }
    }

    /// The number of one account's sockets.
    pub fn count_of(&self, account: &K) -> usize {
        self.by_account.get(account).map_or(0, BTreeSet::len)
    }

    /// The most sockets that any account has.
    pub fn largest(&self) -> usize {
        self.ranking
            .last_key_value()
            .map_or(0, |((sockets, _), _)| *sockets)
    }

    /// The account that has the most sockets and their number, if it is over its share of a process
    /// with room for `capacity`.
    pub fn over_share(&self, capacity: usize) -> Option<(K, usize)> {
        let (&(sockets, _), &account) = self.ranking.last_key_value()?;
        (sockets > PROTECTED_SOCKETS.min(1 + capacity / 16)).then_some((account, sockets))
    }

    /// Makes room in a full process for a new socket of `account`, which is `None` if it is not
    /// known yet. Returns the socket to close, or `None` if the new one must be refused. Otherwise
    /// the sockets of the heaviest accounts would displace each other without end.
    pub fn evict_for(&mut self, account: Option<K>, capacity: usize) -> Option<u64> {
        let (_, most) = self.over_share(capacity)?;
        let own = account.map_or(0, |account| self.count_of(&account));
        (own + 1 < most).then(|| self.evict())?
    }

    /// Removes the oldest socket of the account that has the most.
    pub fn evict(&mut self) -> Option<u64> {
        let (&(_, Reverse(socket)), _) = self.ranking.last_key_value()?;
        self.remove(socket);
        Some(socket)
    }

    fn update(&mut self, account: K, change: impl FnOnce(&mut BTreeSet<u64>) -> bool) {
        let rank = |set: &BTreeSet<u64>| Some((set.len(), Reverse(*set.first()?)));
        let mut sockets = self.by_account.remove(&account).unwrap_or_default();
        if let Some(rank) = rank(&sockets) {
            self.ranking.remove(&rank);
        }
        change(&mut sockets);
        if let Some(rank) = rank(&sockets) {
            self.ranking.insert(rank, account);
            self.by_account.insert(account, sockets);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_socket_of_the_largest_account_goes_first() {
        let mut ranking = SocketRanking::default();
        for (socket, account) in (0..).zip("abbbc".chars()) {
            ranking.insert(account, socket);
        }
        assert_eq!(
            (ranking.over_share(16), ranking.over_share(32)),
            (Some(('b', 3)), None)
        );
        ranking.insert('c', 1);
        let order: Vec<_> = std::iter::from_fn(|| ranking.evict()).collect();
        assert_eq!((order, ranking.count()), (vec![1, 2, 0, 3, 4], 0));
    }
}
