//! The registry of open sockets, which enforces the socket limits of 04 §7.2.

use crate::config::Limits;
use crate::limits::address::AddressKey;
use crate::limits::rate::Throttle;
use crate::limits::suspended::SuspendedAddresses;
use crate::mailbox::{CloseCommand, Mailbox};
use crate::metrics::FrontMetrics;
use link::ConnectionId;
use minca_sync::close::Close;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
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
    inner: Mutex<Inner>,
    metrics: FrontMetrics,
}

#[derive(Debug, Default)]
struct Inner {
    last_id: u64,
    connections: HashMap<ConnectionId, (AddressKey, Arc<Mailbox>)>,
    /// Pending handshakes that have not been evicted, oldest first.
    pending: BTreeMap<ConnectionId, Arc<Mailbox>>,
    /// Handshakes that are held: they are waiting for a worker and no longer count as pending.
    held: usize,
    addresses: HashMap<AddressKey, AddressUsage>,
    /// Idle addresses are pruned when the map reaches this size.
    prune_threshold: usize,
}

#[derive(Debug)]
struct AddressUsage {
    open: usize,
    pending: usize,
    upgrade_rate: Throttle,
    /// New sockets that are exempt from the handshake limits: one for each socket that the host
    /// closed through no fault of the client.
    redials: usize,
}

/// A socket's registration, released on drop.
#[derive(Debug)]
pub(crate) struct SocketPermit {
    sockets: Arc<SocketRegistry>,
    pub(crate) connection: ConnectionId,
    pub(crate) address: AddressKey,
    pub(crate) mailbox: Arc<Mailbox>,
    is_pending: bool,
    is_held: bool,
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
            inner: Mutex::default(),
            metrics,
        }
    }

    /// Registers a new socket of `address`.
    pub(crate) fn try_acquire(
        self: &Arc<Self>,
        address: AddressKey,
        now: Instant,
    ) -> Result<SocketPermit, Rejection> {
        let limits = &self.limits;
        let mut inner = self.inner.lock();
        // Checked under the lock, so that `close_suspended` cannot miss a concurrent registration.
        if self.suspended.contains(address) {
            self.metrics.record_limit("suspended");
            return Err(Rejection::Address);
        }
        if inner.connections.len() >= limits.sockets {
            self.metrics.record_limit("sockets");
            return Err(Rejection::Full);
        }
        inner.prune_idle_addresses(now);
        let per_address = inner
            .addresses
            .entry(address)
            .or_insert_with(|| AddressUsage {
                open: 0,
                pending: 0,
                redials: 0,
                upgrade_rate: Throttle::new(limits.connection_rate_per_address, now),
            });
        let is_redial = per_address.redials > 0;
        let exceeded_limit = if per_address.open >= limits.sockets_per_address {
            Some("sockets_per_address")
        } else if is_redial {
            None
        } else if per_address.pending >= limits.pending_handshakes_per_address {
            Some("pending_handshakes_per_address")
        } else if !per_address.upgrade_rate.try_acquire(now) {
            Some("connection_rate_per_address")
        } else {
            None
        };
        if let Some(limit) = exceeded_limit {
            self.metrics.record_limit(limit);
            return Err(Rejection::Address);
        }
        per_address.open += 1;
        per_address.redials -= usize::from(is_redial);
        per_address.pending += usize::from(!is_redial);
        inner.last_id += 1;
        let connection = ConnectionId(inner.last_id);
        let mailbox = Arc::new(Mailbox::default());
        let entry = (address, Arc::clone(&mailbox));
        inner.connections.insert(connection, entry);
        if !is_redial {
            inner.pending.insert(connection, Arc::clone(&mailbox));
        }
        if inner.pending.len() > limits.pending_handshakes
            && let Some((_, oldest)) = inner.pending.pop_first()
        {
            oldest.close(CloseCommand::Immediate(Close::NoHello.code()));
            self.metrics.record_limit("pending_handshakes");
        }
        Ok(SocketPermit {
            sockets: Arc::clone(self),
            connection,
            address,
            mailbox,
            is_pending: !is_redial,
            is_held: false,
        })
    }

    /// Closes every admitted socket with `1001`, after its queued output.
    pub(crate) fn close_admitted(&self) {
        let command = CloseCommand::AfterOutput(Close::ShuttingDown.code());
        self.close_matching(command, |_, mailbox| mailbox.is_open());
    }

    /// Closes the sockets of suspended addresses.
    pub(crate) fn close_suspended(&self) {
        let command = CloseCommand::Immediate(Close::TryAgainLater.code());
        self.close_matching(command, |address, _| self.suspended.contains(address));
    }

    fn close_matching(
        &self,
        command: CloseCommand,
        matches: impl Fn(AddressKey, &Mailbox) -> bool,
    ) {
        let inner = self.inner.lock();
        let matching = inner.connections.values();
        let matching = matching.filter(|(address, mailbox)| matches(*address, mailbox));
        let matching: Vec<_> = matching.map(|(_, mailbox)| Arc::clone(mailbox)).collect();
        drop(inner);
        for mailbox in matching {
            mailbox.close(command);
        }
    }
}

impl Inner {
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

impl SocketPermit {
    /// Whether the socket counts against the limits on pending handshakes.
    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// Exempts the address's next socket from the handshake limits. A handover closes many
    /// sockets behind one NAT at once, and they all redial within a second.
    pub(crate) fn allow_redial(&self) {
        if let Some(per_address) = self.sockets.inner.lock().addresses.get_mut(&self.address) {
            per_address.redials =
                (per_address.redials + 1).min(self.sockets.limits.sockets_per_address);
        }
    }

    /// Counts the handshake as held instead of pending. Fails if held handshakes outnumber the free
    /// sockets, so that half of the spare capacity remains for healthy shards.
    pub(crate) fn try_hold(&mut self) -> bool {
        if !self.is_held {
            let mut inner = self.sockets.inner.lock();
            if inner.held + inner.connections.len() > self.sockets.limits.sockets {
                self.sockets.metrics.record_limit("waiting_handshakes");
                return false;
            }
            inner.held += 1;
            self.is_held = true;
        }
        self.clear_pending();
        true
    }

    /// Stops counting the socket as a handshake.
    pub(crate) fn mark_admitted(&mut self) {
        self.clear_pending();
        if std::mem::take(&mut self.is_held) {
            self.sockets.inner.lock().held -= 1;
        }
    }

    fn clear_pending(&mut self) {
        if !std::mem::take(&mut self.is_pending) {
            return;
        }
        let mut inner = self.sockets.inner.lock();
        inner.pending.remove(&self.connection);
        if let Some(per_address) = inner.addresses.get_mut(&self.address) {
            per_address.pending -= 1;
        }
    }
}

impl Drop for SocketPermit {
    fn drop(&mut self) {
        let mut inner = self.sockets.inner.lock();
        inner.held -= usize::from(self.is_held);
        inner.connections.remove(&self.connection);
        inner.pending.remove(&self.connection);
        if let Some(per_address) = inner.addresses.get_mut(&self.address) {
            per_address.open -= 1;
            per_address.pending -= usize::from(self.is_pending);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::rate::Rate;
    use std::time::Duration;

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

    #[test]
    fn the_socket_limit_rejects_until_a_permit_is_released() {
        let sockets = sockets(|limits| limits.sockets = 2);
        let now = Instant::now();
        let first = sockets.try_acquire(address(1), now).unwrap();
        let _second = sockets.try_acquire(address(2), now).unwrap();
        assert_eq!(
            sockets.try_acquire(address(3), now).unwrap_err(),
            Rejection::Full
        );
        drop(first);
        assert!(sockets.try_acquire(address(3), now).is_ok());
    }

    #[test]
    fn addresses_are_limited_separately() {
        let sockets = sockets(|limits| {
            limits.sockets_per_address = 3;
            limits.pending_handshakes_per_address = 2;
        });
        let now = Instant::now();
        let mut first = sockets.try_acquire(address(1), now).unwrap();
        let _second = sockets.try_acquire(address(1), now).unwrap();
        assert_eq!(
            sockets.try_acquire(address(1), now).unwrap_err(),
            Rejection::Address
        );
        first.clear_pending();
        let mut third = sockets.try_acquire(address(1), now).unwrap();
        third.clear_pending();
        assert_eq!(
            sockets.try_acquire(address(1), now).unwrap_err(),
            Rejection::Address
        );
        assert!(sockets.try_acquire(address(2), now).is_ok());
        drop(first);
        assert!(sockets.try_acquire(address(1), now).is_ok());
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
        assert_eq!(first.mailbox.close_command(), closed);
        assert_eq!(other.mailbox.close_command(), None);
        assert_eq!(
            sockets.try_acquire(address(1), now).unwrap_err(),
            Rejection::Address
        );
        assert!(sockets.try_acquire(address(2), now).is_ok());
        suspended.set([]);
        assert!(sockets.try_acquire(address(1), now).is_ok());
    }

    #[test]
    fn the_oldest_pending_handshake_is_evicted() {
        let sockets = sockets(|limits| limits.pending_handshakes = 2);
        let now = Instant::now();
        let mut first = sockets.try_acquire(address(1), now).unwrap();
        first.clear_pending();
        let second = sockets.try_acquire(address(1), now).unwrap();
        let third = sockets.try_acquire(address(1), now).unwrap();
        assert_eq!(second.mailbox.close_command(), None);
        let _fourth = sockets.try_acquire(address(1), now).unwrap();
        assert_eq!(
            second.mailbox.close_command(),
            Some(CloseCommand::Immediate(Close::NoHello.code()))
        );
        assert_eq!(first.mailbox.close_command(), None);
        assert_eq!(third.mailbox.close_command(), None);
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
