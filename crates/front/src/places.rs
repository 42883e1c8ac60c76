//! Who has a socket open: the counts 04 §7.2 limits, and the way to each connection.

use crate::address::AddressKey;
use crate::config::Limits;
use crate::mailbox::{Mailbox, Order};
use crate::metrics::FrontMetrics;
use crate::rate::Bucket;
use crate::suspended::SuspendedAddresses;
use link::ConnectionId;
use minca_sync::close::Close;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;

/// Why there is no place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoPlace {
    /// The process is full: `503`.
    Full,
    /// The address has enough, or is suspended: `429`.
    Address,
}

#[derive(Debug)]
pub(crate) struct Places {
    limits: Limits,
    suspended: SuspendedAddresses,
    inner: Mutex<Inner>,
    metrics: FrontMetrics,
}

#[derive(Debug, Default)]
struct Inner {
    last: u64,
    connections: HashMap<ConnectionId, (AddressKey, Arc<Mailbox>)>,
    /// Not yet admitted and not told to go, oldest first.
    unadmitted: BTreeMap<ConnectionId, Arc<Mailbox>>,
    addresses: HashMap<AddressKey, AddressUse>,
    /// Addresses are looked through for forgettable ones when there are this many.
    sweep_at: usize,
}

#[derive(Debug)]
struct AddressUse {
    open: usize,
    unadmitted: usize,
    new: Bucket,
    /// Sockets that the host closed for its own reasons. As many new ones skip the handshake limits.
    redials: usize,
}

/// A socket's place, until it goes.
#[derive(Debug)]
pub(crate) struct Place {
    places: Arc<Places>,
    pub(crate) connection: ConnectionId,
    pub(crate) address: AddressKey,
    pub(crate) mailbox: Arc<Mailbox>,
    is_pending: bool,
}

/// Below so many addresses none is looked for to forget.
const SWEEP_FROM: usize = 1024;

impl Places {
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

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A place for a new socket of `address`.
    pub(crate) fn take(
        self: &Arc<Self>,
        address: AddressKey,
        now: Instant,
    ) -> Result<Place, NoPlace> {
        let limits = &self.limits;
        let mut inner = self.lock();
        // Asked under the lock, so that `close_suspended` finds whoever comes in before.
        if self.suspended.has(address) {
            self.metrics.limit_took_effect("suspended");
            return Err(NoPlace::Address);
        }
        if inner.connections.len() >= limits.sockets {
            self.metrics.limit_took_effect("sockets");
            return Err(NoPlace::Full);
        }
        inner.forget_idle_addresses(limits, now);
        let of_address = inner
            .addresses
            .entry(address)
            .or_insert_with(|| AddressUse {
                open: 0,
                unadmitted: 0,
                redials: 0,
                new: Bucket::full(limits.new_per_address, now),
            });
        let is_redial = of_address.redials > 0;
        let over = if of_address.open >= limits.sockets_per_address {
            Some("sockets_per_address")
        } else if is_redial {
            None
        } else if of_address.unadmitted >= limits.unadmitted_per_address {
            Some("unadmitted_per_address")
        } else if !of_address.new.try_take(limits.new_per_address, now) {
            Some("new_per_address")
        } else {
            None
        };
        if let Some(limit) = over {
            self.metrics.limit_took_effect(limit);
            return Err(NoPlace::Address);
        }
        of_address.open += 1;
        of_address.redials -= usize::from(is_redial);
        of_address.unadmitted += usize::from(!is_redial);
        inner.last += 1;
        let connection = ConnectionId(inner.last);
        let mailbox = Arc::new(Mailbox::default());
        let of_socket = (address, Arc::clone(&mailbox));
        inner.connections.insert(connection, of_socket);
        if !is_redial {
            inner.unadmitted.insert(connection, Arc::clone(&mailbox));
        }
        if inner.unadmitted.len() > limits.unadmitted
            && let Some((_, oldest)) = inner.unadmitted.pop_first()
        {
            oldest.order(Order::CloseNow(Close::NoHello.code()));
            self.metrics.limit_took_effect("unadmitted");
        }
        Ok(Place {
            places: Arc::clone(self),
            connection,
            address,
            mailbox,
            is_pending: !is_redial,
        })
    }

    /// Closes every admitted socket with `1001`, after its queued output.
    pub(crate) fn close_admitted(&self) {
        let order = Order::CloseAfter(Close::ShuttingDown.code());
        self.order(order, |_, mailbox| mailbox.is_open());
    }

    /// Closes the sockets of addresses that came to be suspended.
    pub(crate) fn close_suspended(&self) {
        let order = Order::CloseNow(Close::TryAgainLater.code());
        self.order(order, |address, _| self.suspended.has(address));
    }

    fn order(&self, order: Order, is_meant: impl Fn(AddressKey, &Mailbox) -> bool) {
        let inner = self.lock();
        let meant = inner.connections.values();
        let meant = meant.filter(|(address, mailbox)| is_meant(*address, mailbox));
        let meant: Vec<_> = meant.map(|(_, mailbox)| Arc::clone(mailbox)).collect();
        drop(inner);
        for mailbox in meant {
            mailbox.order(order);
        }
    }
}

impl Inner {
    fn forget_idle_addresses(&mut self, limits: &Limits, now: Instant) {
        if self.addresses.len() < self.sweep_at.max(SWEEP_FROM) {
            return;
        }
        let rate = limits.new_per_address;
        self.addresses
            .retain(|_, of_address| of_address.open > 0 || !of_address.new.is_full(rate, now));
        self.sweep_at = self.addresses.len() * 2;
    }
}

impl Place {
    /// Whether the socket counts against the limits on pending handshakes.
    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// Exempts the address's next socket from the handshake limits. A handover closes many
    /// sockets behind one NAT at once, and they all redial within a second.
    pub(crate) fn allow_redial(&self) {
        if let Some(of_address) = self.places.lock().addresses.get_mut(&self.address) {
            of_address.redials =
                (of_address.redials + 1).min(self.places.limits.sockets_per_address);
        }
    }

    /// Stops counting the socket as a pending handshake, because it is admitted or held.
    pub(crate) fn clear_pending(&mut self) {
        if !std::mem::take(&mut self.is_pending) {
            return;
        }
        let mut inner = self.places.lock();
        inner.unadmitted.remove(&self.connection);
        if let Some(of_address) = inner.addresses.get_mut(&self.address) {
            of_address.unadmitted -= 1;
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut inner = self.places.lock();
        inner.connections.remove(&self.connection);
        inner.unadmitted.remove(&self.connection);
        if let Some(of_address) = inner.addresses.get_mut(&self.address) {
            of_address.open -= 1;
            of_address.unadmitted -= usize::from(self.is_pending);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rate::Rate;
    use std::time::Duration;

    fn address(last: u8) -> AddressKey {
        AddressKey::of([192, 0, 2, last].into())
    }

    fn places(change: impl FnOnce(&mut Limits)) -> Arc<Places> {
        let mut limits = Limits::default();
        change(&mut limits);
        places_but_of(limits, SuspendedAddresses::default())
    }

    fn places_but_of(limits: Limits, suspended: SuspendedAddresses) -> Arc<Places> {
        let metrics = FrontMetrics::register(&prometheus::Registry::new()).unwrap();
        Arc::new(Places::new(limits, suspended, metrics))
    }

    #[test]
    fn a_full_process_has_no_place_until_one_goes() {
        let places = places(|limits| limits.sockets = 2);
        let now = Instant::now();
        let first = places.take(address(1), now).unwrap();
        let _second = places.take(address(2), now).unwrap();
        assert_eq!(places.take(address(3), now).unwrap_err(), NoPlace::Full);
        drop(first);
        assert!(places.take(address(3), now).is_ok());
    }

    #[test]
    fn an_address_is_counted_apart_from_others() {
        let places = places(|limits| {
            limits.sockets_per_address = 3;
            limits.unadmitted_per_address = 2;
        });
        let now = Instant::now();
        let mut first = places.take(address(1), now).unwrap();
        let _second = places.take(address(1), now).unwrap();
        assert_eq!(places.take(address(1), now).unwrap_err(), NoPlace::Address);
        first.clear_pending();
        let mut third = places.take(address(1), now).unwrap();
        third.clear_pending();
        assert_eq!(places.take(address(1), now).unwrap_err(), NoPlace::Address);
        assert!(places.take(address(2), now).is_ok());
        drop(first);
        assert!(places.take(address(1), now).is_ok());
    }

    #[test]
    fn a_suspended_address_has_no_place_and_loses_those_it_has() {
        let suspended = SuspendedAddresses::default();
        let places = places_but_of(Limits::default(), suspended.clone());
        let now = Instant::now();
        let first = places.take(address(1), now).unwrap();
        let other = places.take(address(2), now).unwrap();
        suspended.set([address(1)]);
        places.close_suspended();
        let closed = Some(Order::CloseNow(Close::TryAgainLater.code()));
        assert_eq!(first.mailbox.ordered(), closed);
        assert_eq!(other.mailbox.ordered(), None);
        assert_eq!(places.take(address(1), now).unwrap_err(), NoPlace::Address);
        assert!(places.take(address(2), now).is_ok());
        suspended.set([]);
        assert!(places.take(address(1), now).is_ok());
    }

    #[test]
    fn the_oldest_unadmitted_makes_room() {
        let places = places(|limits| limits.unadmitted = 2);
        let now = Instant::now();
        let mut first = places.take(address(1), now).unwrap();
        first.clear_pending();
        let second = places.take(address(1), now).unwrap();
        let third = places.take(address(1), now).unwrap();
        assert_eq!(second.mailbox.ordered(), None);
        let _fourth = places.take(address(1), now).unwrap();
        assert_eq!(
            second.mailbox.ordered(),
            Some(Order::CloseNow(Close::NoHello.code()))
        );
        assert_eq!(first.mailbox.ordered(), None);
        assert_eq!(third.mailbox.ordered(), None);
    }

    #[test]
    fn addresses_that_left_long_ago_are_forgotten() {
        let places = places(|limits| {
            limits.new_per_address = Rate {
                per_second: 1,
                burst: 2,
            };
        });
        let now = Instant::now();
        for n in 0..SWEEP_FROM {
            let address = AddressKey::of([10, 0, (n >> 8) as u8, n as u8].into());
            drop(places.take(address, now).unwrap());
        }
        assert_eq!(places.lock().addresses.len(), SWEEP_FROM);
        let later = now + Duration::from_secs(60);
        let _stays = places.take(address(1), later).unwrap();
        assert_eq!(places.lock().addresses.len(), 1);
    }
}
