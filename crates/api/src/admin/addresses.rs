//! Keeps the front-end's list of suspended addresses as the store has it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use front::{AddressKey, SuspendedAddresses};
use jobs::{Job, Runner};
use store::{HostingStore, StoreError, Suspended};
use tokio::sync::Mutex;

use super::PAGE;

/// How often the store is asked for what other processes changed.
const READ_EVERY: Duration = Duration::from_secs(60);

/// The addresses suspended in the store, as the front-end has them.
pub struct AddressList {
    store: Arc<dyn HostingStore>,
    front: SuspendedAddresses,
    /// Had while reading, so that what was read first isn't taken for the latest.
    turn: Mutex<()>,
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
            turn: Mutex::new(()),
        };
        list.read().await?;
        Ok(list)
    }

    /// What the front-end looks at.
    pub fn front(&self) -> SuspendedAddresses {
        self.front.clone()
    }

    /// Reads them anew. What the front-end has changes at once.
    pub(super) async fn read(&self) -> Result<(), StoreError> {
        let _turn = self.turn.lock().await;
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

    /// Starts a job that reloads the list every minute. A failed reload keeps the previous list.
    pub fn spawn_reload(self: &Arc<Self>, runner: &Runner) {
        self.reload_every(runner, READ_EVERY);
    }

    fn reload_every(self: &Arc<Self>, runner: &Runner, interval: Duration) {
        let reload = |list: Arc<Self>| async move { Ok(list.read().await?) };
        runner.spawn_periodic(
            Job::new("suspended_addresses"),
            interval,
            Arc::clone(self),
            reload,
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
    use store::{Reasons, SqliteStore, Store};

    use super::*;

    #[tokio::test]
    async fn what_another_process_suspends_is_found_and_stays_while_the_store_fails() {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(SqliteStore::open(folder.path()).await.unwrap());
        let list = AddressList::start(Arc::clone(&store) as _).await.unwrap();
        let front = list.front();
        let somebody: IpAddr = [192, 0, 2, 1].into();
        // More than a page, so that the last one is on the second.
        for number in 0..PAGE as u32 {
            let address = IpAddr::from(number.to_be_bytes());
            let suspended = Suspended::Address(address);
            assert!(store.suspend(&suspended, true).await.unwrap());
        }
        let other = Suspended::Address(somebody);
        assert!(store.suspend(&other, true).await.unwrap());
        let until = async |is_suspended| {
            while front.has(AddressKey::of(somebody)) != is_suspended {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let metrics = jobs::JobMetrics::register(&prometheus::Registry::new()).unwrap();
        let runner = Runner::new(metrics.clone());
        Arc::new(list).reload_every(&runner, Duration::from_millis(5));
        until(true).await;
        store.suspend(&other, false).await.unwrap();
        until(false).await;
        store.suspend(&other, true).await.unwrap();
        until(true).await;

        store.close().await;
        testkit::eventually!(metrics.failing("suspended_addresses") == 1);
        assert!(front.has(AddressKey::of(somebody)));
    }
}
