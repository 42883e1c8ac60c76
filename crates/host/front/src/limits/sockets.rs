//! The registry of open sockets, which enforces the socket limits of 04 §7.2.
//!
//! A pending handshake is unauthenticated, so it is preemptible: it does not reduce the share of
//! other addresses, and a new socket evicts one when the process is full. An admitted socket counts
//! against its space's payer. The sockets of the heaviest payer are preemptible too.

use crate::config::Limits;
use crate::inbox::{CloseCommand, Inbox};
use crate::limits::drain::close_in_batches;
use crate::limits::memory::{MemoryBudget, MemoryShare};
use crate::limits::rate::{Rate, Throttle};
use crate::limits::suspended::SuspendedAddresses;
use crate::metrics::FrontMetrics;
use limits::AddressKey;
use limits::{Share, SocketRanking};
use link::ConnectionId;
use minca_sync::close::Close;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Why an upgrade is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The process is full: `503`.
    Full,
    /// The address is over a limit or suspended: `429`.
    Address,
}

#[derive(Debug)]
pub(crate) struct SocketRegistry {
    limits: Limits,
    suspended: SuspendedAddresses,
    /// Maps a client's address to the key of the per-address limits.
    limit_key: fn(AddressKey) -> AddressKey,
    /// A rate limit on the bytes of all sockets together.
    total_traffic: Option<Mutex<Throttle>>,
    pub(crate) memory: Arc<MemoryBudget>,
    inner: Mutex<Inner>,
    metrics: FrontMetrics,
}

#[derive(Debug, Default)]
struct Inner {
    last_id: u64,
    /// With the client's own address, to which suspensions apply.
    connections: HashMap<ConnectionId, (AddressKey, Arc<Inbox>)>,
    /// Pending handshakes that have not been evicted.
    pending: SocketRanking<AddressKey>,
    /// Admitted sockets that have not been evicted.
    by_payer: SocketRanking<u64>,
    admitted: usize,
    addresses: HashMap<AddressKey, AddressUsage>,
    /// Idle addresses are pruned when the map reaches this size.
    prune_threshold: usize,
}

#[derive(Debug)]
struct AddressUsage {
    open: usize,
    admitted: usize,
    upgrade_rate: Throttle,
    /// New sockets that are exempt from `upgrade_rate`: one for each socket that the host closed
    /// through no fault of the client.
    redials: usize,
    address_limits: Arc<AddressLimits>,
}

/// The limits that an address's sockets apply without locking the registry.
#[derive(Debug)]
struct AddressLimits {
    handshakes: Arc<Semaphore>,
    verifications: Arc<Semaphore>,
    compressions: Arc<Semaphore>,
    read_bytes: Mutex<Throttle>,
}

/// A socket's registration, released on drop.
#[derive(Debug)]
pub(crate) struct SocketPermit {
    sockets: Arc<SocketRegistry>,
    pub(crate) connection: ConnectionId,
    /// The key of the per-address limits.
    pub(crate) address: AddressKey,
    pub(crate) inbox: Arc<Inbox>,
    address_limits: Arc<AddressLimits>,
    is_admitted: bool,
}

/// Smaller address maps are never pruned.
const MIN_PRUNE_SIZE: usize = 1024;

impl SocketRegistry {
    pub(crate) fn new(
        limits: Limits,
        suspended: SuspendedAddresses,
        metrics: FrontMetrics,
    ) -> Self {
        Self {
            limits,
            suspended,
            limit_key: std::convert::identity,
            total_traffic: None,
            memory: Arc::new(MemoryBudget::new(&limits, metrics.clone())),
            inner: Mutex::default(),
            metrics,
        }
    }

    /// For sockets that never authenticate: applies the per-address limits to whole
    /// [sites](AddressKey::site), and limits the bytes of all sockets to `total_traffic`.
    pub(crate) fn anonymous(self, total_traffic: Rate) -> Self {
        Self {
            limit_key: AddressKey::site,
            total_traffic: Some(Mutex::new(Throttle::new(total_traffic, Instant::now()))),
            ..self
        }
    }

    /// Registers a new socket of `client`.
    pub(crate) fn try_acquire(
        self: &Arc<Self>,
        client: AddressKey,
        now: Instant,
    ) -> Result<SocketPermit, Rejection> {
        let limits = &self.limits;
        let address = (self.limit_key)(client);
        let mut inner = self.inner.lock();

        // Checked under the lock, so that `close_suspended` cannot miss a concurrent registration.
        if self.suspended.contains(client) {
            self.metrics.record_limit("suspended");
            return Err(Rejection::Address);
        }

        let admitted = inner.admitted;
        let preemptible = inner
            .by_payer
            .over_share(limits.sockets)
            .map_or(0, |(_, sockets)| sockets);
        if admitted >= limits.sockets && preemptible == 0 {
            self.metrics.record_limit("sockets");
            return Err(Rejection::Full);
        }

        inner.prune_idle_addresses(now);
        let per_address = inner
            .addresses
            .entry(address)
            .or_insert_with(|| AddressUsage::new(limits, now));
        let share = Share {
            capacity: limits.sockets,
            max: limits.sockets_per_address,
        };
        let others = (admitted - per_address.admitted).saturating_sub(preemptible);
        let exceeded_limit = if !share.allows(per_address.open, others) {
            Some("sockets_per_address")
        } else if per_address.redials == 0 && !per_address.upgrade_rate.try_acquire(now) {
            Some("connection_rate_per_address")
        } else {
            None
        };
        if let Some(limit) = exceeded_limit {
            self.metrics.record_limit(limit);
            return Err(Rejection::Address);
        }

        per_address.open += 1;
        per_address.redials = per_address.redials.saturating_sub(1);
        let address_limits = Arc::clone(&per_address.address_limits);
        inner.last_id += 1;
        let connection = ConnectionId(inner.last_id);
        let inbox = Arc::new(Inbox::default());
        let entry = (client, Arc::clone(&inbox));
        inner.connections.insert(connection, entry);
        inner.pending.insert(address, connection.0);

        // Handshakes are not authenticated, so they displace only each other. A few may exceed the
        // limit, to find out whether they may displace a socket of the heaviest payer.
        let headroom = if preemptible > 0 {
            1 + limits.sockets / 8
        } else {
            0
        };
        if admitted + inner.pending.count() > limits.sockets + headroom
            && let Some(evicted) = inner.pending.evict()
        {
            inner.drop_socket(evicted);
            self.metrics.record_limit("sockets");
        }

        Ok(SocketPermit {
            sockets: Arc::clone(self),
            connection,
            address,
            inbox,
            address_limits,
            is_admitted: false,
        })
    }

    /// Adds the body of a plain request to the memory budget, which evicts it through `inbox`.
    pub(crate) fn body_share(&self, address: AddressKey, inbox: Arc<Inbox>) -> MemoryShare {
        let mut inner = self.inner.lock();
        inner.last_id += 1;
        self.memory
            .share(ConnectionId(inner.last_id), address, inbox)
    }

    /// Closes every admitted socket with `1001`, after its queued output.
    pub(crate) fn close_admitted(&self) {
        let command = CloseCommand::AfterOutput(Close::ShuttingDown.code());
        self.close_matching(command, |_, inbox| inbox.is_open());
    }

    /// Like [`Self::close_admitted`], but spreads the closes over at most `period`.
    pub(crate) async fn close_admitted_gradually(&self, period: Duration) {
        close_in_batches(self.admitted_inboxes(), period).await;
    }

    /// The order is random, so the sockets of one space or address are spread over a drain.
    fn admitted_inboxes(&self) -> Vec<Weak<Inbox>> {
        let inner = self.inner.lock();
        inner
            .connections
            .values()
            .filter(|(_, inbox)| inbox.is_open())
            .map(|(_, inbox)| Arc::downgrade(inbox))
            .collect()
    }

    /// Closes the sockets of suspended addresses.
    pub(crate) fn close_suspended(&self) {
        let command = CloseCommand::Immediate(Close::TryAgainLater.code());
        self.close_matching(command, |address, _| self.suspended.contains(address));
    }

    fn close_matching(&self, command: CloseCommand, matches: impl Fn(AddressKey, &Inbox) -> bool) {
        let inner = self.inner.lock();
        let matching = inner.connections.values();
        let matching = matching.filter(|(address, inbox)| matches(*address, inbox));
        let matching: Vec<_> = matching.map(|(_, inbox)| Arc::clone(inbox)).collect();
        drop(inner);
        for inbox in matching {
            inbox.close(command);
        }
    }
}

impl Inner {
    fn admit(&mut self, address: AddressKey, connection: ConnectionId) {
        self.pending.remove(connection.0);
        self.admitted += 1;
        if let Some(per_address) = self.addresses.get_mut(&address) {
            per_address.admitted += 1;
        }
    }

    /// A closing handshake would keep the descriptor for seconds.
    fn drop_socket(&self, socket: u64) {
        if let Some((_, inbox)) = self.connections.get(&ConnectionId(socket)) {
            inbox.close(CloseCommand::Drop);
        }
    }

    fn prune_idle_addresses(&mut self, now: Instant) {
        if self.addresses.len() < self.prune_threshold.max(MIN_PRUNE_SIZE) {
            return;
        }
        self.addresses.retain(|_, per_address| {
            per_address.open > 0 || !per_address.upgrade_rate.is_refilled(now)
        });
        self.prune_threshold = self.addresses.len() * 2;
    }
}

impl AddressUsage {
    fn new(limits: &Limits, now: Instant) -> Self {
        Self {
            open: 0,
            admitted: 0,
            upgrade_rate: Throttle::new(limits.connection_rate_per_address, now),
            redials: 0,
            address_limits: Arc::new(AddressLimits {
                handshakes: Arc::new(Semaphore::new(limits.handshakes_per_address)),
                verifications: Arc::new(Semaphore::new(limits.signature_threads.max(1))),
                compressions: Arc::new(Semaphore::new(limits.signature_threads.max(1))),
                read_bytes: Mutex::new(Throttle::new(limits.read_bytes, now)),
            }),
        }
    }
}

impl SocketPermit {
    /// The metrics of the socket's registry.
    pub(crate) fn metrics(&self) -> &FrontMetrics {
        &self.sockets.metrics
    }

    /// Adds the socket to its registry's memory budget.
    pub(crate) fn memory_share(&self) -> MemoryShare {
        let inbox = Arc::clone(&self.inbox);
        self.sockets
            .memory
            .share(self.connection, self.address, inbox)
    }

    /// Waits, in arrival order, until the address may run another handshake.
    pub(crate) fn handshake_slot(
        &self,
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        if self.address_limits.handshakes.available_permits() == 0 {
            self.sockets.metrics.record_limit("handshakes_per_address");
        }
        self.address_slot()
    }

    /// Like [`Self::handshake_slot`], but waiting does not count as a limit hit.
    pub(crate) fn address_slot(
        &self,
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        let handshakes = Arc::clone(&self.address_limits.handshakes);
        async move { handshakes.acquire_owned().await.ok() }
    }

    /// Waits until the address may queue for a signature thread. It has few places in that queue,
    /// so addresses take turns.
    pub(crate) fn verification_turn(
        &self,
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        let verifications = Arc::clone(&self.address_limits.verifications);
        async move { verifications.acquire_owned().await.ok() }
    }

    /// The address's places in the queue for the threads that compress.
    pub(crate) fn compression_turns(&self) -> Arc<Semaphore> {
        Arc::clone(&self.address_limits.compressions)
    }

    /// Charges input to the address. If that overdraws a limit, returns when to read again.
    pub(crate) fn charge_read(&self, now: Instant, bytes: usize) -> Option<Instant> {
        let total = self.sockets.total_traffic.as_ref();
        let total = total.and_then(|total| total.lock().charge(now, bytes));
        total.max(self.address_limits.read_bytes.lock().charge(now, bytes))
    }

    /// Exempts the address's next socket from the rate limit. A rolling restart of the workers
    /// closes the sockets behind one NAT several times.
    pub(crate) fn allow_redial(&self) {
        if let Some(per_address) = self.sockets.inner.lock().addresses.get_mut(&self.address) {
            per_address.redials =
                (per_address.redials + 1).min(self.sockets.limits.sockets_per_address);
        }
    }

    /// Stops counting the socket as a pending handshake. In a full process, it displaces a socket
    /// of a heavier payer. Returns false if there is none, and the socket must be refused.
    pub(crate) fn try_mark_admitted(&mut self) -> bool {
        let payer = self.inbox.take_payer();
        let capacity = self.sockets.limits.sockets;
        let mut inner = self.sockets.inner.lock();
        if inner.admitted >= capacity {
            self.sockets.metrics.record_limit("sockets");
            match inner.by_payer.evict_for(payer, capacity) {
                Some(evicted) => inner.drop_socket(evicted),
                None => return false,
            }
        }
        self.is_admitted = true;
        inner.admit(self.address, self.connection);
        if let Some(payer) = payer {
            inner.by_payer.insert(payer, self.connection.0);
        }
        true
    }

    /// Counts an admitted socket against a payer.
    pub(crate) fn set_payer(&self, payer: u64) {
        self.sockets
            .inner
            .lock()
            .by_payer
            .insert(payer, self.connection.0);
    }

    /// Admits the socket unless its address has used its `share` of the admitted sockets. Returns
    /// whether the socket is admitted, now or earlier.
    pub(crate) fn try_admit(&mut self, share: Share) -> bool {
        let mut inner = self.sockets.inner.lock();
        let own = inner
            .addresses
            .get(&self.address)
            .map_or(0, |usage| usage.admitted);
        if !self.is_admitted && share.allows(own, inner.admitted - own) {
            self.is_admitted = true;
            inner.admit(self.address, self.connection);
        }
        self.is_admitted
    }
}

impl Drop for SocketPermit {
    fn drop(&mut self) {
        let mut inner = self.sockets.inner.lock();
        inner.admitted -= usize::from(self.is_admitted);
        inner.connections.remove(&self.connection);
        inner.pending.remove(self.connection.0);
        inner.by_payer.remove(self.connection.0);
        if let Some(per_address) = inner.addresses.get_mut(&self.address) {
            per_address.open -= 1;
            per_address.admitted -= usize::from(self.is_admitted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> AddressKey {
        AddressKey::of([192, 0, 2, last].into())
    }

    fn sockets(change: impl FnOnce(&mut Limits)) -> Arc<SocketRegistry> {
        let mut limits = Limits::default();
        change(&mut limits);
        sockets_with(limits, SuspendedAddresses::default())
    }

    fn sockets_with(limits: Limits, suspended: SuspendedAddresses) -> Arc<SocketRegistry> {
        let metrics = FrontMetrics::register(&instrumentation::Registry::new()).unwrap();
        Arc::new(SocketRegistry::new(limits, suspended, metrics))
    }

    /// Admits sockets of one address until `count` are open or one is rejected.
    fn admit(
        sockets: &Arc<SocketRegistry>,
        last: u8,
        count: usize,
        now: Instant,
    ) -> Vec<SocketPermit> {
        let permits = (0..count).map_while(|_| sockets.try_acquire(address(last), now).ok());
        let mut permits: Vec<_> = permits.collect();
        permits.retain_mut(SocketPermit::try_mark_admitted);
        permits
    }

    #[test]
    fn the_socket_limit_rejects_until_a_permit_is_released() {
        let sockets = sockets(|limits| limits.sockets = 2);
        let now = Instant::now();
        let mut admitted = admit(&sockets, 1, 2, now);
        assert_eq!(
            sockets.try_acquire(address(3), now).unwrap_err(),
            Rejection::Full
        );
        admitted.pop();
        assert!(sockets.try_acquire(address(3), now).is_ok());
    }

    #[test]
    fn a_full_process_refuses_the_heaviest_payer_and_makes_room_for_others() {
        let sockets = sockets(|limits| limits.sockets = 40);
        let now = Instant::now();
        let join = |last, payer| {
            let mut permit = sockets.try_acquire(address(last), now).unwrap();
            permit.inbox.set_payer(payer);
            permit.try_mark_admitted().then_some(permit)
        };
        let permits = (0..40).map(|last| join(last, u64::from(last < 30)).unwrap());
        let permits: Vec<_> = permits.collect();
        let closed = || {
            permits
                .iter()
                .filter(|permit| permit.inbox.close_command().is_some())
                .count()
        };
        assert_eq!((join(50, 1).is_some(), closed()), (false, 0));
        assert_eq!((join(50, 0).is_some(), closed()), (true, 1));
    }

    #[test]
    fn by_default_a_thousand_devices_behind_one_address_reconnect_at_once() {
        let sockets = sockets(|_| {});
        let start = Instant::now();
        let _others = admit(&sockets, 2, 4_000, start);
        for minutes in [0, 1, 3] {
            let now = start + Duration::from_secs(60 * minutes);
            assert_eq!(admit(&sockets, 1, 10_000, now).len(), 10_000);
        }
    }

    #[test]
    fn by_default_eight_greedy_addresses_leave_sockets_for_another() {
        let sockets = sockets(|_| {});
        let now = Instant::now();
        let greedy: Vec<_> = (0..8).map(|n| admit(&sockets, n, 20_000, now)).collect();
        assert_eq!((greedy[0].len(), greedy[1].len()), (13_333, 4_445));
        assert!(sockets.try_acquire(address(9), now).is_ok());
    }

    #[test]
    fn by_default_an_address_uploads_at_gigabit_speed_but_no_faster_with_more_sockets() {
        let sockets = sockets(|_| {});
        let start = Instant::now();
        let permits = admit(&sockets, 1, 2, start);
        let second = |n| start + Duration::from_secs(n);
        for millis in 0..60_000 {
            let now = start + Duration::from_millis(millis);
            assert_eq!(permits[0].charge_read(now, 125_000), None);
        }
        assert_eq!(permits[0].charge_read(second(61), 32 << 20), None);
        assert_eq!(
            permits[1].charge_read(second(61), 128 << 20),
            Some(second(62))
        );
        let other = sockets.try_acquire(address(2), start).unwrap();
        assert_eq!(other.charge_read(second(61), 1 << 20), None);
    }

    #[test]
    fn anonymous_sockets_share_a_total_traffic_limit() {
        let total = Rate {
            per_second: 1000,
            burst: 1000,
        };
        let sockets = Arc::into_inner(sockets(|_| {})).unwrap();
        let sockets = Arc::new(sockets.anonymous(total));
        let now = Instant::now();
        let [one, two] = [1, 2].map(|last| sockets.try_acquire(address(last), now).unwrap());
        assert_eq!(one.charge_read(now, 1000), None);
        assert!(two.charge_read(now, 1000).is_some());
    }

    #[test]
    fn a_suspended_address_is_rejected_and_disconnected() {
        let suspended = SuspendedAddresses::default();
        let sockets = sockets_with(Limits::default(), suspended.clone());
        let now = Instant::now();
        let first = sockets.try_acquire(address(1), now).unwrap();
        let other = sockets.try_acquire(address(2), now).unwrap();
        suspended.set([address(1)]);
        sockets.close_suspended();
        let closed = Some(CloseCommand::Immediate(Close::TryAgainLater.code()));
        assert_eq!(first.inbox.close_command(), closed);
        assert_eq!(other.inbox.close_command(), None);
        assert_eq!(
            sockets.try_acquire(address(1), now).unwrap_err(),
            Rejection::Address
        );
        assert!(sockets.try_acquire(address(2), now).is_ok());
        suspended.set([]);
        assert!(sockets.try_acquire(address(1), now).is_ok());
    }

    #[test]
    fn a_flood_of_handshakes_evicts_only_its_own() {
        let sockets = sockets(|limits| (limits.sockets, limits.sockets_per_address) = (9, 6));
        let now = Instant::now();
        let dial = |last| sockets.try_acquire(address(last), now).unwrap();
        let early = dial(1);
        let flood = [2, 3, 2, 3, 2, 3, 2, 3, 2, 3].map(dial);
        let late = dial(4);
        let is_evicted = |permit: &SocketPermit| permit.inbox.close_command().is_some();
        assert!(!is_evicted(&early) && !is_evicted(&late));
        assert_eq!(flood.iter().filter(|permit| is_evicted(permit)).count(), 3);
    }

    #[test]
    fn pending_handshakes_are_evicted_oldest_first() {
        let sockets = sockets(|limits| (limits.sockets, limits.sockets_per_address) = (4, 3));
        let now = Instant::now();
        let admitted = admit(&sockets, 1, 1, now);
        let pending = [2, 2, 2].map(|last| sockets.try_acquire(address(last), now).unwrap());
        assert_eq!(admit(&sockets, 3, 2, now).len(), 2);
        let dropped = Some(CloseCommand::Drop);
        let commands = pending.map(|permit| permit.inbox.close_command());
        assert_eq!(commands, [dropped, dropped, None]);
        assert_eq!(admitted[0].inbox.close_command(), None);
    }

    #[test]
    fn idle_addresses_are_pruned() {
        let sockets = sockets(|limits| {
            limits.connection_rate_per_address = Rate {
                per_second: 1,
                burst: 2,
            };
        });
        let now = Instant::now();
        for n in 0..MIN_PRUNE_SIZE {
            let address = AddressKey::of([10, 0, (n >> 8) as u8, n as u8].into());
            drop(sockets.try_acquire(address, now).unwrap());
        }
        assert_eq!(sockets.inner.lock().addresses.len(), MIN_PRUNE_SIZE);
        let later = now + Duration::from_secs(60);
        let _permit = sockets.try_acquire(address(1), later).unwrap();
        assert_eq!(sockets.inner.lock().addresses.len(), 1);
    }
}
