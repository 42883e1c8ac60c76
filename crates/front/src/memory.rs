//! All messages in memory, of all sockets: how much there may be, and whose go when there
//! is too much (04 §7.2).
//!
//! A socket is ended for what its peer keeps here: a message it doesn't finish, what it doesn't
//! take, and messages that wait since it asked for more than it may. Others wait for the host, and
//! end nobody.

use crate::address::AddressKey;
use crate::config::Limits;
use crate::mailbox::{Mailbox, Order};
use crate::metrics::FrontMetrics;
use link::ConnectionId;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct MessageMemory {
    limit: usize,
    limit_per_address: usize,
    /// Peers that keep less than this can't fill the memory, however many they are.
    even_part: usize,
    inner: Mutex<Inner>,
    metrics: FrontMetrics,
}

#[derive(Debug, Default)]
struct Inner {
    total: usize,
    /// The part of `total` that the host frees without any action by a peer.
    backlog: usize,
    addresses: HashMap<AddressKey, AddressUse>,
    /// The addresses with heavy sockets, by what these keep.
    heaviest: BTreeSet<(usize, AddressKey)>,
    /// The socket that was told to end, until it did: one at a time, since its memory
    /// comes back only then.
    ending: Option<ConnectionId>,
}

#[derive(Debug, Default)]
struct AddressUse {
    bytes: usize,
    backlog: usize,
    /// Sockets whose peer keeps an even part or more. Only these are ended.
    heavy: HashMap<ConnectionId, (Weight, Arc<Mailbox>)>,
    /// What the heavy ones keep: of unfinished messages, and of all else.
    unfinished: usize,
    others: usize,
}

/// What a socket's messages take, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Weight {
    /// The peer's whole messages that the host isn't done with.
    pub(crate) held: usize,
    /// Whether they wait for the peer's own allowance, and not for the host.
    pub(crate) is_held_up: bool,
    /// What came of one that isn't whole.
    pub(crate) unfinished: usize,
    /// Since when it isn't.
    pub(crate) unfinished_since: Option<Instant>,
    /// What waits to be sent.
    pub(crate) unsent: usize,
}

/// One socket's share. Gives everything back when it goes.
#[derive(Debug)]
pub(crate) struct MemoryShare {
    memory: Arc<MessageMemory>,
    connection: ConnectionId,
    address: AddressKey,
    mailbox: Arc<Mailbox>,
    weight: Weight,
}

impl Weight {
    fn bytes(&self) -> usize {
        self.held + self.unfinished + self.unsent
    }

    /// What it is the peer's turn to free, beside an unfinished message.
    fn others(&self) -> usize {
        self.unsent + if self.is_held_up { self.held } else { 0 }
    }

    /// What it is the peer's turn to free.
    fn kept(&self) -> usize {
        self.unfinished + self.others()
    }
}

impl MessageMemory {
    pub(crate) fn new(limits: &Limits, metrics: FrontMetrics) -> Self {
        Self {
            limit: limits.message_memory,
            limit_per_address: limits.message_memory_per_address,
            even_part: (limits.message_memory / limits.sockets.max(1)).max(1),
            inner: Mutex::default(),
            metrics,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether there is no room for another socket's messages.
    pub(crate) fn is_full(&self) -> bool {
        self.lock().total >= self.limit
    }

    pub(crate) fn share(
        self: &Arc<Self>,
        connection: ConnectionId,
        address: AddressKey,
        mailbox: Arc<Mailbox>,
    ) -> MemoryShare {
        MemoryShare {
            memory: Arc::clone(self),
            connection,
            address,
            mailbox,
            weight: Weight::default(),
        }
    }

    /// Where all is full, tells a socket of the address that keeps most to end; where only
    /// `address` has too much, one of its own.
    fn make_room(&self, mut inner: MutexGuard<'_, Inner>, address: AddressKey) {
        if inner.ending.is_some() {
            return;
        }
        let pays = if inner.total >= self.limit {
            inner.heaviest.last().map(|(_, heaviest)| *heaviest)
        } else {
            (inner.of(address) >= self.limit_per_address).then_some(address)
        };
        // Backpressure interrupts honest uploads in mid-message. They resume once the backlog drains.
        let will_drain = |of: &AddressUse| {
            let (pinned, limit) = match inner.total >= self.limit {
                true => (inner.total - inner.backlog, self.limit),
                false => (of.bytes - of.backlog, self.limit_per_address),
            };
            of.unfinished > of.others && pinned < limit / 4 * 3
        };
        let goes = pays
            .and_then(|pays| inner.addresses.get(&pays))
            .filter(|of| !will_drain(of))
            .and_then(AddressUse::next_to_go);
        if let Some((connection, mailbox)) = goes {
            inner.ending = Some(connection);
            drop(inner);
            mailbox.order(Order::Drop);
            self.metrics.limit_took_effect("message_memory");
        }
    }
}

impl Inner {
    fn of(&self, address: AddressKey) -> usize {
        self.addresses.get(&address).map_or(0, |of| of.bytes)
    }

    /// Counts a socket as weighing `to`.
    fn change(&mut self, share: &MemoryShare, to: Weight) {
        let from = share.weight;
        let address = share.address;
        self.total = (self.total + to.bytes()).saturating_sub(from.bytes());
        let of_address = self.addresses.entry(address).or_default();
        of_address.bytes = (of_address.bytes + to.bytes()).saturating_sub(from.bytes());
        let backlog = |weight: Weight| match weight.others() < share.memory.even_part {
            true => weight.held,
            false => 0,
        };
        self.backlog = self.backlog + backlog(to) - backlog(from);
        of_address.backlog = of_address.backlog + backlog(to) - backlog(from);
        let kept = of_address.kept();
        of_address.set_heavy(share, to);
        let keeps = of_address.kept();
        if of_address.bytes == 0 {
            self.addresses.remove(&address);
        }
        if keeps != kept {
            self.heaviest.remove(&(kept, address));
            if keeps > 0 {
                self.heaviest.insert((keeps, address));
            }
        }
    }
}

impl AddressUse {
    /// What its heavy sockets keep.
    fn kept(&self) -> usize {
        self.unfinished + self.others
    }

    fn set_heavy(&mut self, share: &MemoryShare, weight: Weight) {
        if let Some((was, _)) = self.heavy.remove(&share.connection) {
            self.unfinished -= was.unfinished;
            self.others -= was.others();
        }
        if weight.kept() >= share.memory.even_part {
            self.unfinished += weight.unfinished;
            self.others += weight.others();
            let entry = (weight, Arc::clone(&share.mailbox));
            self.heavy.insert(share.connection, entry);
        }
    }

    /// The socket to end: the one with the oldest unfinished message if it is mostly such
    /// that fill the memory, and else the one that keeps most.
    fn next_to_go(&self) -> Option<(ConnectionId, Arc<Mailbox>)> {
        let heavy = self.heavy.iter();
        let goes = if self.unfinished > self.others {
            heavy
                .filter(|(_, (weight, _))| weight.unfinished > 0)
                .min_by_key(|(connection, (weight, _))| (weight.unfinished_since, **connection))
        } else {
            heavy.max_by_key(|(connection, (weight, _))| (weight.kept(), **connection))
        };
        goes.map(|(connection, (_, mailbox))| (*connection, Arc::clone(mailbox)))
    }
}

impl MemoryShare {
    /// What the socket's messages weigh now.
    pub(crate) fn set(&mut self, weight: Weight) {
        if weight == self.weight {
            return;
        }
        let mut inner = self.memory.lock();
        inner.change(self, weight);
        self.weight = weight;
        self.memory.metrics.message_memory.set(inner.total as i64);
        self.memory.make_room(inner, self.address);
    }

    /// Whether the socket may be read: neither all sockets nor those of its address have too
    /// much.
    pub(crate) fn may_read(&self) -> bool {
        let inner = self.memory.lock();
        if inner.total < self.memory.limit && inner.of(self.address) < self.memory.limit_per_address
        {
            return true;
        }
        // The address may have had too much while a socket of another was ending.
        self.memory.make_room(inner, self.address);
        false
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        let mut inner = self.memory.lock();
        inner.change(self, Weight::default());
        if inner.ending == Some(self.connection) {
            inner.ending = None;
        }
        self.memory.metrics.message_memory.set(inner.total as i64);
        self.memory.make_room(inner, self.address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Room for 100 bytes, 60 of one address; an even part is 10.
    fn memory() -> Arc<MessageMemory> {
        let limits = Limits {
            message_memory: 100,
            message_memory_per_address: 60,
            sockets: 10,
            ..Limits::default()
        };
        let metrics = FrontMetrics::register(&prometheus::Registry::new()).unwrap();
        Arc::new(MessageMemory::new(&limits, metrics))
    }

    /// A socket of 192.0.2.`last`.
    fn socket(memory: &Arc<MessageMemory>, connection: u64, last: u8) -> MemoryShare {
        let address = AddressKey::of([192, 0, 2, last].into());
        memory.share(ConnectionId(connection), address, Arc::default())
    }

    fn unsent(bytes: usize) -> Weight {
        Weight {
            unsent: bytes,
            ..Weight::default()
        }
    }

    fn held(bytes: usize) -> Weight {
        Weight {
            held: bytes,
            ..Weight::default()
        }
    }

    fn held_up(bytes: usize) -> Weight {
        Weight {
            is_held_up: true,
            ..held(bytes)
        }
    }

    fn unfinished(bytes: usize, since: Instant) -> Weight {
        Weight {
            unfinished: bytes,
            unfinished_since: Some(since),
            ..Weight::default()
        }
    }

    fn is_told_to_end(share: &MemoryShare) -> bool {
        share.mailbox.ordered() == Some(Order::Drop)
    }

    #[test]
    fn full_of_output_the_heaviest_address_loses_its_heaviest_sockets_one_by_one() {
        let memory = memory();
        let mut greedy: Vec<_> = (0..3).map(|n| socket(&memory, n, 1)).collect();
        let mut single = socket(&memory, 3, 2);
        let mut other = socket(&memory, 4, 3);
        single.set(unsent(30));
        for (share, bytes) in greedy.iter_mut().zip([12, 15, 13]) {
            share.set(unsent(bytes));
        }
        other.set(held(29));
        assert!(other.may_read());
        // Whoever fills it up: it isn't the one that pays.
        other.set(held(44));
        assert!(memory.is_full());
        assert!(!other.may_read());
        let told = |greedy: &[MemoryShare]| greedy.iter().map(is_told_to_end).collect::<Vec<_>>();
        assert_eq!(told(&greedy), [false, true, false]);
        greedy.remove(1);
        // Enough is free as soon as it is gone, and nobody else has to go.
        assert!(other.may_read());
        assert_eq!(told(&greedy), [false, false]);
        // The address has less than the single socket of another by now.
        other.set(held(45));
        assert!(is_told_to_end(&single));
        assert_eq!(told(&greedy), [false, false]);
    }

    #[test]
    fn full_of_what_peers_may_not_ask_yet_the_heaviest_of_them_goes_and_nobody_else() {
        let memory = memory();
        let mut greedy: Vec<_> = (0..3).map(|n| socket(&memory, n, 1)).collect();
        let mut waiting = socket(&memory, 3, 2);
        waiting.set(held(50));
        for (share, bytes) in greedy.iter_mut().zip([16, 18, 16]) {
            share.set(held(bytes));
        }
        assert!(memory.is_full());
        assert!(!greedy.iter().any(is_told_to_end));
        greedy[0].set(held_up(16));
        assert!(is_told_to_end(&greedy[0]));
        greedy.remove(0);
        assert!(!memory.is_full());
        greedy[0].set(held_up(18));
        greedy[1].set(held_up(40));
        let told: Vec<_> = greedy.iter().map(is_told_to_end).collect();
        assert_eq!(told, [false, true]);
        assert!(!is_told_to_end(&waiting));
    }

    #[test]
    fn sockets_go_until_it_is_not_full_though_nobody_else_asks() {
        let memory = memory();
        let mut sockets: Vec<_> = (0..4u8).map(|n| socket(&memory, n.into(), n)).collect();
        for share in &mut sockets {
            share.set(unsent(40));
        }
        let mut ended = 0;
        while let Some(place) = sockets.iter().position(is_told_to_end) {
            assert!(memory.is_full());
            sockets.remove(place);
            ended += 1;
        }
        assert_eq!(ended, 2);
        assert!(!memory.is_full());
    }

    #[test]
    fn full_of_unfinished_messages_the_oldest_of_the_heaviest_address_goes() {
        let memory = memory();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut older = socket(&memory, 0, 1);
        older.set(unfinished(45, at(0)));
        let mut heaviest: Vec<_> = (1..4).map(|n| socket(&memory, n, 2)).collect();
        for (share, (bytes, since)) in heaviest.iter_mut().zip([(20, 3), (15, 1), (20, 2)]) {
            share.set(unfinished(bytes, at(since)));
        }
        assert!(memory.is_full());
        let told: Vec<_> = heaviest.iter().map(is_told_to_end).collect();
        assert_eq!(told, [false, true, false]);
        assert!(!is_told_to_end(&older));
    }

    #[test]
    fn an_upload_is_paused_and_not_dropped_while_the_backlog_can_drain() {
        // The limit of one address, then the global one.
        for (address, backlog) in [(1, 40), (2, 80)] {
            let memory = memory();
            let (mut upload, mut other) = (socket(&memory, 0, 1), socket(&memory, 1, address));
            other.set(held(backlog));
            upload.set(unfinished(20, Instant::now()));
            assert!(!upload.may_read() && !is_told_to_end(&upload));
            other.set(held(0));
            assert!(upload.may_read());
        }
    }

    #[test]
    fn an_address_has_its_own_share_and_pays_for_it_itself() {
        let memory = memory();
        let mut other = socket(&memory, 1, 2);
        other.set(unsent(35));
        let mut waiting = socket(&memory, 2, 1);
        waiting.set(held(40));
        let mut greedy = socket(&memory, 3, 1);
        greedy.set(unsent(20));
        assert!(other.may_read());
        assert!(!waiting.may_read());
        assert!(is_told_to_end(&greedy));
        assert!(!is_told_to_end(&other));
        assert!(!is_told_to_end(&waiting));
        drop(greedy);
        assert!(waiting.may_read());
    }

    #[test]
    fn nobody_is_ended_for_what_waits_for_the_host_or_for_less_than_an_even_part() {
        let memory = memory();
        let mut sockets: Vec<_> = (0..4u8).map(|n| socket(&memory, n.into(), n)).collect();
        for share in &mut sockets {
            share.set(Weight {
                held: 25,
                ..unsent(9)
            });
        }
        assert!(memory.is_full());
        assert!(!sockets[0].may_read());
        assert!(!sockets.iter().any(is_told_to_end));
        sockets[0].set(unsent(10));
        assert!(is_told_to_end(&sockets[0]));
    }
}
