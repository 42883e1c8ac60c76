//! The memory budget for buffered messages, and its eviction policy (04 §7.2).
//!
//! A socket is evicted only for memory that its peer pins: incomplete messages, unread output, and
//! messages delayed by the peer's rate limit. A backlog at the host causes only backpressure.

use crate::config::Limits;
use crate::inbox::{CloseCommand, Inbox};
use crate::metrics::FrontMetrics;
use limits::AddressKey;
use link::ConnectionId;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;
use tokio::time::Instant;

/// The memory that a socket may need beside a message of the maximum size, in bytes.
const MESSAGE_SLACK: usize = 1 << 20;

/// The share that a worker has named for a socket. Request bodies and handshakes share `None`.
type Payer = Option<u64>;

#[derive(Debug)]
pub(crate) struct MemoryBudget {
    limit: usize,
    limit_per_address: usize,
    /// The eviction threshold in bytes. Sockets that each pin less cannot exhaust the budget.
    fair_share: usize,
    /// The most bytes that a device pins with one message.
    single_message: usize,
    inner: Mutex<Inner>,
    metrics: FrontMetrics,
}

#[derive(Debug, Default)]
struct Inner {
    total: usize,
    /// The part of `total` that the host frees without any action by a peer.
    backlog: usize,
    addresses: HashMap<AddressKey, AddressUsage>,
    /// The bytes that heavy sockets pin, by address, by payer, and by both.
    by_address: Ranking<AddressKey>,
    by_payer: Ranking<Payer>,
    by_payer_and_address: HashMap<Payer, Ranking<AddressKey>>,
    /// The socket being evicted. Evictions are serial, because memory is freed only when one
    /// completes.
    evicting: Option<ConnectionId>,
}

/// A total of bytes for each key, ordered by size. Keys without bytes have no entry.
#[derive(Debug)]
struct Ranking<K> {
    totals: HashMap<K, usize>,
    order: BTreeSet<(usize, K)>,
}

impl<K> Default for Ranking<K> {
    fn default() -> Self {
        Self {
            totals: HashMap::new(),
            order: BTreeSet::new(),
        }
    }
}

impl<K: Copy + Hash + Ord> Ranking<K> {
    /// Replaces `from` bytes of the key's total with `to` bytes.
    fn replace(&mut self, key: K, from: usize, to: usize) {
        let previous = self.totals.remove(&key).unwrap_or(0);
        self.order.remove(&(previous, key));

        let total = previous + to - from;
        if total > 0 {
            self.totals.insert(key, total);
            self.order.insert((total, key));
        }
    }

    fn heaviest(&self) -> Option<(usize, K)> {
        self.order.last().copied()
    }
}

#[derive(Debug, Default)]
struct AddressUsage {
    bytes: usize,
    backlog: usize,
    /// Sockets that pin at least a fair share. Only these are evicted.
    heavy: HashMap<ConnectionId, (MemoryUsage, Arc<Inbox>)>,
    /// Bytes that heavy sockets pin in incomplete messages.
    incomplete: usize,
    /// All other bytes that heavy sockets pin.
    other_pinned: usize,
}

/// The bytes that one socket's buffers have reserved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryUsage {
    /// Complete inbound messages that the worker has not processed.
    pub(crate) in_flight: usize,
    /// Whether the peer's own rate limit is delaying them.
    pub(crate) is_throttled: bool,
    /// The incomplete inbound message, and input that is not decoded yet.
    pub(crate) incomplete: usize,
    /// When that message began.
    pub(crate) incomplete_since: Option<Instant>,
    /// Queued output, and output that is still arriving from the worker.
    pub(crate) unsent: usize,
    /// The share that the bytes count against.
    pub(crate) payer: Payer,
}

/// One socket's part of the budget, released on drop.
#[derive(Debug)]
pub(crate) struct MemoryShare {
    memory: Arc<MemoryBudget>,
    connection: ConnectionId,
    address: AddressKey,
    inbox: Arc<Inbox>,
    usage: MemoryUsage,
}

impl MemoryUsage {
    fn bytes(&self) -> usize {
        self.in_flight + self.incomplete + self.unsent
    }

    /// Pinned bytes, excluding an incomplete message.
    fn other_pinned(&self) -> usize {
        self.unsent + if self.is_throttled { self.in_flight } else { 0 }
    }

    /// Bytes that the peer prevents the host from freeing.
    fn pinned(&self) -> usize {
        self.incomplete + self.other_pinned()
    }
}

impl MemoryBudget {
    pub(crate) fn new(limits: &Limits, metrics: FrontMetrics) -> Self {
        Self {
            limit: limits.message_memory,
            limit_per_address: limits.message_memory_per_address,
            fair_share: (limits.message_memory / limits.sockets.max(1)).max(1),
            single_message: limits.message + MESSAGE_SLACK,
            inner: Mutex::default(),
            metrics,
        }
    }

    /// Whether `address` is refused new sockets. A light address never is: at worst, its handshake
    /// waits for an eviction.
    pub(crate) fn is_full_for(&self, address: AddressKey) -> bool {
        let inner = self.inner.lock();
        inner.total >= self.limit && !self.is_light(&inner, address)
    }

    /// The unused part of the budget, in bytes.
    pub(crate) fn spare_bytes(&self) -> usize {
        self.limit.saturating_sub(self.inner.lock().total)
    }

    fn is_light(&self, inner: &Inner, address: AddressKey) -> bool {
        inner.address_bytes(address) < self.limit / 256
    }

    /// Addresses that buffer little may exceed the budget by an eighth. Heavy ones can keep it full
    /// indefinitely, by replacing each socket that is evicted.
    fn is_exhausted(&self, inner: &Inner, address: AddressKey) -> bool {
        let is_light = self.is_light(inner, address);
        inner.total >= self.limit + if is_light { self.limit / 8 } else { 0 }
    }

    #[cfg(test)]
    fn is_full(&self) -> bool {
        self.inner.lock().total >= self.limit
    }

    pub(crate) fn share(
        self: &Arc<Self>,
        connection: ConnectionId,
        address: AddressKey,
        inbox: Arc<Inbox>,
    ) -> MemoryShare {
        MemoryShare {
            memory: Arc::clone(self),
            connection,
            address,
            inbox,
            usage: MemoryUsage::default(),
        }
    }

    /// The address that gives way in an exhausted budget.
    ///
    /// That is the heaviest address, if it pins more than one message. Otherwise it is the heaviest
    /// address of the heaviest payer, so that a visitor who spreads its bytes over many addresses
    /// cannot displace another payer's large message.
    fn offender(&self, inner: &Inner) -> Option<AddressKey> {
        let (bytes, address) = inner.by_address.heaviest()?;
        if bytes > self.single_message {
            return Some(address);
        }
        let (_, payer) = inner.by_payer.heaviest()?;
        let (_, address) = inner.by_payer_and_address.get(&payer)?.heaviest()?;
        Some(address)
    }

    /// Evicts a socket of the [offender](Self::offender) if the global budget is exhausted, or of
    /// `address` if only its own budget is.
    fn evict_if_needed(&self, mut inner: MutexGuard<'_, Inner>, address: AddressKey) {
        if inner.evicting.is_some() {
            return;
        }
        let offender = if inner.total >= self.limit {
            self.offender(&inner)
        } else {
            (inner.address_bytes(address) >= self.limit_per_address).then_some(address)
        };
        // Backpressure can pause a legitimate upload in mid-message. It resumes once the backlog
        // drains, so it is not evicted.
        let will_drain = |usage: &AddressUsage| {
            let (retained, limit) = if inner.total >= self.limit {
                (inner.total - inner.backlog, self.limit)
            } else {
                (usage.bytes - usage.backlog, self.limit_per_address)
            };
            usage.incomplete > usage.other_pinned && retained < limit / 4 * 3
        };
        let victim = offender
            .and_then(|offender| inner.addresses.get(&offender))
            .filter(|usage| !will_drain(usage))
            .and_then(AddressUsage::eviction_candidate);
        if let Some((connection, inbox)) = victim {
            inner.evicting = Some(connection);
            let limit = if inner.total >= self.limit {
                "message_memory"
            } else {
                "message_memory_per_address"
            };
            drop(inner);
            inbox.close(CloseCommand::Drop);
            self.metrics.record_limit(limit);
        }
    }
}

impl Inner {
    fn address_bytes(&self, address: AddressKey) -> usize {
        self.addresses.get(&address).map_or(0, |usage| usage.bytes)
    }

    /// Updates the totals for a socket's new usage.
    fn update(&mut self, share: &MemoryShare, to: MemoryUsage) {
        let from = share.usage;
        let address = share.address;
        self.total = (self.total + to.bytes()).saturating_sub(from.bytes());
        let per_address = self.addresses.entry(address).or_default();
        per_address.bytes = (per_address.bytes + to.bytes()).saturating_sub(from.bytes());
        let backlog = |usage: MemoryUsage| {
            if usage.other_pinned() < share.memory.fair_share {
                usage.in_flight
            } else {
                0
            }
        };
        self.backlog = self.backlog + backlog(to) - backlog(from);
        per_address.backlog = per_address.backlog + backlog(to) - backlog(from);
        per_address.set_heavy(share, to);
        if per_address.bytes == 0 {
            self.addresses.remove(&address);
        }

        let ranked = |usage: MemoryUsage| {
            let is_heavy = usage.pinned() >= share.memory.fair_share;
            if is_heavy { usage.pinned() } else { 0 }
        };
        if from.payer == to.payer {
            self.rank(address, to.payer, ranked(from), ranked(to));
        } else {
            self.rank(address, from.payer, ranked(from), 0);
            self.rank(address, to.payer, 0, ranked(to));
        }
    }

    /// Replaces `from` pinned bytes with `to` in each ranking.
    fn rank(&mut self, address: AddressKey, payer: Payer, from: usize, to: usize) {
        if from == to {
            return;
        }
        self.by_address.replace(address, from, to);
        self.by_payer.replace(payer, from, to);

        let addresses = self.by_payer_and_address.entry(payer).or_default();
        addresses.replace(address, from, to);
        if addresses.heaviest().is_none() {
            self.by_payer_and_address.remove(&payer);
        }
    }
}

impl AddressUsage {
    fn set_heavy(&mut self, share: &MemoryShare, usage: MemoryUsage) {
        if let Some((previous, _)) = self.heavy.remove(&share.connection) {
            self.incomplete -= previous.incomplete;
            self.other_pinned -= previous.other_pinned();
        }
        if usage.pinned() >= share.memory.fair_share {
            self.incomplete += usage.incomplete;
            self.other_pinned += usage.other_pinned();
            let entry = (usage, Arc::clone(&share.inbox));
            self.heavy.insert(share.connection, entry);
        }
    }

    /// The socket with the oldest incomplete message if those dominate, otherwise the one that pins
    /// the most.
    fn eviction_candidate(&self) -> Option<(ConnectionId, Arc<Inbox>)> {
        let heavy = self.heavy.iter();
        let victim = if self.incomplete > self.other_pinned {
            heavy
                .filter(|(_, (usage, _))| usage.incomplete > 0)
                .min_by_key(|(connection, (usage, _))| (usage.incomplete_since, **connection))
        } else {
            heavy.max_by_key(|(connection, (usage, _))| (usage.pinned(), **connection))
        };
        victim.map(|(connection, (_, inbox))| (*connection, Arc::clone(inbox)))
    }
}

impl MemoryShare {
    /// Records the socket's current usage.
    pub(crate) fn set(&mut self, usage: MemoryUsage) {
        if usage == self.usage {
            return;
        }
        let mut inner = self.memory.inner.lock();
        inner.update(self, usage);
        self.usage = usage;
        self.memory.metrics.message_memory.set(inner.total as i64);
        self.memory.evict_if_needed(inner, self.address);
    }

    /// Whether a quarter of what the socket's address or the process buffers waits for the host.
    pub(crate) fn is_backlogged(&self) -> bool {
        let inner = self.memory.inner.lock();
        match inner.addresses.get(&self.address) {
            Some(usage) if inner.total < self.memory.limit => usage.backlog > usage.bytes / 4,
            _ => inner.backlog > inner.total / 4,
        }
    }

    /// Whether both the global and the address's budget allow reading.
    pub(crate) fn may_read(&self) -> bool {
        let inner = self.memory.inner.lock();
        if !self.memory.is_exhausted(&inner, self.address)
            && inner.address_bytes(self.address) < self.memory.limit_per_address
        {
            return true;
        }
        // The address may have exceeded its budget during another eviction.
        self.memory.evict_if_needed(inner, self.address);
        false
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        let mut inner = self.memory.inner.lock();
        inner.update(self, MemoryUsage::default());
        if inner.evicting == Some(self.connection) {
            inner.evicting = None;
        }
        self.memory.metrics.message_memory.set(inner.total as i64);
        self.memory.evict_if_needed(inner, self.address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// A budget of 100 bytes, 60 per address. The fair share is 10.
    fn budget() -> Arc<MemoryBudget> {
        let limits = Limits {
            message_memory: 100,
            message_memory_per_address: 60,
            sockets: 10,
            ..Limits::default()
        };
        let metrics = FrontMetrics::register(&instrumentation::Registry::new()).unwrap();
        Arc::new(MemoryBudget::new(&limits, metrics))
    }

    /// A socket of 192.0.2.`last`.
    fn socket(memory: &Arc<MemoryBudget>, connection: u64, last: u8) -> MemoryShare {
        let address = AddressKey::of([192, 0, 2, last].into());
        memory.share(ConnectionId(connection), address, Arc::default())
    }

    #[test]
    fn only_addresses_that_buffer_much_are_refused_however_full_the_budget_is() {
        let limits = Limits {
            message_memory: 1 << 20,
            ..Limits::default()
        };
        let metrics = FrontMetrics::register(&instrumentation::Registry::new()).unwrap();
        let memory = Arc::new(MemoryBudget::new(&limits, metrics));
        let mut heavy = socket(&memory, 1, 1);
        let light = socket(&memory, 2, 2);
        heavy.set(unsent(2 << 20));
        assert!(memory.is_full_for(heavy.address) && !memory.is_full_for(light.address));
    }

    fn unsent(bytes: usize) -> MemoryUsage {
        MemoryUsage {
            unsent: bytes,
            ..MemoryUsage::default()
        }
    }

    fn in_flight(bytes: usize) -> MemoryUsage {
        MemoryUsage {
            in_flight: bytes,
            ..MemoryUsage::default()
        }
    }

    fn throttled(bytes: usize) -> MemoryUsage {
        MemoryUsage {
            is_throttled: true,
            ..in_flight(bytes)
        }
    }

    fn incomplete(bytes: usize, since: Instant) -> MemoryUsage {
        MemoryUsage {
            incomplete: bytes,
            incomplete_since: Some(since),
            ..MemoryUsage::default()
        }
    }

    fn is_evicted(share: &MemoryShare) -> bool {
        share.inbox.close_command() == Some(CloseCommand::Drop)
    }

    #[test]
    fn unread_output_evicts_the_heaviest_address_one_socket_at_a_time() {
        let memory = budget();
        let mut greedy: Vec<_> = (0..3).map(|n| socket(&memory, n, 1)).collect();
        let mut single = socket(&memory, 3, 2);
        let mut other = socket(&memory, 4, 3);
        single.set(unsent(30));
        for (share, bytes) in greedy.iter_mut().zip([12, 15, 13]) {
            share.set(unsent(bytes));
        }
        other.set(in_flight(29));
        assert!(other.may_read());
        // The socket that exhausts the budget is not necessarily the one evicted.
        other.set(in_flight(44));
        assert!(memory.is_full());
        assert!(!other.may_read());
        let evicted = |greedy: &[MemoryShare]| greedy.iter().map(is_evicted).collect::<Vec<_>>();
        assert_eq!(evicted(&greedy), [false, true, false]);
        greedy.remove(1);
        // One eviction frees enough.
        assert!(other.may_read());
        assert_eq!(evicted(&greedy), [false, false]);
        // The other address is now the heaviest.
        other.set(in_flight(45));
        assert!(is_evicted(&single));
        assert_eq!(evicted(&greedy), [false, false]);
    }

    #[test]
    fn only_throttled_sockets_are_evicted_for_inbound_messages() {
        let memory = budget();
        let mut greedy: Vec<_> = (0..3).map(|n| socket(&memory, n, 1)).collect();
        let mut waiting = socket(&memory, 3, 2);
        waiting.set(in_flight(50));
        for (share, bytes) in greedy.iter_mut().zip([16, 18, 16]) {
            share.set(in_flight(bytes));
        }
        assert!(memory.is_full());
        assert!(!greedy.iter().any(is_evicted));
        greedy[0].set(throttled(16));
        assert!(is_evicted(&greedy[0]));
        greedy.remove(0);
        assert!(!memory.is_full());
        greedy[0].set(throttled(18));
        greedy[1].set(throttled(40));
        let evicted: Vec<_> = greedy.iter().map(is_evicted).collect();
        assert_eq!(evicted, [false, true]);
        assert!(!is_evicted(&waiting));
    }

    #[test]
    fn eviction_continues_until_within_budget() {
        let memory = budget();
        let mut sockets: Vec<_> = (0..4u8).map(|n| socket(&memory, n.into(), n)).collect();
        for share in &mut sockets {
            share.set(unsent(40));
        }
        let mut evictions = 0;
        while let Some(index) = sockets.iter().position(is_evicted) {
            assert!(memory.is_full());
            sockets.remove(index);
            evictions += 1;
        }
        assert_eq!(evictions, 2);
        assert!(!memory.is_full());
    }

    #[test]
    fn the_oldest_incomplete_message_of_the_heaviest_address_is_evicted() {
        let memory = budget();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut older = socket(&memory, 0, 1);
        older.set(incomplete(45, at(0)));
        let mut heaviest: Vec<_> = (1..4).map(|n| socket(&memory, n, 2)).collect();
        for (share, (bytes, since)) in heaviest.iter_mut().zip([(20, 3), (15, 1), (20, 2)]) {
            share.set(incomplete(bytes, at(since)));
        }
        assert!(memory.is_full());
        let evicted: Vec<_> = heaviest.iter().map(is_evicted).collect();
        assert_eq!(evicted, [false, true, false]);
        assert!(!is_evicted(&older));
    }

    #[test]
    fn the_heaviest_payer_gives_way_unless_an_address_pins_more_than_one_message() {
        const MIB: usize = 1 << 20;
        let limits = Limits {
            message_memory: 100 * MIB,
            ..Limits::default()
        };
        let paid_by = |payer, mib| MemoryUsage {
            payer: Some(payer),
            ..incomplete(mib * MIB, Instant::now())
        };

        for (device_mib, is_device_evicted) in [(16, false), (18, true)] {
            let metrics = FrontMetrics::register(&instrumentation::Registry::new()).unwrap();
            let memory = Arc::new(MemoryBudget::new(&limits, metrics));
            let mut device = socket(&memory, 0, 0);
            // A device counts among a payer's visitors until it proves its membership.
            device.set(paid_by(1, device_mib));
            device.set(paid_by(2, device_mib));
            let mut visitors: Vec<_> = (1..=21).map(|n| socket(&memory, n.into(), n)).collect();
            for visitor in &mut visitors {
                visitor.set(paid_by(1, 4));
            }

            assert_eq!(is_evicted(&device), is_device_evicted);
            assert_eq!(visitors.iter().any(is_evicted), !is_device_evicted);
            drop((device, visitors));
            assert!(memory.inner.lock().by_payer_and_address.is_empty());
        }
    }

    #[test]
    fn an_upload_is_paused_and_not_dropped_while_the_backlog_can_drain() {
        // The limit of one address, then the global one.
        for (address, backlog) in [(1, 40), (2, 80)] {
            let memory = budget();
            let mut upload = socket(&memory, 0, 1);
            let mut other = socket(&memory, 1, address);
            other.set(in_flight(backlog));
            upload.set(incomplete(20, Instant::now()));
            assert!(!upload.may_read() && !is_evicted(&upload));
            other.set(in_flight(0));
            assert!(upload.may_read());
        }
    }

    #[test]
    fn an_address_over_budget_loses_only_its_own_sockets() {
        let memory = budget();
        let mut other = socket(&memory, 1, 2);
        other.set(unsent(35));
        let mut waiting = socket(&memory, 2, 1);
        waiting.set(in_flight(40));
        let mut greedy = socket(&memory, 3, 1);
        greedy.set(unsent(20));
        assert!(other.may_read());
        assert!(!waiting.may_read());
        assert!(is_evicted(&greedy));
        assert!(!is_evicted(&other));
        assert!(!is_evicted(&waiting));
        drop(greedy);
        assert!(waiting.may_read());
    }

    #[test]
    fn backlog_and_usage_below_the_fair_share_cause_no_eviction() {
        let memory = budget();
        let mut sockets: Vec<_> = (0..4u8).map(|n| socket(&memory, n.into(), n)).collect();
        for share in &mut sockets {
            share.set(MemoryUsage {
                in_flight: 25,
                ..unsent(9)
            });
        }
        assert!(memory.is_full());
        assert!(!sockets[0].may_read());
        assert!(!sockets.iter().any(is_evicted));
        sockets[0].set(unsent(10));
        assert!(is_evicted(&sockets[0]));
    }
}
