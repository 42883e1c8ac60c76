//! Keeps the front-end's suspended addresses in sync with the database.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use front::{AddressKey, SuspendedAddresses};
use jobs::{Job, Runner};
use store::{HostingStore, Listener, Store, StoreError, Suspended, Topic};
use tokio::sync::Mutex;

use super::PAGE;

/// Bounds the delay that a lost notification causes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// This process's cache of the suspended addresses.
pub struct AddressList {
    store: Arc<dyn HostingStore>,
    front: SuspendedAddresses,
    /// Keeps an older result from overwriting a newer one.
    reload_lock: Mutex<()>,
}

impl AddressList {
    /// Reads the addresses that are suspended.
    ///
    /// # Errors
    /// The store's.
    pub async fn start(store: Arc<dyn HostingStore>) -> Result<AddressList, StoreError> {
        let list = AddressList {
            store,
            front: SuspendedAddresses::default(),
            reload_lock: Mutex::new(()),
        };
        list.reload().await?;
        Ok(list)
    }

    /// The handle that the front-end reads.
    pub fn front(&self) -> SuspendedAddresses {
        self.front.clone()
    }

    /// Reloads the list, with immediate effect on the front-end.
    pub(super) async fn reload(&self) -> Result<(), StoreError> {
        let _lock = self.reload_lock.lock().await;
        let mut addresses = Vec::new();
        let mut after: Option<Suspended> = None;
        loop {
            let page = self.store.suspended(after.as_ref(), PAGE).await?;
            addresses.extend(page.iter().filter_map(address_of).map(AddressKey::of));
            after = page.last().copied();
            if page.len() < PAGE {
                self.front.set(addresses);
                return Ok(());
            }
        }
    }

    /// Starts a job that reloads the list whenever any process changes it. A failed reload keeps the
    /// previous list.
    pub fn spawn_reload(self: &Arc<Self>, runner: &Runner, store: &dyn Store) {
        self.reload_on(runner, store.listen(Topic::Addresses, POLL_INTERVAL));
    }

    fn reload_on(self: &Arc<Self>, runner: &Runner, listener: Listener) {
        let context = (Arc::clone(self), Arc::new(Mutex::new(listener)));
        let job = Job::new("suspended_addresses");
        runner.spawn_periodic(
            job,
            Duration::ZERO,
            context,
            |(list, listener)| async move {
                list.reload().await?;
                listener.lock().await.changed().await;
                Ok(())
            },
        );
    }
}

fn address_of(suspended: &Suspended) -> Option<IpAddr> {
    match suspended {
        Suspended::Address(address) => Some(*address),
        Suspended::Account(_) | Suspended::Space(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use store::{ClusterStore, Reasons, SqliteStore};

    use super::*;

    #[tokio::test]
    async fn polling_finds_changes_and_an_outage_keeps_the_list() {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(SqliteStore::open(folder.path()).await.unwrap());
        let list = AddressList::start(Arc::clone(&store) as _).await.unwrap();
        let front = list.front();
        let client: IpAddr = [192, 0, 2, 1].into();
        // More than a page, so that the last one is on the second.
        for number in 0..PAGE as u32 {
            let address = IpAddr::from(number.to_be_bytes());
            let suspended = Suspended::Address(address);
            assert!(store.suspend(&suspended, true).await.unwrap());
        }
        let other = Suspended::Address(client);
        assert!(store.suspend(&other, true).await.unwrap());
        let until = async |is_suspended| {
            while front.has(AddressKey::of(client)) != is_suspended {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let metrics = jobs::JobMetrics::register(&instrumentation::Registry::new()).unwrap();
        let runner = Runner::new(metrics.clone());
        Arc::new(list).reload_on(
            &runner,
            store.listen(Topic::Addresses, Duration::from_millis(5)),
        );
        until(true).await;
        store.suspend(&other, false).await.unwrap();
        until(false).await;
        store.suspend(&other, true).await.unwrap();
        until(true).await;

        store.close().await;
        testkit::eventually!(metrics.failing("suspended_addresses") == 1);
        assert!(front.has(AddressKey::of(client)));
    }
}
