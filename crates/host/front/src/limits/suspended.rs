//! Addresses suspended by the operator.

use limits::AddressKey;
use std::collections::HashSet;
use std::sync::Arc;
use tokio::sync::watch;

/// Addresses whose requests are refused and whose sockets are closed. Clones share the set.
#[derive(Clone, Debug, Default)]
pub struct SuspendedAddresses(Arc<watch::Sender<HashSet<AddressKey>>>);

impl SuspendedAddresses {
    /// Replaces the set.
    pub fn set(&self, addresses: impl IntoIterator<Item = AddressKey>) {
        let addresses = addresses.into_iter().collect();
        self.0.send_if_modified(|current| {
            let has_changed = *current != addresses;
            *current = addresses;
            has_changed
        });
    }

    /// Whether an address is suspended.
    pub fn contains(&self, address: AddressKey) -> bool {
        self.0.borrow().contains(&address)
    }

    /// Subscribes to changes.
    pub(crate) fn changes(&self) -> watch::Receiver<HashSet<AddressKey>> {
        self.0.subscribe()
    }
}
